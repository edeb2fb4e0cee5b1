//! The QUIC endpoint: handshakes, admission, connection limits and framing.
pub(super) mod admission;
pub(super) mod door;
pub(super) mod end;
pub(super) mod places;
pub(super) mod quic;
pub(super) mod transport;
pub(super) mod unread;
pub(super) mod wire;
