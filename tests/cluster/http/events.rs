//! Event streams with many shards, dropped services and outages.
use http_body_util::BodyExt;
use hyper::body::Incoming;
use serde_json::Value;

use super::assert_problem;
use super::site::Site;
use super::web::{Web, begin_on};
use crate::support::{PATIENCE, test, until};
use isx::protocol::id::NodeId;
use isx::protocol::request::{Request, Response};
use isx::protocol::waits::{Object, WaitCode};

const ACCEPT: (&str, &str) = ("accept", "text/event-stream");

struct Stream {
    body: Incoming,
    unread: String,
    id: String,
}

impl Stream {
    async fn open(web: &Web, path: &str, id: &str) -> Self {
        let (line, headers) = (format!("GET /v1/{path}"), [ACCEPT, ("last-event-id", id)]);
        let response = begin_on(&mut web.open().await, &line, &headers, "")
            .await
            .expect("an answer");
        assert_eq!(response.status(), 200);
        assert_eq!(response.headers()["x-accel-buffering"], "no");
        Self {
            body: response.into_body(),
            unread: String::new(),
            id: String::new(),
        }
    }

    /// The next event's type and data. An id without an event has the type `id`.
    async fn next(&mut self) -> (String, Value) {
        let deadline = tokio::time::Instant::now() + PATIENCE;
        loop {
            while let Some(end) = self.unread.find("\n\n") {
                let block: String = self.unread.drain(..end + 2).collect();
                let field = |name: &str| block.lines().find_map(|line| line.strip_prefix(name));
                if let Some(id) = field("id: ") {
                    id.clone_into(&mut self.id);
                }
                if !block.starts_with(':') {
                    let data = field("data: ").unwrap_or("null").parse().expect("JSON");
                    return (field("event: ").unwrap_or("id").to_owned(), data);
                }
            }
            let frame = tokio::time::timeout_at(deadline, self.body.frame())
                .await
                .expect("an event in time");
            let data = frame
                .expect("an open stream")
                .expect("a frame")
                .into_data()
                .expect("data");
            self.unread.push_str(std::str::from_utf8(&data).expect("UTF-8"));
        }
    }

    /// The data of the next event of this type.
    async fn until(&mut self, kind: &str) -> Value {
        loop {
            if let (found, data) = self.next().await
                && found == kind
            {
                return data;
            }
        }
    }
}

