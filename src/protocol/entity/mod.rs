//! Keys, documents, writes, and messages between entities.
pub mod activity;
pub mod change;
pub mod export;
pub mod json;
pub mod key;
pub mod listing;
pub mod parcel;
pub(super) mod scan;
pub mod tentative;
pub(super) mod write;
