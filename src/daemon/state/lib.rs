//! The replicated state machine: what a log entry does to a shard and its rows, and the types in which both are stored.
//!
//! This crate is internal. Its interface may change in any release.
//! It uses Raft's plain data types, but runs no consensus, and has no clock, thread, file or socket.
#![allow(missing_docs, reason = "items are public only for isx's other crates")]

pub mod apply;
pub mod backup;
mod broken;
pub mod budget;
pub mod command;
pub mod cron;
pub mod directory;
pub mod entity;
pub mod erasure;
pub mod founding;
pub mod history;
pub mod job;
pub mod journal;
pub mod knobs;
pub mod limits;
pub mod local;
pub mod marks;
pub mod memory;
mod released;
pub mod row_kinds;
pub mod rows;
pub mod rules;
pub mod shape;
pub mod shard;
pub mod sketch;
pub mod slice;
pub mod stored;
#[cfg(any(test, feature = "planted"))]
pub mod testing;
pub mod time;
pub mod work;
