//! What crosses a process boundary: plain data, no I/O.
//!
//! Frames are length-prefixed [postcard](https://docs.rs/postcard) values (`codec`). A connection starts with a
//! [`hello::Hello`] that settles the protocol version and checks the cluster; after it a client sends
//! [`request::Request`]s and a node sends batches of [`message::Message`]s. New enum variants are only ever appended.
pub mod about;
pub mod activity;
pub mod audit;
pub mod calls;
pub mod change;
pub mod client_record;
pub mod codec;
pub mod decode;
pub mod endpoint;
pub mod error;
pub mod events;
pub mod export;
pub mod faults;
pub mod hello;
pub mod id;
pub mod inspection;
pub mod json;
pub mod key;
pub mod listing;
pub mod member;
pub mod message;
pub mod op;
pub mod operator;
pub mod parcel;
mod policy;
mod principal;
pub mod request;
pub mod sample;
mod scan;
pub mod schema;
pub mod settings;
mod shard;
pub mod shard_clock;
pub mod shard_map;
pub mod spelling;
mod status;
pub mod stranger;
pub mod target;
pub mod tentative;
#[cfg(test)]
mod tests;
pub mod text;
pub mod token;
pub mod trace;
pub mod trial;
pub mod units;
pub mod user;
pub mod verify;
pub mod waits;
pub mod walk;
mod write;
