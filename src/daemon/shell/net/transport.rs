//! Settings of connections: what may be under way on them, and when they are over.
use std::sync::Arc;
use std::time::Duration;

use quinn::{AckFrequencyConfig, IdleTimeout, MtuDiscoveryConfig, TransportConfig, VarInt};

use isx_protocol::stranger::{HELLO_BYTES_MAX, STRANGER_FRAME_BYTES_MAX};

/// Callers whose first packet the node has not examined yet.
const INCOMING_MAX: usize = 2048;
/// Streams that a caller may have open at a time beside its first.
const STREAMS_MAX: u32 = 16;
/// What may be under way on one stream. Unit: bytes.
const STREAM_WINDOW: u32 = 16 << 20;
/// What may be under way on one connection. Unit: bytes.
const CONNECTION_WINDOW: u32 = 32 << 20;
/// What a caller may have under way until it has shown a certificate. Unit: bytes.
const STRANGER_WINDOW: u32 = 80 << 10;
const _: () = assert!(STRANGER_WINDOW as usize > STRANGER_FRAME_BYTES_MAX + HELLO_BYTES_MAX);
/// Packets of callers whose first packet the node has not examined yet: per caller, and of all of them. Unit: bytes.
const INCOMING_BYTES: (u64, u64) = (16 << 10, 4 << 20);
/// Packets that may arrive before one is acknowledged, so that a batch costs one acknowledgement.
const ACK_EVERY: u32 = 10;
/// Longest wait before an acknowledgement.
const ACK_DELAY: Duration = Duration::from_millis(5);

/// Settings of every connection of a node, whichever side dials.
pub(in crate::shell) fn transport(mtu_max: u16, idle: Duration) -> TransportConfig {
    let mut mtu = MtuDiscoveryConfig::default();
    mtu.upper_bound(mtu_max);
    let mut acks = AckFrequencyConfig::default();
    acks.ack_eliciting_threshold(VarInt::from_u32(ACK_EVERY))
        .max_ack_delay(Some(ACK_DELAY));
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(IdleTimeout::try_from(idle).expect("checked by the configuration")))
        .keep_alive_interval(Some(idle / 3))
        .max_concurrent_bidi_streams(VarInt::from_u32(STREAMS_MAX))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .stream_receive_window(VarInt::from_u32(STREAM_WINDOW))
        .receive_window(VarInt::from_u32(CONNECTION_WINDOW))
        .send_window(u64::from(CONNECTION_WINDOW))
        // Raft must not share a packet's place with bulk of the same priority; streams here have none.
        .send_fairness(false)
        .mtu_discovery_config(Some(mtu))
        .ack_frequency_config(Some(acks))
        .datagram_receive_buffer_size(None);
    transport
}

/// The same for callers that have not shown yet who they are; [`admit`] gives them more.
fn stranger_transport(mtu_max: u16, idle: Duration) -> TransportConfig {
    let mut transport = transport(mtu_max, idle);
    transport
        .receive_window(VarInt::from_u32(STRANGER_WINDOW))
        .send_window(u64::from(STRANGER_WINDOW))
        .max_concurrent_bidi_streams(VarInt::from_u32(1));
    transport
}

/// Gives a caller with a certificate what it may have.
pub(in crate::shell) fn admit(connection: &quinn::Connection) {
    connection.set_receive_window(VarInt::from_u32(CONNECTION_WINDOW));
    connection.set_send_window(u64::from(CONNECTION_WINDOW));
    connection.set_max_concurrent_bi_streams(VarInt::from_u32(STREAMS_MAX));
}

/// Settings of the accepting end. What a caller gets before it has shown a certificate is little.
pub(in crate::shell) fn accepting(
    mut server: quinn::ServerConfig,
    mtu_max: u16,
    idle: Duration,
) -> quinn::ServerConfig {
    server
        .transport_config(Arc::new(stranger_transport(mtu_max, idle)))
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES.0)
        .incoming_buffer_size_total(INCOMING_BYTES.1);
    server
}
