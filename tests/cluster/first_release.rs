//! Flags, JSON members and functions that exist only for the programs of release be0e491.
use isx::client::ClientError;
use isx::protocol::error::Code;
use isx::protocol::id::RequestId;
use isx::protocol::key::Position;
use serde_json::Value;

use crate::support::{Cluster, Sandbox, test};

fn json(home: &Sandbox, command: &str) -> Value {
    home.sh(&format!("isxctl {command} -o json")).parse().expect("JSON")
}

fn one_node() -> Cluster {
    let mut cluster = Cluster::prepare_at("127.0.0.1", 1);
    cluster.serve();
    cluster
}

#[test]
fn simulate_takes_and_prints_both_spellings() {
    let home = Sandbox::empty();
    let old = json(&home, "simulate --shards 20 --lose n1 --shard-mib 32 --disk-gib 4");
    let new = json(
        &home,
        "simulate --shards 20 --lose n1 --shard-size 32MiB --disk-size 4GiB",
    );
    for (part, snake, camel) in [
        ("after", "disk_permille", "diskPermille"),
        ("toleranceAfter", "without_quorum", "withoutQuorum"),
    ] {
        assert!(!old[part][snake].is_null(), "{old}");
        assert_eq!(old[part][snake], new[part][camel]);
    }
    assert_eq!(home.run("isxctl simulate --shard-mib 1 --shard-size 2MiB").code, 2);
}

#[test]
fn scripts_find_their_flags_and_members() {
    let cluster = one_node();
    let home = &cluster.home;
    let ends = &json(home, "node show n1")["certificateEndsMs"];
    assert!(ends.is_u64());
    assert_eq!(&json(home, "node list")["items"][0]["certificateEndsMs"], ends);
    assert_eq!(
        home.sh("isxctl node list -o plain --columns certificateEndsMs"),
        format!("{ends}\n")
    );
    assert!(json(home, "shard split s-2 --at d --plan-out plan")["madeMs"].is_u64());
    assert_eq!(json(home, "node add --approve")["needsApproval"], true);

    for (name, argument, warns) in [("n2", "$(cat line)", true), ("n3", "- < line", false)] {
        home.sh("isxctl token create --no-approval > line");
        let joined = home.run(&format!(
            "isxd join {argument} --name {name} --listen {} --dir {name}",
            home.address()
        ));
        assert_eq!(
            (joined.code, joined.err.contains("process list")),
            (0, warns),
            "{}",
            joined.err
        );
    }
    let checked = home.sh("ISX_LOG_LEVEL='isx[node{name=n1}]=debug' isxd check-config --config c/n1/isxd.toml 2>&1");
    assert!(checked.starts_with("warning: log.level"), "{checked}");
}

#[test]
#[allow(deprecated)]
fn the_client_splits_a_shard_once() {
    let cluster = one_node();
    test(async {
        let client = cluster.client().await;
        let at = Position::new("campaign", "d");
        let shards = client.map().await.expect("a map").shards;
        let whole = shards.iter().find(|shard| shard.range.contains(&at)).expect("a shard");
        let halves = client.split(whole, at.clone(), RequestId(1)).await.expect("a split");
        assert_eq!(
            whole.range.split(&at),
            Some((halves.0.range.clone(), halves.1.range.clone()))
        );
        assert_eq!(
            client.split(whole, at, RequestId(1)).await.expect("the same split"),
            halves
        );
        let stale = client.split(whole, Position::new("campaign", "c"), RequestId(2)).await;
        assert!(
            matches!(&stale, Err(ClientError::Refused(error)) if error.code == Code::StaleEpoch),
            "{stale:?}"
        );
    });
}
