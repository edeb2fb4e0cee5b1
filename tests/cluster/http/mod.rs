//! The HTTP gateway of real `isxd` processes, over real TLS.
use std::time::Duration;

use http_body_util::BodyExt;
use hyper::StatusCode;
use isx::protocol::id::RequestId;
use isx::protocol::message::Role;
use isx::protocol::request::{Request, Response};
use isx::protocol::schema::bundle::NewSchema;
use isx_security::ca::{Authority, read_key, write_certificate, write_key};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

mod access;
mod batches;
mod console;
mod details;
mod discovery;
mod doors;
mod events;
mod families;
mod handlers;
mod host;
mod metrics;
mod metrics_page;
mod semantics;
mod site;
mod tokens;
mod traces;
mod web;
mod workflows;

use web::{Web, ask_on, with_type};

use crate::support::{Cluster, PATIENCE, test};

const PATCH: &str = "application/merge-patch+json";

/// Three nodes with gateways, and the operator at the first one.
async fn cluster() -> (Cluster, Web) {
    let mut cluster = Cluster::prepare();
    let addresses = cluster.open_gateways();
    cluster.serve();
    let client = cluster.client().await;
    client.put("campaign", "first", "{}").await.expect("a leader");
    let web = Web::admin(&cluster, addresses[0]);
    (cluster, web)
}

/// A client with this role.
fn client_of(cluster: &Cluster, web: &Web, name: &str, role: Role) -> Web {
    cluster.add_user(name, role);
    let home = cluster.home.path("c");
    let ca = std::fs::read_to_string(home.join("ca.pem")).expect("the authority");
    let authority = Authority::load(&ca, &read_key(&home.join("ca.key")).expect("its key")).expect("they fit");
    let identity = authority.issue_client(name, role).expect("issued");
    let (certificate, key) = (home.join(format!("{name}.pem")), home.join(format!("{name}.key")));
    write_certificate(&certificate, &identity.certificate_pem).expect("written");
    write_key(&key, &identity.key_pem).expect("written");
    Web::of(&cluster.context.ca, web.address, Some((&certificate, &key)))
}

fn assert_problem(answer: &web::Answer, status: u16, code: &str, outcome: &str) {
    assert_eq!(answer.status.as_u16(), status, "{answer:?}");
    assert_eq!(answer.header("content-type"), "application/problem+json");
    let problem = answer.json();
    assert_eq!(
        (&problem["code"], &problem["outcome"]),
        (&json!(code), &json!(outcome)),
        "{problem}"
    );
    assert_eq!(problem["status"], status);
}

