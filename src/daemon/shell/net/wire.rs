//! Frames over a stream, in both directions, and why a connection is closed.
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use quinn::{RecvStream, SendStream, VarInt};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::shell::Shared;
use crate::shell::clients::accounts::{Account, Holding};
use crate::shell::clients::turns::Turns;
use crate::shell::telemetry::count;
use isx_core::shares::Held;
use isx_protocol::codec::{self, CodecError, FRAME_BYTES_MAX};

/// A caller has this long for its handshake and hello.
pub(in crate::shell) const GREETING_TIMEOUT: Duration = Duration::from_secs(3);
/// What one read takes from a stream at most. Unit: pieces, as they arrived in packets.
const READ_CHUNKS: usize = 32;
/// The beginning of a frame that is no longer counts as nothing. Unit: bytes.
const SHORT_FRAME: usize = 64 << 10;
/// The beginning of a longer frame waits so long for room in its sender's share.
const LONG_FRAME_WAIT: Duration = Duration::from_secs(5);
/// What one read takes from the stream of such a caller. Unit: pieces.
const STRANGER_READ_CHUNKS: usize = 3;

/// Why a connection is closed, for the other end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shell) enum Close {
    /// The node stops.
    Stopping = 1,
    /// The hello was refused, with the reason in it.
    Refused = 2,
    /// Something came in that is no frame or no message.
    Garbage = 3,
    /// A frame was too long.
    Oversize = 4,
    /// Answers were not read.
    SlowReader = 5,
    /// The same peer has connected again.
    Replaced = 6,
    /// The peer is not what the directory knows.
    NotProven = 7,
    /// The peer's disk was wiped, restored or cloned.
    OtherLife = 8,
    /// A caller without a certificate was here long enough, or others came.
    Crowded = 12,
    /// The certificate that the other end proved itself by is over.
    CertificateEnded = 9,
    /// Neither of two peers needs the connection any more.
    Idle = 13,
}

impl Close {
    /// The code on the wire.
    pub(in crate::shell) fn code(self) -> VarInt {
        VarInt::from_u32(self as u32)
    }
}

/// Why no frame could be read.
#[derive(Debug, thiserror::Error)]
pub(in crate::shell) enum WireReadError {
    /// The other end has finished, or is gone.
    #[error("the other end went away: {0}")]
    Gone(String),
    /// It sent more than it may.
    #[error("it has sent as many frames as it may")]
    Enough,
    /// It sent something else.
    #[error("{0}")]
    Codec(#[from] CodecError),
}

impl WireReadError {
    /// Counts what was wrong with what came in.
    pub(in crate::shell) fn count(&self, shared: &Shared) {
        match self {
            WireReadError::Gone(_) | WireReadError::Enough => {}
            WireReadError::Codec(CodecError::TooLong { .. }) => count(&shared.counters.frames_oversize),
            WireReadError::Codec(_) => count(&shared.counters.garbage),
        }
    }

    /// Tells the other end, where there is something to tell.
    pub(in crate::shell) fn close(&self, connection: &quinn::Connection) {
        match self {
            WireReadError::Gone(_) => {}
            WireReadError::Enough => connection.close(Close::Crowded.code(), self.to_string().as_bytes()),
            WireReadError::Codec(error @ CodecError::TooLong { .. }) => {
                connection.close(Close::Oversize.code(), error.to_string().as_bytes());
            }
            WireReadError::Codec(error) => connection.close(Close::Garbage.code(), error.to_string().as_bytes()),
        }
    }
}

/// Both directions of a stream, frame by frame.
pub(in crate::shell) struct Wire {
    pub(in crate::shell) connection: quinn::Connection,
    pub(in crate::shell) send: SendStream,
    pub(in crate::shell) frames: FrameReader,
}

impl Wire {
    pub(in crate::shell) fn new(connection: quinn::Connection, send: SendStream, recv: RecvStream) -> Self {
        Self {
            connection,
            send,
            frames: FrameReader::new(recv),
        }
    }

    /// Writes one frame.
    pub(in crate::shell) async fn send<T: Serialize>(&mut self, value: &T) -> io::Result<()> {
        let mut frame = BytesMut::new();
        codec::encode_frame(value, &mut frame).map_err(io::Error::other)?;
        self.send.write_chunk(frame.freeze()).await.map_err(io::Error::other)
    }

    /// Reads one frame.
    pub(in crate::shell) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, WireReadError> {
        let frame = self.frames.next().await?;
        Ok(codec::decode(&frame)?)
    }

