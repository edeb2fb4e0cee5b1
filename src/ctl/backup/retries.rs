//! Repeats requests to an object store that is overloaded or briefly unreachable.
use std::cell::Cell;
use std::error::Error;
use std::time::Duration;

use object_store::client::{HttpError, HttpErrorKind};
use tokio::time::{Instant, sleep, sleep_until};

use crate::environment::Notify;
use crate::render::text::now_ms;
use isx_protocol::failures::Failures;

/// What this process keeps retrying. A collector and a standby report it to their cluster.
pub(crate) static FAILURES: Failures = Failures::new();
const REACH: &str = "reach the destination";
/// A request that takes longer explains a delay.
const SLOW: Duration = Duration::from_secs(5);

const RETRY_FOR: Duration = Duration::from_secs(240);
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(15);
const REPORT_EVERY: Duration = Duration::from_secs(15);
/// A store that has never answered probably has a wrong address, so it gets less time.
const CONNECT_FOR: Duration = Duration::from_secs(2);

/// A request fails once it has received nothing for this long.
const STALL_AFTER: Duration = Duration::from_secs(30);
/// The library does not report how far an upload is, so an upload also gets the time that it takes at this rate. The kernel ends a
/// connection that has stalled much earlier.
const UPLOAD_BYTES_PER_S_MIN: usize = 32 << 10;

/// How far a request has come, over all its attempts.
pub(super) struct Progress {
    /// When the present attempt began, or last received something.
    at: Cell<Instant>,
    reached: Cell<usize>,
}

impl Progress {
    /// Reports the bytes or objects so far.
    pub(super) fn reach(&self, count: usize) {
        self.at.set(Instant::now());
        self.reached.update(|reached| reached.max(count));
    }

    async fn stalled(&self, limit: Duration) -> object_store::Error {
        while self.at.get().elapsed() < limit {
            sleep_until(self.at.get() + limit).await;
        }
        let cause = std::io::Error::other(format!("no answer for {} s", limit.as_secs()));
        object_store::Error::Generic {
            store: "S3",
            source: Box::new(HttpError::new(HttpErrorKind::Timeout, cause)),
        }
    }
}

pub(super) struct Retries {
    is_remote: bool,
    notify: Notify,
    has_answered: Cell<bool>,
    reported: Cell<Option<Instant>>,
}

impl Retries {
    pub(super) fn new(is_remote: bool, notify: Notify) -> Self {
        Self {
            is_remote,
            notify,
            has_answered: Cell::new(false),
            reported: Cell::new(None),
        }
    }

    pub(super) fn warn(&self, text: &str) {
        (self.notify)(&format!("warning: {text}"));
    }

    /// Sends a request that uploads so many bytes. It must be safe to repeat.
    pub(super) async fn run<T>(
        &self,
        name: &str,
        upload_bytes: usize,
        request: impl AsyncFn(&Progress) -> object_store::Result<T>,
    ) -> object_store::Result<T> {
        let progress = Progress {
            at: Cell::new(Instant::now()),
            reached: Cell::new(0),
        };
        let limit = STALL_AFTER + Duration::from_secs((upload_bytes / UPLOAD_BYTES_PER_S_MIN) as u64);
        // When the first attempt since the last progress failed, and that progress.
        let (mut failing, mut pause) = (None, FIRST_PAUSE);
        loop {
            progress.at.set(Instant::now());
            let result = tokio::select! {
            result = request(&progress) => result,
            error = progress.stalled(limit), if self.is_remote => Err(error),
            never = note_slowness(name, upload_bytes) => match never {},
            };
            self.has_answered
                .update(|earlier| earlier || progress.reached.get() > 0);
            if failing
                .take_if(|(_, reached)| *reached < progress.reached.get())
                .is_some()
            {
                pause = FIRST_PAUSE;
            }
            let (began, _) = *failing.get_or_insert((Instant::now(), progress.reached.get()));
            let failure = result.as_ref().err().filter(|_| self.is_remote);
            let is_unanswered = failure.is_some_and(|error| chain(error).any(|cause| cause.is::<HttpError>()));
            self.has_answered.update(|earlier| earlier || !is_unanswered);
            let limit = if self.has_answered.get() {
                RETRY_FOR
            } else {
                CONNECT_FOR
            };
            let Some(error) =
                failure.filter(|error| (is_unanswered || is_overloaded(error)) && began.elapsed() < limit)
            else {
                FAILURES.succeeded(REACH);
                return result;
            };
            FAILURES.failed(REACH, &format!("{name}: {}", root_cause(error)), now_ms());
            if began.elapsed() > CONNECT_FOR && self.reported.get().is_none_or(|at| at.elapsed() >= REPORT_EVERY) {
                self.reported.set(Some(Instant::now()));
                let left = limit.saturating_sub(began.elapsed()).as_secs();
                (self.notify)(&format!(
                    "warning: {name} fails, retrying for up to {left} s: {:.200}",
                    root_cause(error)
                ));
            }
            sleep(pause.mul_f64(0.5 + fastrand::f64())).await;
            pause = (pause * 2).min(PAUSE_MAX);
        }
    }
}

