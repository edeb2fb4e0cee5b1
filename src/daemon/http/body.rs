//! Bodies of answers.
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use hyper::body::{Body as HttpBody, Frame, SizeHint};
use tokio::sync::mpsc;

/// What an answer takes of its caller's share; given back when this is dropped.
pub(crate) type Held = Option<Box<dyn Send + Sync>>;

/// Bytes that the connection gets at a time. They no longer count against the caller. Unit: bytes.
const PIECE: usize = 16 << 10;

/// A part of a body, and what it takes of the caller's share.
pub(crate) type Piece = (Bytes, Held);

/// A body that is there as a whole, or that goes on for as long as there is more to tell.
#[derive(Default)]
pub(crate) struct Body {
    rest: Bytes,
    held: Vec<Held>,
    more: Option<mpsc::Receiver<Piece>>,
}

impl Body {
    /// One that has no end yet.
    pub(crate) fn from_pieces(more: mpsc::Receiver<Piece>) -> Self {
        Self {
            more: Some(more),
            ..Self::default()
        }
    }

    /// The bytes of a body that is there as a whole.
    pub(super) fn whole(&self) -> &[u8] {
        &self.rest
    }

    /// Counts against its caller until what is there is handed to the connection.
    pub(crate) fn hold(&mut self, mut held: Vec<Held>) {
        held.append(&mut self.held);
        self.held = held;
    }
}

impl<T: Into<Bytes>> From<T> for Body {
    fn from(bytes: T) -> Self {
        Self {
            rest: bytes.into(),
            ..Self::default()
        }
    }
}

impl HttpBody for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        while self.rest.is_empty() {
            self.held.clear();
            let Some(more) = &mut self.more else {
                return Poll::Ready(None);
            };
            match ready!(more.poll_recv(cx)) {
                Some((bytes, held)) => {
                    self.rest = bytes;
                    self.held.push(held);
                }
                None => self.more = None,
            }
        }
        let piece = PIECE.min(self.rest.len());
        Poll::Ready(Some(Ok(Frame::data(self.rest.split_to(piece)))))
    }

    fn is_end_stream(&self) -> bool {
        self.rest.is_empty() && self.more.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        match self.more {
            None => SizeHint::with_exact(self.rest.len() as u64),
            Some(_) => SizeHint::default(),
        }
    }
}

#[cfg(test)]
impl Body {
    /// All of it.
    pub(super) fn text(&self) -> String {
        String::from_utf8(self.rest.to_vec()).expect("UTF-8")
    }
}
