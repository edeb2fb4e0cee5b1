//! The client of isx, under the name of the package that has its programs. Applications can depend on `isx-client` instead.
//!
//! * [`client`] reads and writes entities, and runs handlers.
//! * [`typed`] is that library for structs: a schema from a type, combined updates, reads with children.
//! * [`protocol`] has the types of requests and errors.
//!
//! `docs/build/rust-client.md` shows the stable API.
#![forbid(unsafe_code)]

pub use isx_client::{self as client, typed};
pub use isx_protocol as protocol;