#[test]
fn versions_and_ids_of_a_dropped_service_are_refused() {
    test(async {
        let site = Site::start("");
        let web = &site.web;
        site.sh("isxctl service create w --presplit 2");
        for _ in 0..3 {
            web.put("/v1/w/z", &[], r#"{"old":true}"#).await;
        }
        let mut stream = Stream::open(web, "w?begin=start&document=latest", "").await;
        let change = stream.until("change").await;
        assert!(change["version"] == 3 && change["document"]["old"] == true, "{change}");

        site.sh("isxctl entity w delete z --yes; isxctl service drop w --confirm w");
        assert_eq!(stream.until("error").await["code"], "ISX-1304");
        site.sh("isxctl service create w --presplit 2");
        let created = web.put("/v1/w/z", &[], "{}").await;
        assert_eq!(
            (created.status.as_u16(), created.header("etag")),
            (201, "\"10000000001\"")
        );
        assert_eq!(web.put("/v1/w/z", &[("if-match", "\"1\"")], "{}").await.status, 412);
        assert_eq!(
            web.ask("GET /v1/w/z", &[("if-none-match", "\"1\"")], "").await.status,
            200
        );

        let resumed = web.ask("GET /v1/w", &[ACCEPT, ("last-event-id", &stream.id)], "").await;
        assert_problem(&resumed, 410, "ISX-1304", "not-applied");
        let watch = format!("isxctl entity w watch --limit 1 --resume {}", stream.id);
        let (exit, text) = site.cluster.home.run(&watch).merged();
        assert!(exit == 3 && text.contains("dropped and created again"), "{text}");
        let change = Stream::open(web, "w?begin=start", "").await.until("change").await;
        assert!(change["key"] == "z" && change["afterGap"] == false, "{change}");
    });
}

#[test]
#[ignore = "slow"]
fn a_stream_over_many_shards_has_short_ids_and_resumes_exactly() {
    test(async {
        let site = Site::start("");
        let key = |number: usize| format!("{number:0150}");
        let cuts: Vec<String> = (1..70).map(key).collect();
        site.sh(&format!(
            "isxctl service create w --timeout 60s --cuts {}",
            cuts.join(",")
        ));
        let put = async |number| {
            assert_eq!(
                site.web.put(&format!("/v1/w/{}", key(number)), &[], "{}").await.status,
                201
            )
        };
        for number in (0..70).step_by(2) {
            put(number).await;
        }
        let mut stream = Stream::open(&site.web, "w", "").await;
        stream.until("id").await;
        put(1).await;
        assert_eq!(
            stream.next().await.1["key"],
            key(1),
            "only one id precedes the first change"
        );
        assert!(stream.id.len() < 512, "{}", stream.id);

        put(69).await;
        let client = site.cluster.client().await;
        until("the other node knows every shard", async || {
            let Ok(Response::Map(map)) = client.ask(NodeId(2), Request::Map).await else {
                return false;
            };
            map.shards.iter().filter(|shard| shard.range.service() == "w").count() == 70
        })
        .await;
        let other = Web::admin(&site.cluster, site.gateways[1]);
        let mut resumed = Stream::open(&other, "w", &stream.id).await;
        assert_eq!(resumed.until("change").await["key"], key(69));
        assert_eq!(
            site.sh(&format!(
                "isxctl entity w watch --limit 1 -o name --resume {}",
                stream.id
            )),
            key(69)
        );
    });
}

#[test]
#[ignore = "slow"]
fn streams_and_metrics_report_an_outage() {
    test(async {
        let mut site = Site::start("");
        let (web, client) = (site.web.clone(), site.cluster.client().await);
        let mut stream = Stream::open(&web, "profile", "").await;
        stream.until("id").await;
        let _second = Stream::open(&Web::admin(&site.cluster, site.gateways[1]), "profile", "").await;
        until("a forwarded poll is listed as a watch", async || {
            let mut waits = Vec::new();
            for node in [1, 2] {
                if let Ok(Response::Status(status)) = client.ask(NodeId(node), Request::Status).await {
                    waits.extend(status.waits);
                }
            }
            waits
                .iter()
                .any(|wait| wait.code == WaitCode::Watch && matches!(wait.of, Object::Node(_)))
        })
        .await;
        let shards = client.map().await.expect("a map").shards.len();

        (1..3).for_each(|node| site.cluster.kill(node));
        assert!(stream.until("stalled").await["code"].is_string());
        let metrics = async || String::from_utf8(web.get("/metrics").await.body.to_vec()).expect("UTF-8");
        let all = format!("isx_shards_without_quorum{{node=\"n1\"}} {shards}\n");
        until("every shard lacks a quorum", async || metrics().await.contains(&all)).await;
        assert!(
            web.put("/v1/advertiser/a", &[("prefer", "wait=1")], r#"{"name":"a"}"#)
                .await
                .status
                .is_server_error()
        );
        let text = metrics().await;
        let puts: Vec<&str> = text
            .lines()
            .filter(|line| line.starts_with("isx_requests_total") && line.contains("\"put\""))
            .collect();
        assert!(
            matches!(puts[..], [line] if line.ends_with(" 1") && !line.contains("retry")),
            "{puts:?}"
        );
        assert!(text.contains("isx_request_failures_total{node=\"n1\"} 1\n"), "{text}");

        site.cluster.run(1);
        stream.until("resumed").await;
        web.put("/v1/profile/p", &[], "{}").await;
        assert_eq!(stream.until("change").await["key"], "p");
    });
}