/// Everything that one does to an entity, under the conditions of HTTP.
#[test]
fn entities_are_written_and_read() {
    test(async {
        let (cluster, web) = cluster().await;
        let made = web
            .put(
                "/v1/campaign/c-1",
                &[("if-none-match", "*")],
                r#"{"name":"spring","budget":1}"#,
            )
            .await;
        assert_eq!(made.status, StatusCode::CREATED, "{made:?}");
        assert_eq!(
            (made.header("etag"), made.header("location")),
            ("\"1\"", "/v1/campaign/c-1")
        );
        assert!(made.header("isx-request-id").starts_with("r-"));
        let again = web.put("/v1/campaign/c-1", &[("if-none-match", "*")], "{}").await;
        assert_problem(&again, 412, "ISX-1202", "not-applied");

        let read = web.get("/v1/campaign/c-1").await;
        assert_eq!((read.status, read.header("etag")), (StatusCode::OK, "\"1\""));
        assert_eq!(read.body, r#"{"name":"spring","budget":1}"#);
        let known = web.ask("GET /v1/campaign/c-1", &[("if-none-match", "\"1\"")], "").await;
        assert_eq!((known.status, known.body.len()), (StatusCode::NOT_MODIFIED, 0));
        let head = web.ask("HEAD /v1/campaign/c-1", &[], "").await;
        assert_eq!(
            (head.status, head.header("etag"), head.body.len()),
            (StatusCode::OK, "\"1\"", 0)
        );

        let patch = with_type(PATCH, &[("if-match", "\"1\"")]);
        let patched = web
            .ask("PATCH /v1/campaign/c-1", &patch, r#"{"budget":2,"name":null}"#)
            .await;
        assert_eq!((patched.status, patched.header("etag")), (StatusCode::OK, "\"2\""));
        let late = web.ask("PATCH /v1/campaign/c-1", &patch, r#"{"budget":3}"#).await;
        assert_problem(&late, 412, "ISX-1201", "not-applied");
        assert_eq!(late.json()["version"], 2, "which one it is");
        assert_eq!(web.get("/v1/campaign/c-1").await.json(), json!({"budget": 2}));

        let history = web.get("/v1/campaign/c-1/history").await.json();
        let how: Vec<&Value> = history["versions"]
            .as_array()
            .expect("a list")
            .iter()
            .map(|one| &one["how"])
            .collect();
        assert_eq!(how, ["patch", "put"]);

        let deleted = web.ask("DELETE /v1/campaign/c-1", &[("if-match", "\"2\"")], "").await;
        assert_eq!(deleted.status, StatusCode::OK, "{deleted:?}");
        assert_problem(&web.get("/v1/campaign/c-1").await, 404, "ISX-1203", "not-applied");
        assert_problem(
            &web.ask("DELETE /v1/campaign/c-1", &[], "").await,
            404,
            "ISX-1203",
            "not-applied",
        );
        assert_problem(&web.get("/v1/nothing/c-1").await, 404, "ISX-1304", "not-applied");

        odd_keys(&web).await;
        repeats(&web).await;
        listings(&web).await;
        mistakes(&web).await;
        metrics::check(&web).await;
        strangers(&cluster, &web).await;
    });
}

async fn odd_keys(web: &Web) {
    for (key, path) in [
        ("a/b", "a%2Fb"),
        ("100%", "100%25"),
        ("%2F", "%252F"),
        ("ü 漢", "%C3%BC%20%E6%BC%A2"),
        ("a?b#c&d=e+f", "a%3Fb%23c%26d=e+f"),
        ("history", "history"),
    ] {
        let address = format!("/v1/profile/{path}");
        let made = web.put(&address, &[], &json!({"of": key}).to_string()).await;
        assert_eq!(made.json()["key"], key, "{made:?}");
        assert_eq!(web.get(&address).await.json(), json!({"of": key}));
        let at = made.header("location").to_owned();
        assert_eq!(web.get(&at).await.json(), json!({"of": key}), "{at}");
        assert_eq!(
            web.ask(&format!("DELETE {address}"), &[], "").await.status,
            StatusCode::OK
        );
    }
    for wrong in ["%", "%zz", "%ff", "%00", "%0a", ""] {
        let answer = web.get(&format!("/v1/profile/{wrong}")).await;
        assert_problem(&answer, 400, "ISX-1303", "not-applied");
    }
}

/// The same request again has one effect and the same answer.
async fn repeats(web: &Web) {
    let headers = with_type("application/json", &[("idempotency-key", "\"order 17\"")]);
    let first = web.ask("POST /v1/profile", &headers, r#"{"n":1}"#).await;
    assert_eq!(first.status, StatusCode::CREATED, "{first:?}");
    let second = web.ask("POST /v1/profile", &headers, r#"{"n":1}"#).await;
    let (first_told, second_told) = (first.json(), second.json());
    assert_eq!(
        (&first_told["key"], &first_told["version"]),
        (&second_told["key"], &second_told["version"])
    );
    assert_eq!(
        (&first_told["repeated"], &second_told["repeated"]),
        (&json!(false), &json!(true))
    );
    let id = first.header("isx-request-id");
    assert_eq!(id, second.header("isx-request-id"));
    // What a caller is told of the request, it can repeat the request with.
    let by_id = with_type("application/json", &[("idempotency-key", id)]);
    let third = web.ask("POST /v1/profile", &by_id, r#"{"n":1}"#).await;
    assert_eq!(third.json()["repeated"], true);
    let other = web.ask("POST /v1/profile", &headers, r#"{"n":2}"#).await;
    assert_problem(&other, 422, "ISX-1204", "unknown");
    let own = web
        .ask("POST /v1/profile", &with_type("application/json", &[]), "{}")
        .await;
    assert_ne!(own.json()["key"], first_told["key"]);
    for key in [&first_told["key"], &own.json()["key"]] {
        let line = format!("DELETE /v1/profile/{}", key.as_str().expect("a key"));
        assert_eq!(web.ask(&line, &[], "").await.status, StatusCode::OK);
    }
}

async fn listings(web: &Web) {
    let keys: Vec<String> = (0..12).map(|n| format!("{}/{n:02}", ["a", "k", "z"][n % 3])).collect();
    for key in &keys {
        let address = format!("/v1/profile/{}", key.replace('/', "%2F"));
        let made = web.put(&address, &[], "{\n \"n\": 1\n}").await;
        assert_eq!(made.status, StatusCode::CREATED, "{made:?}");
    }
    let mut wanted = keys.clone();
    wanted.sort();
    let of = |answer: &web::Answer| -> Vec<String> {
        let told = answer.json();
        let items = told["items"].as_array().expect("a list").iter();
        items
            .map(|item| item["key"].as_str().expect("a key").to_owned())
            .collect()
    };
    let all = web.get("/v1/profile").await;
    assert_eq!(of(&all), wanted, "over all shards");
    assert_eq!(all.json()["continue"], Value::Null);
    assert_eq!(all.json()["items"][0]["document"], json!({"n": 1}));

    let (mut path, mut found, mut pages) = ("/v1/profile?limit=5".to_owned(), Vec::new(), 0);
    loop {
        let page = web.get(&path).await;
        found.extend(of(&page));
        pages += 1;
        let Some(link) = page.headers.get("link") else { break };
        let link = link.to_str().expect("ASCII");
        path = link
            .strip_prefix('<')
            .and_then(|link| link.strip_suffix(">; rel=\"next\""))
            .expect("a link")
            .to_owned();
    }
    assert_eq!((&found, pages), (&wanted, 3));

    assert_eq!(
        of(&web.get("/v1/profile?prefix=k%2F").await),
        ["k/01", "k/04", "k/07", "k/10"]
    );
    assert_eq!(of(&web.get("/v1/profile?from=k%2F07&to=z").await), ["k/07", "k/10"]);
    let lines = web
        .ask("GET /v1/profile?prefix=a", &[("accept", "application/jsonl")], "")
        .await;
    assert_eq!(lines.header("content-type"), "application/jsonl");
    let text = String::from_utf8(lines.body.to_vec()).expect("UTF-8");
    let rows: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).expect("JSON"))
        .collect();
    assert_eq!(rows.len(), 4, "one line each, however the document was written: {text}");
    for wrong in ["limit=0", "limit=x", "lmit=3", "continue=zzz"] {
        assert_problem(
            &web.get(&format!("/v1/profile?{wrong}")).await,
            400,
            "ISX-1303",
            "not-applied",
        );
    }
    assert_problem(&web.get("/v1/nothing").await, 404, "ISX-1304", "not-applied");
}

/// What is no request here is told what is wrong with it.
async fn mistakes(web: &Web) {
    let other = web
        .ask("PUT /v1/campaign/c-9", &with_type("text/plain", &[]), "{}")
        .await;
    assert_problem(&other, 415, "ISX-1303", "not-applied");
    let patch = web
        .ask(
            "PATCH /v1/campaign/c-9",
            &with_type("application/json-patch+json", &[]),
            "{}",
        )
        .await;
    assert_problem(&patch, 415, "ISX-1303", "not-applied");
    assert_eq!(patch.header("accept-patch"), PATCH);
    let method = web.ask("OPTIONS /v1/campaign/c-9", &[], "").await;
    assert_problem(&method, 405, "ISX-1303", "not-applied");
    assert_eq!(method.header("allow"), "GET, HEAD, PUT, PATCH, DELETE");
    assert_eq!(web.get("/").await.header("location"), "console");
    assert_problem(&web.get("/nothing").await, 404, "ISX-1303", "not-applied");
    assert_problem(
        &web.put("/v1/campaign/c-9", &[], "{").await,
        400,
        "ISX-1301",
        "not-applied",
    );
    assert_problem(
        &web.put("/v1/campaign/c-9", &[("if-match", "7")], "{}").await,
        400,
        "ISX-1303",
        "not-applied",
    );

    let document = json!({"text": "x".repeat((1 << 20) - 11)}).to_string();
    assert_eq!(document.len(), 1 << 20);
    let most = web.put("/v1/campaign/c-9", &[], &document).await;
    assert_eq!(most.status, StatusCode::CREATED, "{most:?}");
    assert_eq!(web.get("/v1/campaign/c-9").await.body, document);
    let more = web.put("/v1/campaign/c-9", &[], &format!("{document} ")).await;
    assert_problem(&more, 413, "ISX-1302", "not-applied");
}

/// Rights are the certificate's, as over QUIC; no caller needs one to ask how the node is.
async fn strangers(cluster: &Cluster, web: &Web) {
    let viewer = client_of(cluster, web, "eve", Role::Viewer);
    assert_eq!(viewer.get("/v1/profile").await.status, StatusCode::OK);
    assert_problem(
        &viewer.put("/v1/campaign/c-1", &[], "{}").await,
        403,
        "ISX-1401",
        "not-applied",
    );
    let writer = client_of(cluster, web, "ada", Role::Writer);
    assert_eq!(writer.put("/v1/campaign/c-1", &[], "{}").await.status, StatusCode::OK);

    let nobody = Web::of(&cluster.context.ca, web.address, None);
    for path in ["/livez", "/readyz", "/startedz"] {
        for caller in [&nobody, web] {
            let answer = caller.get(path).await;
            assert_eq!(answer.status, StatusCode::OK, "{path}: {answer:?}");
            assert!(answer.body.starts_with(b"ok "), "{answer:?}");
        }
    }
    assert_problem(&nobody.get("/v1/campaign/c-1").await, 401, "ISX-1401", "not-applied");
    let node = cluster.home.path("c/n2");
    let node = Web::of(
        &cluster.context.ca,
        web.address,
        Some((&node.join("node.pem"), &node.join("node.key"))),
    );
    assert_problem(&node.get("/v1/campaign/c-1").await, 401, "ISX-1401", "not-applied");
}

#[test]
#[ignore = "slow"]
fn half_a_request_blocks_no_other_and_is_closed() {
    test(async {
        let (cluster, web) = cluster().await;
        let nobody = Web::of(&cluster.context.ca, web.address, None);
        let mut hanging = Vec::new();
        for half in [
            "GET /v1/camp",
            "PUT /v1/campaign/c-1 HTTP/1.1\r\nhost: a\r\ncontent-length: 90\r\n\r\n{",
        ] {
            let mut stream = nobody.connect().await.expect("a connection");
            stream.write_all(half.as_bytes()).await.expect("sent");
            hanging.push(stream);
        }
        let mut sender = web.open().await;
        for _ in 0..20 {
            assert_eq!(
                ask_on(&mut sender, "GET /v1/campaign/first", &[], "").await.status,
                StatusCode::OK
            );
        }
        for mut stream in hanging {
            let mut rest = Vec::new();
            let ended = tokio::time::timeout(Duration::from_secs(40), stream.read_to_end(&mut rest)).await;
            assert!(ended.is_ok(), "it is still open");
        }
    });
}

/// One event that a stream has told, as far as the test looks at it.
async fn next_event(body: &mut hyper::body::Incoming, text: &mut String) -> (Option<Value>, Option<String>) {
    loop {
        if let Some((event, rest)) = text.split_once("\n\n") {
            let of = |name: &str| {
                event
                    .lines()
                    .find_map(|line| line.strip_prefix(name).map(str::to_owned))
            };
            let data = of("data: ").map(|data| serde_json::from_str(&data).expect("JSON"));
            let told = (data, of("id: "));
            *text = rest.to_owned();
            if told != (None, None) {
                return told;
            }
            continue;
        }
        let frame = tokio::time::timeout(PATIENCE, body.frame())
            .await
            .expect("something happens");
        let data = frame.expect("it goes on").expect("no error").into_data().expect("data");
        text.push_str(std::str::from_utf8(&data).expect("UTF-8"));
    }
}

/// Changes of all shards come as they happen, and a reader that comes back misses none.
#[test]
fn changes_are_followed_and_schemas_described() {
    test(async {
        let (cluster, web) = cluster().await;
        let accept = ("accept", "text/event-stream");
        let mut sender = web.open().await;
        let response = web::begin_on(&mut sender, "GET /v1/profile", &[accept], "")
            .await
            .expect("an answer");
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        let (mut body, mut text) = (response.into_body(), String::new());
        let begun = next_event(&mut body, &mut text).await;
        assert!(begun.0.is_none() && begun.1.is_some(), "{begun:?}");
        // Once it stands at all shards, nothing is missed; before that a change may be told or lie before "now".
        let (of, mut stands) = (cluster.client().await.cluster(), begun.1);
        let is_unread = |token: &str| {
            isx_protocol::change::Cursor::from_token(token, of)
                .expect("a token")
                .has_unread()
        };
        while stands.as_deref().is_none_or(is_unread) {
            stands = next_event(&mut body, &mut text).await.1;
        }
        let keys = ["a", "k", "z"];
        let mut token = None;
        for key in keys {
            let made = web
                .put(&format!("/v1/profile/{key}"), &[], &json!({"of": key}).to_string())
                .await;
            assert_eq!(made.status, StatusCode::CREATED, "{made:?}");
            loop {
                let (data, id) = next_event(&mut body, &mut text).await;
                token = id.or(token);
                if let Some(data) = data {
                    assert_eq!(
                        (&data["key"], &data["document"]),
                        (&json!(key), &json!({"of": key})),
                        "{data}"
                    );
                    break;
                }
            }
        }
        drop((sender, body));
        assert_eq!(web.ask("DELETE /v1/profile/k", &[], "").await.status, StatusCode::OK);
        let token = token.expect("events have ids");
        let mut sender = web.open().await;
        let again = [accept, ("last-event-id", token.as_str())];
        let response = web::begin_on(&mut sender, "GET /v1/profile", &again, "")
            .await
            .expect("an answer");
        let (mut body, mut text) = (response.into_body(), String::new());
        loop {
            let (data, _) = next_event(&mut body, &mut text).await;
            // What came only in part before may come again.
            if let Some(data) = data.filter(|data| data["deleted"] == true) {
                assert_eq!(data["key"], "k");
                break;
            }
        }
        let other = web.ask("GET /v1/campaign", &again, "").await;
        assert_problem(&other, 400, "ISX-1303", "not-applied");
        assert_problem(
            &web.ask("GET /v1/nothing", &[accept], "").await,
            404,
            "ISX-1304",
            "not-applied",
        );

        described(&cluster, &web).await;
    });
}

/// The description has each service's own schema, as soon as that is in effect.
async fn described(cluster: &Cluster, web: &Web) {
    let told = web.get("/openapi.json").await.json();
    assert_eq!(told["openapi"], "3.1.0");
    assert_eq!(
        told["components"]["schemas"]["profile.document"],
        json!({"type": "object", "additionalProperties": true})
    );
    let schema = NewSchema {
        service: "campaign".to_owned(),
        text: "service = \"campaign\"\n[fields]\nname = { type = \"string\", required = true }\n".to_owned(),
        expected: 0,
    };
    let request = Request::SetSchemas {
        schemas: vec![schema],
        allow_breaking: true,
        because: String::new(),
        dry_run: false,
        id: RequestId::random(),
    };
    let set = cluster.client().await.request(request).await.expect("accepted");
    assert!(matches!(set, Response::Schemas(_)), "{set:?}");
    let told = web.get("/openapi.json").await.json();
    let document = &told["components"]["schemas"]["campaign.document"];
    assert_eq!(
        (&document["required"], &document["additionalProperties"]),
        (&json!(["name"]), &json!(false))
    );
}
