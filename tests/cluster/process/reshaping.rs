//! Shards split, move and merge, and nodes join and leave, under load.
use isx::client::ListQuery;
use isx::protocol::id::{NodeId, RequestId};
use isx::protocol::key::Position;
use isx::protocol::op::{Goal, NodeChange};
use isx::protocol::request::{Request, Response};
use isx::protocol::shard_map::{MapView, ShardDescriptor};

use super::load::{Load, check};
use crate::support::{Cluster, Wait, operate, test};

#[test]
fn a_shard_splits_under_load_without_a_failed_request() {
    test(async {
        let cluster = Cluster::start();
        let client = cluster.client().await;
        let load = Load::start(&client, false);
        load.progress("first writes", 200).await;
        let map = client.map().await.expect("a map");
        let cut = Position::new("campaign", "5");
        let holder = |map: &MapView, position: &Position| {
            let mut holding: Vec<_> = map
                .shards
                .iter()
                .filter(|s| s.range.contains(position))
                .cloned()
                .collect();
            holding.sort_by_key(|shard| shard.epoch);
            holding.pop().expect("some shard holds it")
        };
        let parent = holder(&map, &cut);
        let (shard, at) = (parent.id, vec!["5".to_owned()]);
        operate(&client, Goal::Split { shard, at }).await;
        let map = client.map().await.expect("a map");
        let left = map.shards.iter().find(|shard| shard.id == parent.id).expect("there");
        let right = holder(&map, &cut);
        assert_eq!((left.id, &left.range.end), (parent.id, &cut));
        assert_eq!((&right.range.start, &right.range.end), (&cut, &parent.range.end));
        load.progress("writes after the split", 300).await;
        let known = load.finish().await;
        check(&client, &known).await;

        // A listing in small pages goes on across the cut, in order, without a gap.
        let mut query = ListQuery {
            service: "campaign".into(),
            limit: 7,
            ..ListQuery::default()
        };
        let mut keys = Vec::new();
        loop {
            let page = client.list(&query).await.expect("a page");
            keys.extend(page.items.into_iter().map(|item| item.key));
            match page.next {
                Some(next) => query.resume = Some(next),
                None => break,
            }
        }
        assert!(
            keys.iter().eq(known.keys()),
            "{} listed, {} written",
            keys.len(),
            known.len()
        );
        // Every node soon knows where the right half begins.
        for node in 1..=3 {
            let wait = Wait::start();
            loop {
                if let Ok(Response::Map(map)) = client.ask(NodeId(node), Request::Map).await
                    && holder(&map, &cut).id == right.id
                {
                    break;
                }
                wait.pause(format!("n{node} does not learn of the split")).await;
            }
        }
    });
}

#[test]
fn a_cluster_grows_moves_merges_and_shrinks_under_load() {
    test(async {
        let mut cluster = Cluster::start();
        cluster.home.sh("settle; isxctl cluster set --disk-limit 99 --yes");
        let client = cluster.client().await;
        let load = Load::start(&client, false);
        load.progress("first writes", 200).await;
        let four = cluster.join(&client, "n4").await;
        let five = cluster.join(&client, "n5").await;
        assert_eq!((four, five), (NodeId(4), NodeId(5)));
        operate(&client, Goal::Rebalance).await;
        load.progress("writes after spreading", 200).await;

        let drain = Goal::Drain {
            node: NodeId(2),
            everything: false,
        };
        operate(&client, drain).await;
        let undrain = Request::ChangeNode {
            node: NodeId(2),
            change: NodeChange::Undrain,
            id: RequestId::random(),
            dry_run: false,
        };
        client.request(undrain).await.expect("undrained");

        operate(&client, Goal::Leave { node: NodeId(3) }).await;
        load.progress("writes after a leave", 200).await;
        // It is told, and ends with the code that keeps systemd from starting it again.
        assert_eq!(cluster.ended(2).await, Some(76));

        let shards = |map: MapView| -> Vec<ShardDescriptor> {
            let mut shards: Vec<_> = map
                .shards
                .into_iter()
                .filter(|s| s.range.service() == "campaign")
                .collect();
            shards.sort_by(|a, b| a.range.start.cmp(&b.range.start));
            shards
        };
        let before = shards(client.map().await.expect("a map"));
        let (left, right) = (before[0].id, before[1].id);
        operate(&client, Goal::Merge { left, right }).await;
        load.progress("writes after a merge", 200).await;

        let map = client.map().await.expect("a map");
        assert!(map.shards.iter().all(|shard| shard.replica_on(NodeId(3)).is_none()));
        let known = load.finish().await;
        check(&client, &known).await;
    });
}
