//! The core: a node as a pure function over time.
//!
//! [`node::Node::step`] takes in what happened, [`node::Node::settle`] gives out what is to be done. No clock, thread,
//! file, socket or unseeded chance in here; rows are read through [`isx_state::rows::State`].
//!
//! `docs/reference/glossary.md` defines the terms that this crate uses.
mod cluster;
mod config;
mod control;
pub mod effect;
pub mod event;
mod group;
pub mod input;
pub mod latency;
pub mod node;
pub mod replica;
pub mod shares;
mod small_map;
#[cfg(test)]
mod tests;
mod turn;
mod waiting;
pub mod waits;

pub use self::cluster::access::redact;
