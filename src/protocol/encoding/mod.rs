//! Values as bytes, and the limits on decoding untrusted input.
pub mod codec;
pub mod decode;
pub mod sample;
pub mod text;
pub mod walk;
