//! A trace follows a write into its messages, also across a restart of all nodes.
use std::convert::Infallible;
use std::sync::{Arc, Mutex};

use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;

use super::handlers;
use super::site::Site;
use crate::support::{test, until};

const TRACE: &str = "0123456789abcdef0123456789abcdef";
/// Spans of three callers.
const BY_HTTP: &str = "00000000000000a1";
const BY_QUIC: &str = "00000000000000a2";
const BY_CALL: &str = "00000000000000a3";

async fn collect(listener: TcpListener, spans: Arc<Mutex<Vec<Value>>>) {
    let spans = &spans;
    let service = service_fn(|request: Request<Incoming>| async move {
        assert_eq!(request.uri(), "/v1/traces");
        let body = request.collect().await.unwrap_or_default().to_bytes();
        let told: Value = serde_json::from_slice(&body).unwrap_or_default();
        let new = told["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array();
        spans
            .lock()
            .expect("no panic")
            .extend(new.into_iter().flatten().cloned());
        Ok::<_, Infallible>(Response::new("{}".to_owned()))
    });
    while let Ok((stream, _)) = listener.accept().await {
        let _ = Builder::new().serve_connection(TokioIo::new(stream), service).await;
    }
}

/// The spans below `parent`, one line each.
fn tree(spans: &[Value], parent: &str, indent: &str) -> String {
    let below = spans
        .iter()
        .filter(|span| span["traceId"] == TRACE && span["parentSpanId"] == parent);
    let lines = below.map(|span| {
        let [id, name, start, end] = ["spanId", "name", "startTimeUnixNano", "endTimeUnixNano"]
            .map(|field| span[field].as_str().expect("a text"));
        let [start, end] = [start, end].map(|nanos| nanos.parse::<u64>().expect("a number") / 1_000_000);
        let about = span["attributes"][0]["value"]["stringValue"].as_str().expect("a text");
        format!(
            "{indent}{name} {about}, {} ms\n{}",
            end - start,
            tree(spans, id, &format!("{indent}  "))
        )
    });
    lines.collect()
}

#[test]
#[ignore = "slow"]
fn a_trace_waits_in_the_outbox() {
    test(async {
        let (listener, spans) = (TcpListener::bind("127.0.0.1:0").await.expect("a port"), Arc::default());
        let config = format!("[telemetry]\notlp = \"{}\"", listener.local_addr().expect("bound"));
        tokio::spawn(collect(listener, Arc::clone(&spans)));
        let shown = |parent| tree(&spans.lock().expect("no panic"), parent, "");
        let mut site = Site::start(&config);
        let campaign = |reach| json!({"name": "spring", "profiles": [{"key": "p-1", "reach": reach}]}).to_string();

        let client = site.cluster.client().await.traced(&format!("00-{TRACE}-{BY_QUIC}-01"));
        client.put("campaign", "c-1", campaign(1)).await.expect("written");
        until("the library's trace", async || {
            shown(BY_QUIC).contains("\n  deliver put to profile p-1")
        })
        .await;

        handlers::create_service(&site);
        handlers::deposit(&site.web, "a", &[("traceparent", &format!("00-{TRACE}-{BY_CALL}-01"))]).await;
        let task = handlers::pull(&site.web, "account.deposit").await;
        let parent = task["messages"][0]["traceparent"].as_str().expect("a trace");
        assert!(parent.starts_with(&format!("00-{TRACE}-")), "{parent}");
        handlers::finish(&site.web, &task, json!({})).await;
        until("the handler's span", async || {
            shown(BY_CALL).contains("\n    handle account.deposit a,")
        })
        .await;

        site.sh("park campaign/c-1 profile/p-1");
        site.web
            .put(
                "/v1/campaign/c-1",
                &[("traceparent", &format!("00-{TRACE}-{BY_HTTP}-01"))],
                &campaign(2),
            )
            .await;
        until("the write's span", async || {
            shown(BY_HTTP).contains("\n  write campaign c-1")
        })
        .await;
        // Every reader of outbox rows must step over the trace.
        site.sh("isxctl campaign history c-1; isxctl activity list; isxctl activity show campaign/c-1 profile/p-1");
        (0..3).for_each(|node| site.cluster.kill(node));
        site.cluster.serve();
        assert!(!shown(BY_HTTP).contains("deliver put to profile"), "{}", shown(BY_HTTP));
        site.sh("isxctl activity unpark campaign/c-1 profile/p-1");
        until("the profile's answer", async || {
            shown(BY_HTTP).contains("\n      deliver attach to campaign c-1")
        })
        .await;
        assert!(shown(BY_HTTP).contains("\n    deliver put to profile p-1"));
        assert_eq!(shown(BY_HTTP).matches("deliver put to profile p-1").count(), 1);
        println!("{}", shown(BY_HTTP));
        site.sh(&format!("grep {TRACE} c/n?/log"));
    });
}
