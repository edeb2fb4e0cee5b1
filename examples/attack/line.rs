//! A connection with a certificate, without the client library's limits and retries.
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use isx::protocol::codec;
use isx::protocol::hello::{FEATURE_LEVEL, Hello, HelloReply, PROTOCOL_NEWEST, PROTOCOL_OLDEST};
use isx::protocol::message::Role;
use isx::protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx_security::tls::{CLUSTER_NAME, client_config};
use quinn::{RecvStream, SendStream, TransportConfig, VarInt};

use super::{Any, Scene};

/// The receive window of this end, as large as possible, so that the other end may send without being read. Unit: bytes.
const WINDOW: u32 = 1 << 30;

/// A connection, and its first stream.
pub struct Line {
    pub connection: quinn::Connection,
    pub stream: Stream,
    pub endpoint: quinn::Endpoint,
}

/// Both directions of a stream.
pub struct Stream {
    pub send: SendStream,
    pub recv: RecvStream,
    buffer: BytesMut,
    next_tag: u64,
}

impl Line {
    pub async fn dial(scene: &Scene, name: &str, role: Role) -> Result<Self, Any> {
        let identity = scene.authority.issue_client(name, role)?;
        let ca_pem = scene.authority.certificate_pem();
        let mut config = client_config(ca_pem, &identity.certificate_pem, &identity.key_pem)?;
        let mut transport = TransportConfig::default();
        transport
            .stream_receive_window(VarInt::from_u32(WINDOW))
            .receive_window(VarInt::from_u32(WINDOW))
            .keep_alive_interval(Some(Duration::from_secs(1)));
        config.transport_config(Arc::new(transport));
        let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into())?;
        let connection = endpoint.connect_with(config, scene.address, CLUSTER_NAME)?.await?;
        let mut stream = Stream::open(&connection).await?;
        let hello = Hello {
            protocol: (PROTOCOL_OLDEST, PROTOCOL_NEWEST),
            cluster: Some(scene.cluster),
            feature_level: FEATURE_LEVEL,
            node: None,
            software: "attack".to_owned(),
        };
        let mut frame = BytesMut::new();
        codec::encode_frame(&hello, &mut frame)?;
        stream.send.write_all(&frame).await?;
        match codec::decode(&stream.frame().await?)? {
            HelloReply::Welcome { .. } => Ok(Self {
                connection,
                stream,
                endpoint,
            }),
            HelloReply::Refused(error) => Err(error.to_string().into()),
        }
    }

    /// Asks and waits for the answer.
    pub async fn ask(&mut self, request: Request) -> Result<Response, Any> {
        self.stream.tell([request]).await?;
        self.stream.answer().await
    }
}

impl Stream {
    pub async fn open(connection: &quinn::Connection) -> Result<Self, Any> {
        let (send, recv) = connection.open_bi().await?;
        Ok(Self {
            send,
            recv,
            buffer: BytesMut::new(),
            next_tag: 1,
        })
    }

    /// Sends requests and does not wait for their answers.
    pub async fn tell(&mut self, requests: impl IntoIterator<Item = Request>) -> Result<(), Any> {
        let mut frames = BytesMut::new();
        for request in requests {
            let frame = RequestFrame {
                tag: self.next_tag,
                timeout_ms: 5_000,
                request,
            };
            self.next_tag += 1;
            codec::encode_frame(&frame, &mut frames)?;
        }
        self.send.write_chunk(frames.freeze()).await?;
        Ok(())
    }

    /// The next answer.
    pub async fn answer(&mut self) -> Result<Response, Any> {
        let frame: ResponseFrame = codec::decode(&self.frame().await?)?;
        Ok(frame.response)
    }

    async fn frame(&mut self) -> Result<Bytes, Any> {
        loop {
            if let Some(frame) = codec::take_frame(&mut self.buffer)? {
                return Ok(frame);
            }
            match self.recv.read_chunk(64 << 10, true).await? {
                Some(chunk) => self.buffer.extend_from_slice(&chunk.bytes),
                None => return Err("the stream has ended".into()),
            }
        }
    }
}
