//! Messages between entities: sessions, outboxes, receipts and refusals.
pub mod broadcast;
mod ending;
pub mod inbox;
pub mod index_updates;
pub mod message;
pub mod outbox;
pub mod pair;
pub(crate) mod receive;
pub mod refusals;
mod tickets;
pub mod traces;

#[cfg(test)]
mod broadcast_tests;
#[cfg(test)]
pub(super) mod tests;
