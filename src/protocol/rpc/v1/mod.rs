//! Protocol 1, which the clients of release be0e491 speak. A node translates it at the client's connection, so its requests
//! pass the same checks as all others. Nodes never use it between themselves.
//!
//! Only the types whose bytes differ have a frozen copy here. `tests/compat/protocol_1.rs` pins all of them, and fails when a
//! shared type gains a variant that could reach such a client.
mod request;
mod response;
mod split;

pub use self::request::{Incoming, read};
pub use self::response::ResponseFrame;
pub use self::split::Split;

/// The protocol's number in a hello.
pub const VERSION: u32 = 1;
