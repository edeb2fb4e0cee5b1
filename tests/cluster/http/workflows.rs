//! The runs of workflows over HTTP, with a worker that speaks the protocol itself.
use serde_json::{Value, json};

use super::handlers::pull;
use super::site::Site;
use super::web::Web;
use crate::support::test;

const SCHEMA: &str = "service = 'trip'\n[workflow]\nsignals = ['approve']\ninput.type = 'string'";

/// Starts a run, and returns the cursor of its task.
async fn start(web: &Web, key: &str) -> Value {
    let started = web.send(&format!("POST /v1/trip/{key}/run"), &[], json!("Rome")).await;
    assert_eq!(
        (started.status.as_u16(), &started.json()["state"]),
        (201, &json!("running"))
    );
    pull(web, "trip.run").await["messages"][0]["data"]["cursor"].take()
}

async fn turn(web: &Web, headers: &[(&str, &str)], turn: Value) -> Value {
    let answer = web.send("POST /v1/_work", headers, json!({"turns": [turn]})).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()["turns"][0].take()
}

#[test]
fn a_worker_runs_a_workflow_over_http() {
    test(async {
        let site = Site::start("");
        std::fs::write(site.cluster.home.path("trip.toml"), SCHEMA).unwrap();
        site.sh("isxctl schema apply --create -f trip.toml --timeout 60s");
        let webs = Vec::from_iter(site.gateways.iter().map(|&address| Web::admin(&site.cluster, address)));
        any_node_serves_a_run(&webs).await;
        mistakes_change_nothing(&site.web).await;
        a_scope_limits_clients_and_workers(&site).await;

        let described = site.web.get("/openapi.json").await.json();
        assert!(described["paths"]["/v1/trip/{key}/run/signals/{name}"]["post"].is_object());
        assert!(described["paths"]["/v1/campaign/{key}/run"].is_null());
        assert_eq!(described["components"]["schemas"]["trip.input"]["type"], "string");

        let skipped = site.web.send("POST /v1/_time", &[], json!({"seconds": 60})).await;
        let detail = skipped.json()["detail"].to_string();
        assert!(detail.contains("only on a development cluster"), "{skipped:?}");
    });
}

async fn any_node_serves_a_run(webs: &[Web]) {
    for (at, web) in webs.iter().enumerate() {
        let (worker, run) = (&webs[(at + 1) % webs.len()], format!("trip/t-{at}"));
        let after = start(web, &format!("t-{at}")).await;
        let key = [("idempotency-key", "once")];
        for _retry in 0..2 {
            let line = format!("POST /v1/{run}/run/signals/approve");
            assert_eq!(
                web.send(&line, &key, json!("Ada")).await.json(),
                json!({"started": true})
            );
        }
        let receipt = turn(worker, &[], json!({"entity": run, "after": after, "then": "suspend"})).await;
        let events = receipt["events"]["entries"].as_array().unwrap();
        assert_eq!((&receipt["state"], events.len()), (&json!("leased"), 1), "{receipt}");
        let after = &receipt["events"]["cursor"];
        let end = json!({"entity": run, "after": after, "then": "complete", "result": events[0]["value"]});
        let (line, wait) = (format!("GET /v1/{run}/run"), [("prefer", "wait=20")]);
        let (ended, receipt) = tokio::join!(web.ask(&line, &wait, String::new()), turn(worker, &[], end));
        assert_eq!(
            (&ended.json()["result"], &receipt["state"]),
            (&json!("Ada"), &json!("closed"))
        );
    }
}

async fn mistakes_change_nothing(web: &Web) {
    start(web, "open").await;
    for (line, body, status) in [
        ("POST /v1/trip/open/run", json!("Oslo"), 412),
        ("POST /v1/trip/new/run", json!(7), 422),
        ("POST /v1/trip/new/run?dryRun=true", json!("Oslo"), 400),
        ("POST /v1/trip/new/run/cancel", json!({}), 404),
        ("POST /v1/trip/open/run/cancel", json!({"forced": true}), 422),
        ("POST /v1/trip/open/run/signals/aprove", json!(1), 409),
        ("POST /v1/campaign/new/run", json!({}), 409),
        ("PUT /v1/trip/open", json!({"state": "completed"}), 409),
    ] {
        let answer = web.send(line, &[], body).await;
        assert_eq!(answer.status, status, "{line}: {answer:?}");
    }
    assert_eq!(web.get("/v1/trip/new/run").await.status, 404);
    assert_eq!(
        web.get("/v1/trip/open/run/journal").await.json()["entries"]
            .as_array()
            .unwrap()
            .len(),
        1
    );
}

async fn a_scope_limits_clients_and_workers(site: &Site) {
    let token = |name: &str, flags: &str| {
        let token = site.sh(&format!(
            "isxctl user create {name} {flags} --timeout 60s > /dev/null
             isxctl token create --http --user {name} --timeout 60s"
        ));
        format!("Bearer {token}")
    };
    let (web, after) = (site.stranger(1), start(&site.web, "eu-1").await);
    let (part, reader) = (
        token("part", "--role writer --scope trip/eu-"),
        token("reader", "--role viewer"),
    );
    for (user, line, status) in [
        (&part, "POST /v1/trip/eu-1/run/signals/approve", 200),
        (&part, "GET /v1/trip/eu-1/run/journal", 200),
        (&part, "GET /v1/trip/open/run", 403),
        (&part, "GET /v1/trip/open/run/journal", 403),
        (&part, "POST /v1/trip/us-1/run", 403),
        (&part, "POST /v1/trip/open/run/signals/approve", 403),
        (&part, "POST /v1/trip/open/run/cancel", 403),
        (&reader, "GET /v1/trip/open/run/journal", 200),
        (&reader, "POST /v1/trip/open/run/cancel", 403),
    ] {
        let headers = [("authorization", &**user), ("content-type", "application/json")];
        let answer = web.ask(line, &headers, String::new()).await;
        assert_eq!(answer.status, status, "{line}: {answer:?}");
    }
    let send = json!({"kind": "send", "id": "1", "to": "profile/p", "name": "delete"});
    let outside = json!({"entity": "trip/eu-1", "after": after, "then": "continue", "entries": [send]});
    let receipt = turn(&web, &[("authorization", &part)], outside.clone()).await;
    assert_eq!(receipt["problem"]["status"], 403, "{receipt}");
    let worker = token("worker", "--role writer --scope trip");
    turn(&web, &[("authorization", &worker)], outside).await;
    let run = site.web.get("/v1/trip/eu-1/run").await.json();
    assert!(run["error"].as_str().unwrap().contains("is limited to"), "{run}");
}