async fn note_slowness(name: &str, upload_bytes: usize) -> std::convert::Infallible {
    let began = Instant::now();
    loop {
        sleep(SLOW).await;
        let seconds = began.elapsed().as_secs();
        let error =
            format!("{name} or the link to it is slow: a request with {upload_bytes} bytes took over {seconds} s");
        FAILURES.failed("keep up", &error, now_ms());
    }
}

pub(super) fn chain<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| error.source())
}

/// The innermost error, on one line.
pub(super) fn root_cause(error: &(dyn Error + 'static)) -> String {
    chain(error)
        .last()
        .unwrap_or(error)
        .to_string()
        .replace(char::is_control, " ")
}

/// The library keeps the status private, and shows it only in the text.
pub(super) fn status(error: &object_store::Error) -> Option<u16> {
    let text = root_cause(error);
    text.split_once("status code: ")?.1.get(..3)?.parse().ok()
}

/// The answers that S3 documents as worth a retry.
fn is_overloaded(error: &object_store::Error) -> bool {
    let text = root_cause(error);
    matches!(status(error), Some(408 | 429 | 500 | 502 | 503 | 504))
        || ["RequestTimeout", "OperationAborted", "IncompleteBody"]
            .iter()
            .any(|code| text.contains(&format!("<Code>{code}</Code>")))
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};

    use object_store::aws::AmazonS3Builder;
    use object_store::{ClientConfigKey, ObjectStoreExt, RetryConfig};

    use super::*;

    /// Deletes an object at a server that answers with these statuses. Returns whether that worked, and the number of requests.
    async fn delete(statuses: &'static [u16]) -> (bool, usize) {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for (status, stream) in statuses.iter().zip(listener.incoming().flatten()) {
                BufReader::new(&stream)
                    .lines()
                    .find(|line| line.as_ref().unwrap().is_empty());
                // Status 0 stands for a connection that breaks.
                if *status > 0 {
                    write!(
                        &stream,
                        "HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n"
                    )
                    .unwrap();
                }
            }
        });
        _ = rustls::crypto::ring::default_provider().install_default();
        let store = AmazonS3Builder::new()
            .with_bucket_name("b")
            .with_endpoint(endpoint)
            .with_allow_http(true)
            .with_skip_signature(true)
            .with_access_key_id("test")
            .with_secret_access_key("test")
            .with_disable_bulk_delete(true)
            .with_config(
                object_store::aws::AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates),
                "true",
            )
            .with_retry(RetryConfig {
                max_retries: 0,
                ..RetryConfig::default()
            })
            .build()
            .unwrap();
        let requests = Cell::new(0);
        let request = async |_: &Progress| {
            requests.update(|count| count + 1);
            store.delete(&"x".into()).await
        };
        (
            Retries::new(true, |_| ()).run("b", 0, request).await.is_ok(),
            requests.get(),
        )
    }

    #[tokio::test]
    async fn overload_is_retried_and_a_refusal_is_not() {
        assert_eq!(delete(&[503, 0, 429, 204]).await, (true, 4));
        assert_eq!(delete(&[403, 204]).await, (false, 1));
    }
}
