//! Calls, inboxes, timers and `/v1/_work`.
use serde_json::{Value, json};

use super::assert_problem;
use super::site::Site;
use super::web::{Answer, Web, with_type};
use crate::support::{test, until};

const SCHEMA: &str = r#"
service = "account"
fields.balance = { type = "integer", min = 0 }
fields.note = { type = "json" }

[handler.deposit]
create = true
backoff = "1ms"
max_backoff = "1ms"
timeout = "5m"
params.amount = { type = "integer", required = true }
params.note = { type = "json" }

[handler.fragile]
create = true
attempts = 1
reply.total = { type = "integer", required = true }

[handler.internal]
clients = false
create = true
"#;
const NO_WAIT: (&str, &str) = ("prefer", "wait=0");
const HOSTILE: &str = "<b>\"no\"</b>\n\\ ü";

pub(super) fn create_service(site: &Site) {
    std::fs::write(site.cluster.home.path("account.toml"), SCHEMA).expect("written");
    site.sh("isxctl service create account --schema account.toml --timeout 60s");
}

async fn post(web: &Web, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
    let headers = with_type("application/json", headers);
    web.ask(&format!("POST {path}"), &headers, body.to_owned()).await
}

async fn work(web: &Web, body: Value) -> Value {
    let answer = web.send("POST /v1/_work", &[], body).await;
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()
}

