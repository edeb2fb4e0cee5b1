//! A connection whose other end has to read: one that takes nothing of what it is sent is given up.
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// How long a write may wait for the other end to take anything.
const STALLED_MAX: Duration = Duration::from_secs(30);

/// A stream with a bound on how long a write may stand still.
pub(in crate::shell) struct Steady<S> {
    stream: S,
    /// Counts while a write waits.
    stalls: Option<Pin<Box<Sleep>>>,
}

impl<S> Steady<S> {
    pub(in crate::shell) fn new(stream: S) -> Self {
        Self { stream, stalls: None }
    }

    /// Passes on what came of a write, unless it has waited too long.
    fn judge<T>(&mut self, written: Poll<io::Result<T>>, cx: &mut Context<'_>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stalls = None;
            return written;
        }
        let stalls = self.stalls.get_or_insert_with(|| Box::pin(sleep(STALLED_MAX)));
        ready!(stalls.as_mut().poll(cx));
        // A caller that asks again waits anew.
        stalls.as_mut().reset(Instant::now() + STALLED_MAX);
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, "answers are not read")))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Steady<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Steady<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.judge(written, cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.judge(written, cx)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.judge(flushed, cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let shut = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.judge(shut, cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt as _;

    use super::*;

    #[test]
    fn who_reads_nothing_is_given_up_and_who_reads_slowly_is_not() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
        runtime.expect("a runtime").block_on(async {
            let (near, mut far) = tokio::io::duplex(16);
            let mut steady = Steady::new(near);
            let slow = tokio::spawn(async move {
                let mut bytes = [0; 8];
                for _ in 0..4 {
                    sleep(Duration::from_millis(5)).await;
                    tokio::io::AsyncReadExt::read_exact(&mut far, &mut bytes)
                        .await
                        .expect("sent");
                }
                far
            });
            steady.write_all(&[7; 40]).await.expect("read in the end");
            let _far = slow.await.expect("no panic");
            let stalled = std::future::poll_fn(|cx| {
                let polled = Pin::new(&mut steady).poll_write(cx, &[7; 16]);
                let polled = match polled {
                    Poll::Ready(Ok(_)) => Pin::new(&mut steady).poll_write(cx, &[7; 16]),
                    other => other,
                };
                assert!(polled.is_pending());
                // As if the time had passed.
                steady
                    .stalls
                    .as_mut()
                    .expect("it counts")
                    .as_mut()
                    .reset(Instant::now());
                Poll::Ready(())
            });
            stalled.await;
            let error = steady.write_all(&[7; 16]).await.expect_err("given up");
            assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        });
    }
}
