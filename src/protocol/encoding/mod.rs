//! Values as bytes, and the limits on decoding untrusted input.
pub mod codec;
pub mod decode;
pub mod form;
#[cfg(feature = "peer")]
pub mod raft_codec;
pub mod sample;
pub mod text;
pub mod walk;
