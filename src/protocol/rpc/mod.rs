//! Connections, requests, responses and peer messages.
pub mod ask;
pub mod backup;
pub mod calls;
pub mod client_record;
pub mod endpoint;
pub mod hello;
pub mod inbox;
pub mod journal;
pub mod liveness;
pub mod message;
pub mod recovery;
pub mod request;
pub mod standby;
pub mod stranger;
pub mod target;
pub mod workflow;
