//! The servers' CPU time for "the active campaigns of one advertiser, by spend, top 20", at two sizes. Run it on an optimised build.
use std::time::{Duration, Instant};

use isx::client::{Client, Query};
use serde_json::json;
use tokio::task::JoinSet;

use crate::support::{Cluster, test, until};

const SCHEMA: &str = r#"service = "campaign"
fields.advertiser.type = "string"
fields.status.type = "string"
fields.spend.type = "integer"
"#;
const INDEX: &str = r#"index.top.fields = ["advertiser", "status", "-spend"]"#;
const WRITERS: u64 = 64;
const QUERIES: u32 = 2_000;
const ROUNDS: usize = 9;

#[test]
#[ignore = "sweep"]
fn the_top_20_of_ten_times_the_campaigns_cost_at_most_twice_the_cpu() {
    let [small, large] = [50_000, 500_000].map(measure);
    assert!(large <= 2 * small, "{small:?} and {large:?}");
}

fn measure(count: u64) -> Duration {
    let cluster = Cluster::start();
    let mut cost = Duration::ZERO;
    test(async {
        let client = cluster.client().await;
        write(&client, (0..count).collect(), 0).await;
        let began = Instant::now();
        cluster
            .home
            .sh(&format!("echo '{SCHEMA}{INDEX}' | isxctl schema apply -f -"));
        let mut entries = 0;
        while client.is_unbuilt("campaign.by-top").await.unwrap() {
            // The build may take long, but it must not stand still.
            let before = entries;
            until("the build advances", async || {
                entries = entities_on_all_replicas(&client).await;
                entries > before || !client.is_unbuilt("campaign.by-top").await.unwrap()
            })
            .await;
            tokio::time::sleep(Duration::from_millis(500)).await;
        }
        let built = began.elapsed();

        // The history grows with the data, and all its deleted entries lie among the top 20.
        let best: Vec<u64> = (0..count).rev().filter(|n| n % 20 == 0).take(20).collect();
        for more in 1..=count / 200 {
            write(&client, best.clone(), more).await;
        }
        let top = Query::new("campaign")
            .filter("advertiser=a-0")
            .filter("status=active")
            .sort("-spend")
            .limit(20);
        let expected: Vec<String> = best.iter().map(|n| format!("c-{n}")).collect();
        // Checkpoints and merges follow the writes. Their cost grows with the data, and is no part of a query's.
        until("the nodes are idle", async || {
            let (before, window) = (cluster.cpu_time(), Duration::from_secs(1));
            tokio::time::sleep(window).await;
            cluster.cpu_time() - before < window / 10
        })
        .await;
        let mut costs = [Duration::ZERO; ROUNDS];
        for cost in &mut costs {
            let before = cluster.cpu_time();
            for _ in 0..QUERIES {
                let page = client.query(&top).await.unwrap();
                assert!(page.items.iter().map(|item| &item.key).eq(&expected));
            }
            *cost = (cluster.cpu_time() - before) / QUERIES;
        }
        costs.sort();
        cost = costs[ROUNDS / 2];
        println!("{count} campaigns: index built in {built:.1?}, {cost:?} of server CPU for each query");
    });
    cost
}

async fn entities_on_all_replicas(client: &Client) -> u64 {
    let statuses = client.statuses().await.into_iter().flat_map(|(_, status)| status);
    statuses
        .flat_map(|status| status.replicas)
        .map(|replica| replica.entities)
        .sum()
}

/// Ten advertisers share the campaigns, and half of the campaigns are active.
async fn write(client: &Client, numbers: Vec<u64>, more: u64) {
    let mut writers = JoinSet::new();
    for part in numbers.chunks(numbers.len().div_ceil(WRITERS as usize)) {
        let (client, part) = (client.clone(), part.to_vec());
        writers.spawn(async move {
            for n in part {
                let status = if n % 20 < 10 { "active" } else { "paused" };
                let document =
                    json!({"advertiser": format!("a-{}", n % 10), "status": status, "spend": n * 1_000 + more});
                client
                    .put("campaign", &format!("c-{n}"), document.to_string())
                    .await
                    .unwrap();
            }
        });
    }
    writers.join_all().await;
}
