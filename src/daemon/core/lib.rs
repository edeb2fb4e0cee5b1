//! The core: a node as a pure function over time.
//!
//! [`node::Node::step`] takes in what happened, [`node::Node::settle`] gives out what is to be done. No clock, thread,
//! file, socket or unseeded chance in here; rows are read through [`state::State`].
//!
//! `docs/glossary.md` defines the terms that this crate uses.
pub mod access;
#[doc(hidden)]
mod aliases;
#[doc(hidden)]
pub mod backup;
mod broken;
mod budget;
pub mod changes;
mod checkpoint;
pub mod command;
mod conductor;
#[doc(hidden)]
pub mod cron;
pub mod directory;
mod disk;
pub mod effect;
pub mod entity;
pub mod event;
mod founding;
mod handlers;
pub mod input;
pub mod integrity;
pub mod knobs;
pub mod latency;
pub mod levels;
mod life;
pub mod limits;
pub mod marks;
pub mod memory;
mod messages;
pub mod node;
mod peers;
#[doc(hidden)]
pub mod planted;
pub mod recovery;
mod registry;
pub mod replica;
mod request;
mod schemas;
mod shards;
pub mod shares;
mod sketch;
#[doc(hidden)]
pub mod slips;
pub mod state;
#[cfg(test)]
mod tests;
pub mod time;
mod turn;
pub mod waits;

pub use isx_placement as placement;
pub use isx_placement::settings::check_settings;

#[doc(hidden)]
#[allow(deprecated)]
pub use aliases::{birth, catalog, history, ledger, verify};
