//! What crosses a process boundary: plain data, no I/O.
//!
//! Frames are length-prefixed [postcard](https://docs.rs/postcard) values (`codec`). A connection starts with a
//! [`hello::Hello`] that settles the protocol version and checks the cluster; after it a client sends
//! [`request::Request`]s and a node sends batches of `message::Message`s. [`previous`] translates for the previous release.
mod access;
mod cluster;
mod encoding;
mod entity;
pub mod error;
pub mod id;
pub mod job;
mod monitoring;
pub mod previous;
pub mod query;
pub mod released;
mod rpc;
pub mod schema;
pub mod spelling;
pub mod syntax;
#[cfg(test)]
mod tests;
pub mod units;

use self::access::principal;
#[doc(hidden)]
pub use self::access::trust;
pub use self::access::{about, audit, list as access_list, token, user};
#[doc(hidden)]
pub use self::cluster::edit;
pub use self::cluster::links;
pub use self::cluster::{extension, faults, level, member, op, operator, quota, settings, shard_clock, shard_map};
#[doc(hidden)]
pub use self::cluster::{lanes, partial_map, routes};
use self::cluster::{policy, shard};
#[cfg(feature = "peer")]
#[doc(hidden)]
pub use self::encoding::raft_codec;
pub use self::encoding::{codec, decode, form, sample, text, walk};
pub use self::entity::grammar;
pub use self::entity::{activity, change, export, json, key, listing, parcel, tentative};
pub use self::entity::{
    commit, continuation, erasure, generation, history, outcome, path, predicate, reclaim, reinstate, reservation,
    timer,
};
use self::entity::{scan, write};
use self::monitoring::status;
pub use self::monitoring::{events, inspection, timeline, trace, verify, waits};
#[doc(hidden)]
pub use self::monitoring::{failures, observation};
pub use self::rpc::{ask, calls, client_record, endpoint, hello, message, request, stranger, target};
#[doc(hidden)]
pub use self::rpc::{backup, inbox, journal, liveness, recovery, standby, workflow};