    /// Waits a little for the other end to have read everything.
    pub(in crate::shell) async fn finish(&mut self) {
        if self.send.finish().is_ok() {
            let _ = timeout(Duration::from_millis(500), self.send.stopped()).await;
        }
    }
}

/// Frames off a stream, read in big pieces.
pub(in crate::shell) struct FrameReader {
    recv: RecvStream,
    buffer: BytesMut,
    /// Longest frame that is read. Unit: bytes.
    limit: usize,
    /// Frames that are still read.
    left: u32,
    /// What the beginning of a long frame takes of its sender's share.
    holding: Option<Holding>,
    /// Whose turn it has to be for frames to be decoded.
    turns: Option<Arc<Turns>>,
    /// What came with the last read. Unit: bytes.
    fresh: usize,
}

impl FrameReader {
    pub(in crate::shell) fn new(recv: RecvStream) -> Self {
        Self {
            recv,
            buffer: BytesMut::new(),
            limit: FRAME_BYTES_MAX,
            left: u32::MAX,
            holding: None,
            turns: None,
            fresh: 0,
        }
    }

    /// From now on what has arrived of long frames counts as the sender's, and what is decoded as its turn.
    pub(in crate::shell) fn count_for(&mut self, account: &Arc<Account>) {
        self.turns = Some(account.turns.clone());
        self.holding = Some(Holding::new(account, Held::Frames));
    }

    /// From now on frames of at most `limit` bytes, and so many of them; `u32::MAX`: any number.
    pub(in crate::shell) fn allow(&mut self, limit: usize, frames: u32) {
        (self.limit, self.left) = (limit, frames);
    }

    /// The next frame, if it has all arrived.
    fn take(&mut self) -> Result<Option<Bytes>, WireReadError> {
        if self.left == 0 {
            return Err(WireReadError::Enough);
        }
        let frame = codec::take_frame_within(&mut self.buffer, self.limit)?;
        if frame.is_some() && self.left != u32::MAX {
            self.left -= 1;
        }
        Ok(frame)
    }

    /// The next frame.
    pub(in crate::shell) async fn next(&mut self) -> Result<Bytes, WireReadError> {
        loop {
            if let Some(frame) = self.take()? {
                return Ok(frame);
            }
            self.fill().await?;
        }
    }

    /// Waits for at least one whole frame and decodes all that are there. Returns how many bytes they were.
    pub(in crate::shell) async fn batch_with<T>(
        &mut self,
        into: &mut Vec<T>,
        decode: impl Fn(&[u8]) -> Result<T, CodecError>,
    ) -> Result<usize, WireReadError> {
        let mut bytes = 0;
        loop {
            if let Some(turns) = self.turns.as_ref().filter(|_| self.fresh > 0) {
                turns.take(std::mem::take(&mut self.fresh)).await;
            }
            while (into.is_empty() || self.left > 0)
                && let Some(frame) = self.take()?
            {
                bytes += frame.len();
                into.push(decode(&frame)?);
            }
            if !into.is_empty() {
                return Ok(bytes);
            }
            self.fill().await?;
        }
    }

    async fn fill(&mut self) -> Result<(), WireReadError> {
        if self.buffer.is_empty() {
            // A stream that waits for its next request holds no memory.
            self.buffer = BytesMut::new();
        }
        self.hold().await?;
        let most = match self.left {
            u32::MAX => READ_CHUNKS,
            _ => STRANGER_READ_CHUNKS,
        };
        let mut chunks: [Bytes; READ_CHUNKS] = std::array::from_fn(|_| Bytes::new());
        match self.recv.read_chunks(&mut chunks[..most]).await {
            Ok(None) => Err(WireReadError::Gone("it has finished".to_owned())),
            Ok(Some(count)) => {
                self.buffer.reserve(chunks[..count].iter().map(Bytes::len).sum());
                let before = self.buffer.len();
                chunks[..count]
                    .iter()
                    .for_each(|chunk| self.buffer.extend_from_slice(chunk));
                self.fresh = self.buffer.len() - before;
                Ok(())
            }
            Err(error) => Err(WireReadError::Gone(error.to_string())),
        }
    }

    /// Counts a long frame with its whole length, so that those that have begun can end. One that is over its sender's share waits a
    /// while for them.
    async fn hold(&mut self) -> Result<(), WireReadError> {
        let Some(holding) = &mut self.holding else {
            return Ok(());
        };
        let bytes = match self.buffer.first_chunk() {
            Some(length) if self.buffer.len() > SHORT_FRAME => {
                self.buffer.len().max(u32::from_le_bytes(*length) as usize)
            }
            _ => 0,
        };
        let deadline = Instant::now() + LONG_FRAME_WAIT;
        while holding.set(bytes).is_err() {
            if Instant::now() > deadline {
                return Err(WireReadError::Enough);
            }
            tokio::time::sleep(LONG_FRAME_WAIT / 256).await;
        }
        Ok(())
    }
}