/// Queues a deposit, and returns the address of its outcome.
pub(super) async fn deposit(web: &Web, key: &str, headers: &[(&str, &str)]) -> String {
    let (path, headers) = (
        format!("/v1/account/{key}/call/deposit"),
        [headers, &[NO_WAIT]].concat(),
    );
    let queued = post(web, &path, &headers, r#"{"amount":5}"#).await;
    assert_eq!(queued.status, 202, "{queued:?}");
    let id = queued.header("isx-request-id");
    assert_eq!(queued.json(), json!({"request": id, "state": "queued"}));
    queued.header("location").to_owned()
}

/// The first answer to a pull that has a task.
async fn pull_answer(web: &Web, handler: &str) -> Answer {
    let (body, mut found) = (json!({"handlers": [handler], "maxMessages": 8, "waitSeconds": 2}), None);
    until("a task", async || {
        let answer = web.send("POST /v1/_work", &[], body.clone()).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        found = Some(answer).filter(|answer| answer.json()["tasks"] != json!([]));
        found.is_some()
    })
    .await;
    found.expect("a task")
}

pub(super) async fn pull(web: &Web, handler: &str) -> Value {
    pull_answer(web, handler).await.json()["tasks"][0].take()
}

/// The results of a task's first messages.
fn results(task: &Value, outcomes: &[Value]) -> Value {
    let messages = outcomes.iter().enumerate().map(|(at, outcome)| {
        let mut result = outcome.clone();
        for name in ["id", "attempt"] {
            result[name] = task["messages"][at][name].clone();
        }
        result
    });
    json!({"entity": task["entity"], "version": task["version"], "messages": Value::from_iter(messages)})
}

/// Returns the receipt.
pub(super) async fn finish(web: &Web, task: &Value, outcome: Value) -> Value {
    work(web, json!({"results": [results(task, &[outcome])]})).await["receipts"][0].take()
}

fn committed(count: u32) -> Value {
    json!({"committed": count, "error": null})
}

fn text(answer: &Answer) -> String {
    String::from_utf8(answer.body.to_vec()).expect("UTF-8")
}

#[test]
fn a_worker_handles_calls_over_http() {
    test(async {
        let site = Site::start("");
        create_service(&site);
        let webs = Vec::from_iter(site.gateways.iter().map(|&address| Web::admin(&site.cluster, address)));
        let web = &site.web;
        every_node_forwards_and_keeps_the_spelling(&webs).await;
        a_refusal_reaches_the_caller(web).await;
        a_doubled_result_commits_once(web).await;
        many_results_share_a_request(web).await;
        an_invalid_result_is_a_failed_attempt(web).await;
        a_lease_is_renewed_or_returned(web).await;
        a_queued_message_is_pending(web).await;
        a_timer_is_listed_and_fires(web).await;
        a_parked_message_is_reported(&webs).await;
        a_scope_limits_a_worker(&site).await;
        bad_input_changes_nothing(web).await;
        each_callable_handler_is_described(web).await;
    });
}

/// At least two of the three callers, and two of the workers, are at a node that does not lead.
async fn every_node_forwards_and_keeps_the_spelling(webs: &[Web]) {
    const EXACT: &str = "[1.10, 18446744073709551617]";
    for (n, caller) in webs.iter().enumerate() {
        let (worker, data) = (&webs[(n + 1) % 3], format!(r#"{{"amount":5,"note":{EXACT}}}"#));
        let key = format!("call-{n}");
        let headers = [("idempotency-key", &*key), ("prefer", "wait=50")];
        let handle = async {
            let answer = pull_answer(worker, "account.deposit").await;
            let task = &answer.json()["tasks"][0];
            assert_eq!((&task["entity"], &task["version"]), (&json!("account/a/1"), &json!(n)));
            // The data has it, and the document has it after the first call.
            assert_eq!(text(&answer).matches(EXACT).count(), 1 + n.min(1), "{answer:?}");
            let outcome = json!({"commit": {"put": {"balance": n, "note": "EXACT"}}, "reply": "EXACT"});
            let body = json!({"results": [results(task, &[outcome])]}).to_string();
            let answer = post(worker, "/v1/_work", &[], &body.replace("\"EXACT\"", EXACT)).await;
            assert_eq!(
                answer.json(),
                json!({"receipts": [committed(1)], "extended": [], "tasks": []})
            );
        };
        let path = "/v1/account/a%2F1/call/deposit";
        let (replied, ()) = tokio::join!(post(caller, path, &headers, &data), handle);
        let (id, version) = (replied.header("isx-request-id"), n + 1);
        let wanted =
            format!("{{\"request\":\"{id}\",\"state\":\"replied\",\"version\":{version},\"reply\":{EXACT}}}\n");
        assert_eq!(text(&replied), wanted);
        assert_eq!(text(&post(worker, path, &headers, &data).await), wanted, "a retry");
        assert_eq!(
            text(&caller.get(&format!("/v1/account/a%2F1/calls/{key}")).await),
            wanted
        );
    }
}

async fn a_refusal_reaches_the_caller(web: &Web) {
    let address = deposit(web, "refused", &[]).await;
    assert_eq!(web.get(&address).await.status, 202);
    let refuse = async {
        let task = pull(web, "account.deposit").await;
        assert_eq!(task["state"], Value::Null);
        assert_eq!(finish(web, &task, json!({"refuse": HOSTILE})).await, committed(1));
    };
    let line = format!("GET {address}");
    let (refused, ()) = tokio::join!(web.ask(&line, &[("prefer", "wait=50")], ""), refuse);
    assert_problem(&refused, 409, "ISX-1205", "not-applied");
    let problem = refused.json();
    assert_eq!(
        (&problem["state"], &problem["reason"]),
        (&json!("refused"), &json!(HOSTILE))
    );
    assert_eq!(web.get("/v1/account/refused").await.status, 404);
    assert_problem(
        &web.get("/v1/account/refused/calls/other").await,
        404,
        "ISX-1203",
        "unknown",
    );
}

async fn a_doubled_result_commits_once(web: &Web) {
    web.put("/v1/account/double", &[], r#"{"balance":0}"#).await;
    for _ in 0..2 {
        deposit(web, "double", &[]).await;
    }
    let task = pull(web, "account.deposit").await;
    let add = json!({"commit": {"ops": [{"op": "inc", "path": "balance", "value": 5}]}});
    let body = json!({"results": [results(&task, &[add.clone(), add])]});
    assert_eq!(work(web, body.clone()).await["receipts"], json!([committed(2)]));
    assert_eq!(work(web, body).await["receipts"], json!([committed(0)]));
    assert_eq!(web.get("/v1/account/double").await.json(), json!({"balance": 10}));
}

async fn many_results_share_a_request(web: &Web) {
    let mut all = Vec::new();
    for n in 0..3 {
        deposit(web, &format!("many-{n}"), &[]).await;
        let task = pull(web, "account.deposit").await;
        all.push(results(&task, &[json!({"commit": {"put": {"balance": n}}})]));
    }
    all.insert(1, json!({"entity": "nothing/a", "version": 1, "messages": []}));
    // The pull fails too, and must not hide the receipts.
    let answer = work(web, json!({"results": all, "handlers": ["nothing.h"]})).await;
    assert_eq!(answer["receipts"][1]["problem"]["code"], "ISX-1304", "{answer}");
    assert!(
        [0, 2, 3].iter().all(|&at| answer["receipts"][at] == committed(1)),
        "{answer}"
    );
    assert_eq!(answer["tasks"], json!([]));
    assert_eq!(web.get("/v1/account/many-2").await.json(), json!({"balance": 2}));
}

async fn an_invalid_result_is_a_failed_attempt(web: &Web) {
    let address = deposit(web, "invalid", &[]).await;
    let document = |bytes: usize| json!({"note": "x".repeat(bytes - r#"{"note":""}"#.len())});
    let invalid = [
        (json!({"commit": {"putt": {}}}), "putt"),
        (json!({"commit": {"put": {"balance": -1}}}), "balance"),
        (json!({"commit": {"put": document((1 << 20) + 1)}}), "1048576"),
        (json!({"reply": "x".repeat(64 << 10)}), "65536"),
        (json!({"error": HOSTILE}), HOSTILE),
    ];
    for (attempt, (outcome, reason)) in (1..).zip(invalid) {
        let task = pull(web, "account.deposit").await;
        assert_eq!(task["messages"][0]["attempt"], attempt);
        let receipt = finish(web, &task, outcome).await;
        assert_eq!(receipt["committed"], 0);
        assert!(
            receipt["error"].as_str().is_some_and(|error| error.contains(reason)),
            "{receipt}"
        );
        let inbox = web.get("/v1/account/invalid/inbox").await.json();
        assert_eq!(
            (&inbox["waiting"], &inbox["messages"][0]["error"]),
            (&json!(1), &receipt["error"])
        );
    }
    let task = pull(web, "account.deposit").await;
    let too_large = json!({"results": [results(&task, &[json!({"commit": {"put": document(2 << 20)}})])]});
    assert_problem(
        &web.send("POST /v1/_work", &[], too_large).await,
        413,
        "ISX-1302",
        "not-applied",
    );
    let largest = json!({"commit": {"put": document(1 << 20)}});
    assert_eq!(finish(web, &task, largest).await, committed(1));
    assert_eq!(web.get(&address).await.json()["state"], "replied");
    assert_eq!(web.get("/v1/account/invalid").await.body.len(), 1 << 20);
}

async fn a_lease_is_renewed_or_returned(web: &Web) {
    deposit(web, "lease", &[]).await;
    let task = pull(web, "account.deposit").await;
    assert_eq!(
        (&task["leaseSeconds"], &task["timeoutSeconds"]),
        (&json!(300), &json!(300))
    );
    let lease =
        |entity: &str, seconds: f64| json!({"entity": entity, "id": task["messages"][0]["id"], "seconds": seconds});
    let renew = json!({
        "extend": [lease("account/lease", 200.5), lease("account/other", 1.0)], "handlers": ["account.deposit"], "waitSeconds": 0,
    });
    assert_eq!(
        work(web, renew).await,
        json!({"receipts": [], "extended": [true, false], "lost": [false, true], "tasks": []})
    );
    // A returned task costs no attempt, and an expired lease costs one.
    let mut again = Value::Null;
    for (seconds, attempt) in [(0.0, 1), (0.01, 2)] {
        let answer = work(web, json!({"extend": [lease("account/lease", seconds)]})).await;
        assert_eq!(answer["extended"], json!([true]));
        again = pull(web, "account.deposit").await;
        assert_eq!(again["messages"][0]["attempt"], attempt);
    }
    assert_eq!(finish(web, &again, json!({})).await, committed(1));
}

async fn a_queued_message_is_pending(web: &Web) {
    let commit = json!({"put": {}, "send": [{"to": "account/receiver", "action": "deposit", "data": {"amount": 1}}]});
    let state = async |wait: &str| {
        let headers = [
            ("idempotency-key", "send"),
            ("prefer", wait),
            ("isx-timeout-ms", "60000"),
        ];
        let answer = web
            .send("POST /v1/account/sender/commit", &headers, commit.clone())
            .await;
        answer.json()["deliveries"][0]["state"].take()
    };
    assert_eq!(state("wait=1").await, "pending");
    let task = pull(web, "account.deposit").await;
    assert_eq!(task["messages"][0]["from"], "account/sender");
    assert_eq!(state("wait=1").await, "pending", "it has arrived, and is not handled");
    assert_eq!(finish(web, &task, json!({})).await, committed(1));
    assert_eq!(state("wait=50").await, "applied");
}

async fn a_timer_is_listed_and_fires(web: &Web) {
    let timer = |name: &str, seconds: f64| json!({"name": name, "action": "deposit", "data": {"amount": 1}, "afterSeconds": seconds});
    let commit = json!({"put": {}, "timers": [timer("late", 3600.5), timer("soon", 0.01)]});
    let set = web.send("POST /v1/account/timed/commit", &[], commit).await;
    assert_eq!(set.status, 200, "{set:?}");
    let task = pull(web, "account.deposit").await;
    assert_eq!(task["messages"][0]["timer"]["name"], "soon");
    let mut listed = web.get("/v1/account/timed/timers").await.json();
    assert!(listed["timers"][0]["next"].take().is_string());
    let mut late = timer("late", 3600.5);
    (late["next"], late["declared"]) = (Value::Null, json!(false));
    assert_eq!(listed, json!({"timers": [late]}));
    assert_eq!(
        finish(web, &task, json!({"commit": {"cancelTimers": ["late"]}})).await,
        committed(1)
    );
    assert_eq!(web.get("/v1/account/timed/timers").await.json(), json!({"timers": []}));
}

async fn a_parked_message_is_reported(webs: &[Web]) {
    let web = &webs[0];
    assert_eq!(
        post(web, "/v1/account/parked/call/fragile", &[NO_WAIT], "")
            .await
            .status,
        202
    );
    let task = pull(web, "account.fragile").await;
    assert_eq!(task["messages"][0]["data"], json!({}));
    finish(web, &task, json!({"error": HOSTILE})).await;
    let inbox = web.get("/v1/account/parked/inbox").await.json();
    let counts = [&inbox["waiting"], &inbox["parked"], &inbox["messages"][0]["parked"]];
    assert_eq!(counts, [&json!(0), &json!(1), &json!(true)]);

    let mut metrics = String::new();
    for web in webs {
        metrics += &text(&web.get("/metrics").await);
    }
    let sum = |name: &str, more: &str| -> f64 {
        let labels = format!("service=\"account\",handler=\"fragile\"{more}}} ");
        let lines = metrics.lines().filter(|line| line.starts_with(name));
        lines
            .filter_map(|line| line.split_once(&labels)?.1.parse::<f64>().ok())
            .sum()
    };
    assert_eq!(sum("isx_handler_parked", ""), 1.0, "{metrics}");
    assert_eq!(sum("isx_handler_runs_total", ",outcome=\"failed\""), 1.0);

    until("the console's figures", async || {
        let overview = web.get("/console/overview").await.json();
        overview["handlers"].as_array().into_iter().flatten().any(|stats| {
            let error = &stats["lastError"];
            stats["handler"] == "fragile"
                && stats["parked"] == 1
                && error["key"] == "parked"
                && error["text"] == HOSTILE
        })
    })
    .await;
}

async fn a_scope_limits_a_worker(site: &Site) {
    deposit(&site.web, "scoped", &[]).await;
    let task = pull(&site.web, "account.deposit").await;
    let ask = async |token: &str, body: Value| {
        site.stranger(1)
            .send("POST /v1/_work", &[("authorization", token)], body)
            .await
    };
    let token = |name: &str, scope: &str| {
        let token = site.sh(&format!(
            "isxctl user create {name} --role writer --scope {scope} --timeout 60s > /dev/null
             isxctl token create --http --user {name} --timeout 60s"
        ));
        format!("Bearer {token}")
    };
    for outsider in [token("other", "profile"), token("part", "account/scoped")] {
        let pulled = ask(&outsider, json!({"handlers": ["account.deposit"]})).await;
        assert_eq!(pulled.status, 403, "{pulled:?}");
        let answer = ask(&outsider, json!({"results": [results(&task, &[json!({})])]}))
            .await
            .json();
        assert_eq!(answer["receipts"][0]["problem"]["status"], 403, "{answer}");
    }
    let worker = token("worker", "account");
    let outside = json!({"commit": {"put": {}, "send": [{"to": "profile/p", "action": "delete"}]}});
    let answer = ask(&worker, json!({"results": [results(&task, &[outside])]}))
        .await
        .json();
    let error = answer["receipts"][0]["error"].as_str().unwrap_or_default();
    assert!(error.contains("is limited to"), "{answer}");
    let task = pull(&site.web, "account.deposit").await;
    let answer = ask(&worker, json!({"results": [results(&task, &[json!({})])]}))
        .await
        .json();
    assert_eq!(answer["receipts"], json!([committed(1)]));
}

async fn bad_input_changes_nothing(web: &Web) {
    for (path, body, status, detail) in [
        ("deposit", r#"{"amount":"5"}"#, 422, "amount"),
        ("deposit", "[]", 400, "object"),
        ("deposit?dryRun=true", r#"{"amount":5}"#, 400, "no parameter"),
        ("a.b", "{}", 400, "not a name"),
        ("absent", "{}", 409, "no handler"),
        ("internal", "{}", 409, "no calls from clients"),
        (
            "deposit",
            &*json!({"amount": 5, "note": "x".repeat(256 << 10)}).to_string(),
            413,
            "262144",
        ),
    ] {
        let answer = post(web, &format!("/v1/account/bad/call/{path}"), &[], body).await;
        assert!(
            answer.status == status && text(&answer).contains(detail),
            "{path}: {answer:?}"
        );
    }
    assert_eq!(
        web.ask("POST /v1/account/bad/call/deposit", &[], "{}").await.status,
        415
    );
    assert_eq!(web.get("/v1/account/bad/call/deposit").await.status, 405);
    assert_eq!(web.get("/v1/account/bad/inbox?limit=0").await.status, 400);
    let empty = json!({"waiting": 0, "parked": 0, "bytes": 0, "messages": []});
    assert_eq!(web.get("/v1/account/bad/inbox").await.json(), empty);

    deposit(web, "bad", &[]).await;
    let task = pull(web, "account.deposit").await;
    let good = results(&task, &[json!({})]);
    let with = |outcome| json!({"results": [good, results(&task, &[outcome])]});
    for (body, detail) in [
        (json!([]), "not a JSON object"),
        (json!({"results": [good], "handler": []}), "`handler` is unknown"),
        (json!({"results": [good], "handlers": []}), "name 1 to"),
        (json!({"handlers": ["account"]}), "handlers[0]"),
        (json!({"maxTasks": 0}), "maxTasks"),
        (json!({"waitSeconds": -1}), "waitSeconds"),
        (
            json!({"extend": [{"entity": "account/a", "id": "?", "seconds": 1}]}),
            "extend[0]: id",
        ),
        (
            with(json!({"refuse": "no", "reply": 1})),
            "results[1]: messages[0]: give either",
        ),
    ] {
        let answer = web.send("POST /v1/_work", &[], body).await;
        assert_problem(&answer, 400, "ISX-1303", "not-applied");
        assert!(text(&answer).contains(detail), "{answer:?}");
    }
    assert_eq!(finish(web, &task, json!({})).await, committed(1));
    assert_eq!(
        post(web, "/v1/_work", &[], r#"{"handlers":["nothing.h"]}"#)
            .await
            .status,
        404
    );
}

async fn each_callable_handler_is_described(web: &Web) {
    let described = web.get("/openapi.json").await.json();
    let operation = |name: &str| &described["paths"][format!("/v1/account/{{key}}/call/{name}")]["post"];
    let schema = |content: &Value| {
        let reference = content["content"]["application/json"]["schema"]["$ref"].as_str();
        described
            .pointer(&reference.expect("a reference")[1..])
            .expect("its target")
    };
    assert_eq!(
        schema(&operation("deposit")["requestBody"])["required"],
        json!(["amount"])
    );
    let replied = schema(&operation("fragile")["responses"]["200"]);
    assert_eq!(replied["properties"]["reply"]["required"], json!(["total"]));
    assert!(operation("internal").is_null());
    for reference in described.to_string().split("\"$ref\":\"#").skip(1) {
        let target = reference.split('"').next().expect("a target");
        assert!(described.pointer(target).is_some(), "{target}");
    }
}
