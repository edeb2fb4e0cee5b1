//! The wire protocol without the client library, for tests that send what no client would.
use bytes::BytesMut;
use isx::protocol::codec;
use isx::protocol::hello::{FEATURE_LEVEL, Hello, PROTOCOL_NEWEST, PROTOCOL_OLDEST};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub fn endpoint() -> quinn::Endpoint {
    quinn::Endpoint::client("127.0.0.1:0".parse().expect("an address")).expect("a socket")
}

/// A client's first frame.
pub fn hello() -> Hello {
    Hello {
        protocol: (PROTOCOL_OLDEST, PROTOCOL_NEWEST),
        cluster: None,
        feature_level: FEATURE_LEVEL,
        node: None,
        software: "test".to_owned(),
    }
}

/// A stream of frames. Its methods return `None` once it has failed.
pub struct Frames {
    pub send: quinn::SendStream,
    recv: quinn::RecvStream,
    buffer: BytesMut,
}

impl Frames {
    pub fn new((send, recv): (quinn::SendStream, quinn::RecvStream)) -> Self {
        Self {
            send,
            recv,
            buffer: BytesMut::new(),
        }
    }

    pub async fn write<T: Serialize>(&mut self, value: &T) -> Option<()> {
        let mut frame = BytesMut::new();
        codec::encode_frame(value, &mut frame).expect("it fits");
        self.send.write_all(&frame).await.ok()
    }

    pub async fn read<T: DeserializeOwned>(&mut self) -> Option<T> {
        loop {
            if let Some(frame) = codec::take_frame(&mut self.buffer).ok()? {
                return codec::decode(&frame).ok();
            }
            let chunk = self.recv.read_chunk(64 << 10, true).await.ok()??;
            self.buffer.extend_from_slice(&chunk.bytes);
        }
    }
}
