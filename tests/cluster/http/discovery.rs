//! A client finds every gateway, and the leader of a key.
use isx::protocol::key::KeyOrder;
use serde_json::{Value, json};

use super::site::Site;
use super::web::Web;
use crate::support::{test, until};

#[test]
fn gateways_and_leaders_are_listed() {
    test(async {
        let mut site = Site::start("");
        let urls: Value = site
            .gateways
            .iter()
            .map(|address| format!("https://{address}"))
            .collect();
        let (web, second) = (site.web.clone(), Web::admin(&site.cluster, site.gateways[1]));
        let listed = async || {
            let cluster = web.get("/v1/_cluster").await.json();
            json!([0, 1, 2].map(|n| &cluster["nodes"][n]["url"]))
        };
        until("all gateways", async || listed().await == urls).await;
        let recorded = site.sh("isxctl context refresh > /dev/null; cat contexts.gateways.json");
        assert_eq!(recorded.matches("https://").count(), 3, "{recorded}");
        assert_eq!(
            site.sh("isxctl node list --columns GATEWAY --filter NODE=n2 -o plain"),
            urls[1]
        );

        site.sh("isxctl service create click --key-order hashed --presplit 6 --timeout 60s");
        for (service, order) in [("profile", KeyOrder::Ordered), ("click", KeyOrder::Hashed)] {
            for key in ["a", "c-1001", "z"] {
                let agrees = async || {
                    // At most one of the two leads, so the other forwards.
                    let path = format!("/v1/{service}/{key}");
                    let answers = [web.get(&path).await, second.get(&path).await];
                    let leader = answers
                        .iter()
                        .find_map(|answer| answer.headers.get("isx-leader")?.to_str().ok());
                    let map = &web.get(&format!("/v1/_cluster?service={service}")).await.json()["services"][service];
                    let mut shards = map["shards"].as_array().into_iter().flatten();
                    let shard = shards.rfind(|shard| shard["from"].as_str() <= Some(&order.cut_before(key)));
                    map["order"] == order.name()
                        && shard
                            .zip(leader)
                            .is_some_and(|(shard, leader)| shard["leader"] == leader)
                };
                until("the listed leader answers", agrees).await;
            }
        }

        (1..3).for_each(|node| site.cluster.kill(node));
        assert_eq!(listed().await, urls, "without a quorum");
        let shown: Value = site.sh("isxctl context show -o json").parse().expect("JSON");
        assert_eq!(shown["gateways"], urls);
    });
}
