//! One entity and all it owns, in one key range and one log entry.
pub mod document;
pub mod handlers;
pub mod messages;
pub mod pools;
pub mod schemas;
pub mod timers;
pub mod write;
