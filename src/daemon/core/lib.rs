//! The core: a node as a pure function over time.
//!
//! [`node::Node::step`] takes in what happened, [`node::Node::settle`] gives out what is to be done. No clock, thread,
//! file, socket or unseeded chance in here; rows are read through [`state::State`].
//!
//! `docs/glossary.md` defines the terms that this crate uses.
pub mod access;
#[doc(hidden)]
mod aliases;
pub mod changes;
mod checkpoint;
mod conductor;
mod disk;
pub mod effect;
pub mod event;
mod founding;
mod handlers;
pub mod input;
pub mod integrity;
pub mod latency;
pub mod levels;
mod life;
mod messages;
mod moved;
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
#[doc(hidden)]
pub mod slips;
#[cfg(test)]
mod tests;
mod turn;
pub mod waits;

pub use self::moved::{backup, directory, entity, marks, state};
pub use isx_placement as placement;
pub use isx_placement::settings::check_settings;
#[doc(hidden)]
pub use isx_state::cron;
pub use isx_state::{command, knobs, limits, memory, time};

#[doc(hidden)]
#[allow(deprecated)]
pub use aliases::{birth, catalog, history, ledger, verify};
