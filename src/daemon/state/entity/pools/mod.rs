//! Pools and the reservations that other entities hold in them.
pub mod outcomes;
pub mod pool;
pub(crate) mod settlement;
pub mod tentative;

#[cfg(test)]
mod tentative_tests;
