//! Sends spans to an OpenTelemetry collector: OTLP over HTTP with JSON (<https://opentelemetry.io/docs/specs/otlp/>).
use std::error::Error;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use hyper::Request;
use hyper::header::{CONNECTION, CONTENT_TYPE, HOST};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::mpsc::{Sender, channel};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use crate::config::Config;
use crate::shell::telemetry::Counters;
use crate::shell::telemetry::failures::Attempts;
use isx_protocol::trace::TraceSpan;

/// Spans that wait, each under 2 KiB. More are dropped. Unit: spans.
const QUEUE_MAX: usize = 4_096;
/// Unit: spans.
const BATCH_MAX: usize = 1_024;
/// Spans gather for so long between two batches.
const PAUSE: Duration = Duration::from_millis(100);
const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// OTLP's `STATUS_CODE_ERROR`.
const ERROR: u8 = 2;

/// Exports spans, each with its end in ms since 1970, for as long as the result lives.
pub(super) fn start(
    address: SocketAddr,
    config: &Config,
    counters: Arc<Counters>,
    attempts: Arc<Attempts>,
) -> Sender<(TraceSpan, u64)> {
    let (sender, mut spans) = channel(QUEUE_MAX);
    let resource = attributes(&[
        ("service.name", "isx".to_owned()),
        ("service.namespace", config.cluster_name.clone()),
        ("service.instance.id", config.name.clone()),
    ]);
    tokio::spawn(async move {
        let mut batch = Vec::new();
        while let count @ 1.. = spans.recv_many(&mut batch, BATCH_MAX).await {
            let sent = timeout(
                EXPORT_TIMEOUT,
                export(address, resource.clone(), std::mem::take(&mut batch)),
            )
            .await;
            let sent = sent.unwrap_or_else(|late| Err(late.into()));
            attempts.note(&format!("send spans to the collector at {address}"), &sent);
            if sent.is_err() {
                counters.spans_dropped.fetch_add(count as u64, Ordering::Relaxed);
            }
            sleep(PAUSE).await;
        }
    });
    sender
}

async fn export(
    address: SocketAddr,
    resource: Value,
    batch: Vec<(TraceSpan, u64)>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // This may be the core's thread.
    let body = spawn_blocking(move || {
        let scope = json!({"scope": {"name": "isxd"}, "spans": batch.iter().map(span).collect::<Value>()});
        json!({"resourceSpans": [{"resource": {"attributes": resource}, "scopeSpans": [scope]}]}).to_string()
    });
    let request = Request::post("/v1/traces")
        .header(HOST, address.to_string())
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "close")
        .body(body.await?)?;
    let stream = TokioIo::new(TcpStream::connect(address).await?);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await?;
    let answer = async move { sender.send_request(request).await.map(|answer| answer.status()) };
    match tokio::join!(answer, connection).0? {
        status if status.is_success() => Ok(()),
        status => Err(format!("it answers {status}").into()),
    }
}

fn span((span, ended_ms): &(TraceSpan, u64)) -> Value {
    let nanos = |ms: u64| ms.saturating_mul(1_000_000).to_string();
    json!({
        "traceId": format!("{:032x}", span.parent.trace),
        "spanId": format!("{:016x}", span.id),
        "parentSpanId": format!("{:016x}", span.parent.span),
        "name": span.name,
        // It may have begun on a node whose clock is ahead.
        "startTimeUnixNano": nanos(span.began_ms.min(*ended_ms)),
        "endTimeUnixNano": nanos(*ended_ms),
        "attributes": attributes(&span.attributes),
        "status": {"code": if span.is_error { ERROR } else { 0 }},
    })
}

fn attributes(all: &[(&str, String)]) -> Value {
    all.iter()
        .map(|(key, value)| json!({"key": key, "value": {"stringValue": value}}))
        .collect()
}
