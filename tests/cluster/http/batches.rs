//! Multi-gets and batches, over HTTP and from Rust.
use std::time::Duration;

use isx::client::{Client, ClientError, ConnectOptions};
use isx::protocol::request::{Change, Write};
use serde_json::{Value, json};

use super::web::{Answer, Web};
use super::{assert_problem, cluster};
use crate::support::test;

const BATCH: &str = "POST /v1/_batch";
const GET: &str = "POST /v1/_get";

fn column(answer: &Answer, name: &str) -> Vec<Value> {
    assert_eq!(answer.status, 200, "{answer:?}");
    answer.json()["items"]
        .as_array()
        .expect("items")
        .iter()
        .map(|item| item[name].clone())
        .collect()
}

fn increment(key: usize) -> Value {
    json!({"entity": format!("profile/{key}"), "commit": {"initial": {}, "ops": [{"op": "inc", "path": "n", "value": 1}]}})
}

#[test]
fn each_item_has_its_own_outcome() {
    test(async {
        let (mut cluster, web) = cluster().await;
        a_retry_applies_nothing_twice(&web).await;
        a_malformed_batch_changes_nothing(&web).await;
        large_answers_are_cut(&web).await;

        let client = cluster.client().await;
        let writes = || {
            [Change::Delete, Change::Put("{}".into()), Change::Patch("{}".into())]
                .map(|change| Write::new("profile", "r", change))
        };
        let versions = client
            .batch(writes())
            .await
            .into_iter()
            .map(|result| Some(result.ok()?.version));
        assert_eq!(Vec::from_iter(versions), [None, Some(1), Some(2)]);
        let read = client
            .get_many([("profile", "r"), ("profile", "absent"), ("nothing", "r")])
            .await;
        assert!(matches!(read[..], [Ok(Some(_)), Ok(None), Err(_)]), "{read:?}");

        // Without a quorum the first write stays open, so those behind it must not start.
        let mut options = ConnectOptions::from(cluster.context.clone());
        options.timeout = Duration::from_millis(100);
        let hasty = Client::connect(options).await.expect("connected");
        (1..3).for_each(|node| cluster.kill(node));
        assert!(matches!(hasty.batch(writes()).await[2], Err(ClientError::NotSent(0))));
        let answer = web
            .send(
                BATCH,
                &[("isx-timeout-ms", "100")],
                json!({"items": vec![increment(0); 2]}),
            )
            .await;
        assert!(
            column(&answer, "detail")[1].to_string().contains("items[0]"),
            "{answer:?}"
        );
        assert_eq!(column(&answer, "outcome")[1], "not-applied");
    });
}

async fn a_retry_applies_nothing_twice(web: &Web) {
    let batch = json!({"items": Value::from_iter((0..1_000).map(|n| increment(n % 200)))});
    for is_repeat in [false, true] {
        let answer = web
            .send(
                BATCH,
                &[("idempotency-key", "k"), ("isx-timeout-ms", "60000")],
                batch.clone(),
            )
            .await;
        assert_eq!(
            column(&answer, "version"),
            Vec::from_iter((0..1_000).map(|n| n / 200 + 1))
        );
        assert!(!is_repeat || column(&answer, "repeated") == [true; 1_000]);
    }
    let refused = json!({"entity": "profile/1", "commit": {"ifVersion": 1, "delete": true}});
    let answer = web.send(BATCH, &[], json!({"items": [refused, increment(1)]})).await;
    assert_eq!(column(&answer, "status"), [412, 200]);
    let read = web
        .send(GET, &[], json!({"keys": ["profile/absent", "profile/1", "nothing/1"]}))
        .await;
    assert_eq!(column(&read, "status"), [404, 200, 404]);
    assert_eq!(column(&read, "document")[1], json!({"n": 6}));
}

async fn a_malformed_batch_changes_nothing(web: &Web) {
    for (items, place) in [
        (
            json!([increment(0), {"entity": "profile", "commit": {}}]),
            "items[1].entity",
        ),
        (
            json!([increment(0), {"entity": "profile/0", "commit": {"ops": [1]}}]),
            "items[1].commit: ops[0]",
        ),
        (json!([increment(0), {"ifVersion": 1}]), "items[1]: `ifVersion`"),
        (json!(vec![increment(0); 1_001]), "at most 1000"),
    ] {
        let answer = web.send(BATCH, &[], json!({"items": items})).await;
        assert_problem(&answer, 400, "ISX-1303", "not-applied");
        assert!(answer.json()["detail"].to_string().contains(place), "{answer:?}");
    }
    assert_eq!(web.get("/v1/profile/0").await.json(), json!({"n": 5}));
}

async fn large_answers_are_cut(web: &Web) {
    web.send(
        "PUT /v1/profile/large",
        &[],
        json!({"n": 1, "text": "x".repeat(1_000_000)}),
    )
    .await;
    let (keys, patient) = (vec!["profile/large"; 24], [("isx-timeout-ms", "60000")]);
    let mut statuses = column(&web.send(GET, &patient, json!({"keys": keys})).await, "status");
    statuses.dedup();
    assert_eq!(statuses, [200, 413]);
    let small = web
        .send(GET, &patient, json!({"keys": ["profile/large"], "fields": ["n"]}))
        .await;
    assert_eq!(column(&small, "document"), [json!({"n": 1})]);
}
