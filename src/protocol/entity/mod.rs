//! Keys, documents, writes, and messages between entities.
#![allow(missing_docs, reason = "many items are public only for isx's other crates")]
pub mod activity;
pub mod change;
pub mod commit;
pub mod continuation;
pub mod erasure;
pub mod export;
pub mod generation;
pub mod grammar;
pub mod history;
pub mod json;
pub mod key;
pub mod listing;
pub mod outcome;
pub mod parcel;
pub mod path;
pub mod predicate;
pub mod reclaim;
pub mod reinstate;
pub mod reservation;
pub(super) mod scan;
pub mod tentative;
pub mod timer;
pub(super) mod write;
