//! What summaries say when some nodes do not answer: whatever was a number is that number, a part of it that is called so, or nothing.
use serde_json::{Value, json};

use super::health::findings::{self, Severity, findings};
use super::{node, service, shard, status};
use crate::link::{Cluster, Services, sample};
use crate::render::shell::Typed;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::shard_map::Membership;

/// Everything that is put together from nodes' answers. A new summary belongs here.
fn summaries(cluster: &Cluster) -> Value {
    json!({
        "status": status::of(cluster).0,
        "nodes": node::view::of(cluster).0,
        "shards": shard::view::of(cluster).0,
        "services": service::view::of(cluster).0,
    })
}

/// Numbers that may rightly become zero: how many nodes may still be lost.
const MAY_FALL: [&str; 2] = ["/status/tolerance/nodes", "/status/tolerance/zones"];

/// Places with a number above zero in `whole` that are zero in `part`.
fn zeros(whole: &Value, part: &Value, at: &str, found: &mut Vec<String>) {
    match (whole, part) {
        (Value::Object(fields), _) => {
            for (name, whole) in fields {
                zeros(whole, &part[name], &format!("{at}/{name}"), found);
            }
        }
        (Value::Array(items), _) => {
            for (n, whole) in items.iter().enumerate() {
                zeros(whole, &part[n], &format!("{at}/{n}"), found);
            }
        }
        (Value::Number(before), Value::Number(now))
            if before.as_u64() > Some(0) && now.as_u64() == Some(0) && !MAY_FALL.contains(&at) =>
        {
            found.push(at.to_owned());
        }
        _ => {}
    }
}

/// The screens of an outage, as an operator sees them. `ISX_UPDATE=1 cargo test -p isx-ctl --lib outage` writes them anew.
#[test]
fn the_screens_of_an_outage() {
    let situations = [
        ("All nodes answer", sample::cluster()),
        (
            "n2 is gone, and what it led elects a leader",
            sample::cluster().without(&[NodeId(2)]).leaderless(300),
        ),
        (
            "Two of three are gone",
            sample::cluster().without(&[NodeId(1), NodeId(2)]).leaderless(12_000),
        ),
    ];
    let mut found = String::new();
    for (title, cluster) in situations {
        let health = findings::listing()
            .with(findings(&Typed::default(), &cluster, Some(&[])))
            .text();
        found += &format!("# {title}\n");
        for (command, text) in [
            ("status", status::of(&cluster).1),
            ("health", health),
            ("node list", node::view::of(&cluster).1),
            ("shard list", shard::view::of(&cluster).1),
            ("service list", service::view::of(&cluster).1),
        ] {
            found += &format!("$ isxctl {command}\n{text}\n");
        }
    }
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("command/outage.txt");
    let is_set = |name, wanted: &str| std::env::var(name).is_ok_and(|value| value == wanted);
    if is_set("ISX_UPDATE", "1") || is_set("ISX_GOLDEN", "write") {
        std::fs::write(&file, &found).expect("writable");
    }
    let wanted = std::fs::read_to_string(&file).unwrap_or_default();
    assert!(wanted == found, "{} is not what is shown:\n{found}", file.display());
}

#[test]
fn what_nobody_told_is_not_zero() {
    let whole = summaries(&sample::cluster());
    let numbers = whole.to_string().matches(|c: char| c.is_ascii_digit()).count();
    assert!(numbers > 200, "{whole}");
    for silent in 1..7u64 {
        let silent: Vec<NodeId> = (1..=3).filter(|n| silent & (1 << (n - 1)) != 0).map(NodeId).collect();
        for leaderless_ms in [None, Some(100), Some(60_000)] {
            let mut cluster = sample::cluster().without(&silent);
            if let Some(ms) = leaderless_ms {
                cluster = cluster.leaderless(ms);
            }
            let (part, mut found) = (summaries(&cluster), Vec::new());
            zeros(&whole, &part, "", &mut found);
            assert!(
                found.is_empty(),
                "without {silent:?}, {leaderless_ms:?}: zero at {found:?}"
            );
            assert_ne!(part["status"]["health"], "OK");
            let text = status::of(&cluster).1;
            assert!(!text.contains(" 0 entities") && !text.contains(" 0 req/s"), "{text}");
        }
    }
}

#[test]
fn without_a_majority_nothing_is_claimed_of_what_shards_hold() {
    let cluster = sample::cluster().without(&[NodeId(2), NodeId(3)]).leaderless(12_000);
    let (value, text) = status::of(&cluster);
    assert_eq!(value["data"]["entities"], Value::Null, "{text}");
    assert_eq!(value["directoryLeader"], Value::Null, "what n1 remembers is no leader");
    for node in node::view::of(&cluster).0 {
        assert_eq!(
            node["leaders"],
            Value::Null,
            "nor is what it remembers of others: {node}"
        );
    }
    assert!(text.contains("data      unknown"), "{text}");
    assert!(text.contains("files of 1 of 3 nodes"), "{text}");
}

/// A node that slept when the others died knows of some of its shards only that they have no leader. That is no news beside the fact that
/// none of them has a majority.
#[test]
fn what_one_node_misses_is_told_only_if_others_have_it() {
    let codes = |cluster: &Cluster| -> Vec<&str> {
        let found = findings(&Typed::default(), cluster, Some(&[]));
        found.into_iter().map(|finding| finding.code).collect()
    };
    let lost = |mut cluster: Cluster| {
        let status = cluster.answered.get_mut(&NodeId(3)).expect("it answers");
        (status.replicas[0].leader, status.replicas[0].leaderless_ms) = (None, Some(60_000));
        status.findings = vec!["1 of this node's shards have no leader".to_owned()];
        cluster
    };
    assert!(codes(&lost(sample::cluster())).contains(&"NODE_LEADERLESS"));
    let alone = codes(&lost(sample::cluster().without(&[NodeId(1), NodeId(2)])));
    assert!(
        alone.contains(&"SHARD_NO_QUORUM") && !alone.contains(&"NODE_LEADERLESS"),
        "{alone:?}"
    );
}

/// A command that is recommended works on the cluster as it is: copies need nodes.
#[test]
fn more_copies_are_recommended_where_there_are_nodes_for_them() {
    for members in 1..=3 {
        let mut cluster = sample::cluster();
        cluster.nodes.truncate(members);
        cluster.answered.retain(|node, _| node.0 <= members as u64);
        for shard in cluster.shards.values_mut() {
            shard.replicas.truncate(1);
        }
        let found = findings(&Typed::default(), &cluster, Some(&[]));
        let alone: Vec<&str> = found
            .iter()
            .filter(|finding| finding.code == "SHARD_ONE_COPY")
            .map(|finding| &*finding.next)
            .collect();
        let sets = alone.iter().filter(|next| next.contains("set-replicas")).count();
        assert_eq!(sets, if members < 3 { 0 } else { 2 }, "{members} nodes: {alone:?}");
        assert_eq!(alone.len(), 3);
    }
}

#[test]
fn the_advice_for_one_replica_names_the_setting_that_asks_for_it() {
    let mut cluster = sample::cluster();
    let shard = cluster.shards.values_mut().next_back().unwrap();
    shard.replicas.truncate(1);
    let id = shard.id;
    let advice = |cluster: &_| {
        let mut found = findings(&Typed::default(), cluster, Some(&[])).into_iter();
        found.find(|finding| finding.code == "SHARD_ONE_COPY").unwrap().next
    };
    let rule = isx_protocol::operator::PlacementRule {
        name: "thin".to_owned(),
        replicas: Some(1),
        ..Default::default()
    };
    cluster.policy.rules.insert(rule.name.clone(), rule);
    assert_eq!(advice(&cluster), "isxctl rule set thin --copies 3");
    cluster.policy.marks.entry(id).or_default().replicas = Some(1);
    assert_eq!(
        advice(&cluster),
        crate::render::shell::command!("isxctl shard set-replicas {} auto", id)
    );
}

#[test]
fn counts_do_not_fall_while_a_leader_is_elected() {
    let entities = |cluster: &Cluster| status::of(cluster).0["data"]["entities"].as_u64();
    let cluster = sample::cluster();
    let before = entities(&cluster);
    let electing = cluster.without(&[NodeId(2)]).leaderless(100);
    assert!(before.is_some() && entities(&electing) == before);
    assert!(status::of(&electing).1.contains("data      about "));
}

#[test]
fn an_election_is_critical_when_it_does_not_end() {
    let worst = |leaderless_ms| {
        let cluster = sample::cluster().without(&[NodeId(2)]).leaderless(leaderless_ms);
        findings(&Typed::default(), &cluster, Some(&[]))
            .into_iter()
            .map(|finding| finding.severity)
            .max()
    };
    assert_eq!(worst(300), Some(Severity::Warn));
    assert_eq!(worst(60_000), Some(Severity::Critical));
}

#[test]
fn a_service_that_is_dropped_is_no_trouble() {
    let mut cluster = sample::cluster();
    let mut services = cluster.services.to_vec();
    services[1].dropping = Some(7);
    cluster.services = Services::sample(services);
    for status in cluster.answered.values_mut() {
        status.counters.clear();
        status.replicas.retain(|copy| copy.shard.range.service() != "profile");
    }
    assert_eq!(findings(&Typed::default(), &cluster, Some(&[])), []);
    // The same a moment later, when the map no longer has the service and this program still has its shards.
    cluster.services = Services::sample(cluster.services[..1].to_vec());
    let worst = findings(&Typed::default(), &cluster, Some(&[]))
        .into_iter()
        .map(|finding| finding.severity)
        .max();
    assert_eq!(worst, Some(Severity::Warn));
}

/// It has no certificate yet, and nothing to answer with. Nor need one run that was let in a moment ago.
#[test]
fn a_host_that_joins_is_no_trouble() {
    let cluster = |membership| {
        let mut cluster = sample::cluster();
        let mut host = cluster.nodes[2].clone();
        (host.id, host.name, host.membership) = (NodeId(4), "n4".to_owned(), membership);
        cluster.nodes.push(host);
        cluster.answered.values_mut().for_each(|status| status.counters.clear());
        cluster
    };
    let joining = cluster(Membership::Joining).without(&[NodeId(4)]);
    for cluster in [cluster(Membership::Pending), joining] {
        assert_eq!(findings(&Typed::default(), &cluster, Some(&[])), []);
        let text = status::of(&cluster).1;
        assert!(text.contains("up 3, down 0; n4 "), "{text}");
        let hosts = node::view::of(&cluster).0;
        assert_eq!(hosts[3]["health"], "-", "{hosts:?}");
    }
    let text = status::of(&cluster(Membership::Pending)).1;
    assert!(text.contains("3 of 3 nodes answered"), "{text}");
}

/// Nodes that were started in the midst of an outage can't say when it began.
#[test]
fn an_outage_is_at_least_as_old_as_the_nodes_that_tell_of_it() {
    let mut cluster = sample::cluster().without(&[NodeId(1), NodeId(2)]).leaderless(12_000);
    let text = status::of(&cluster).1;
    assert!(text.contains("no leader for 12s, since "), "{text}");
    cluster
        .answered
        .values_mut()
        .for_each(|status| status.uptime_ms = 12_300);
    let text = status::of(&cluster).1;
    assert!(text.contains("no leader for at least 12s: 1 of 3"), "{text}");
}

#[test]
fn an_index_is_no_service() {
    let mut cluster = sample::cluster();
    let campaign = cluster.shards[&ShardId(2)].clone();
    let mut index = campaign.clone();
    index.id = ShardId(9);
    index.range = KeyRange {
        start: Position::new("campaign.by-channel", ""),
        end: Position::end_of("campaign.by-channel"),
    };
    cluster.shards.insert(index.id, index);
    let text = status::of(&cluster).1;
    assert!(text.contains("shards    5 in 2 services"), "{text}");
}

#[test]
fn clocks_that_disagree_are_found() {
    let mut cluster = sample::cluster();
    cluster.answered.values_mut().for_each(|status| status.counters.clear());
    assert_eq!(findings(&Typed::default(), &cluster, Some(&[])), []);
    cluster.answered.get_mut(&NodeId(2)).expect("it answers").wall_ms += 12_000;
    let found = findings(&Typed::default(), &cluster, Some(&[]));
    assert_eq!(found[0].code, "CLOCKS_DIFFER");
    assert!(found[0].what.contains("n2 is 12s ahead"), "{}", found[0].what);
}

/// What nodes say of themselves, one text for each way in which it is told.
const OWN_FINDINGS: [&str; 12] = [
    "disk nearly full: 1 MiB left",
    "disk slow: 900 ms",
    "disk short: 900 MiB left",
    "REPLICAS_DIFFER s-1: no majority",
    "ENTRY_BLOCKED s-1: entry 7",
    "REPLICA_DAMAGED s-1: a row",
    "REPLICA_QUARANTINED s-1: a row",
    "SHARD_STANDS_STILL s-1 for a merge",
    "SHARD_STANDS_STILL s-1 for a drop",
    "CERTIFICATE_ENDS n1: in 3 days",
    "3 shards have no leader",
    "something new",
];

/// A program can run what a finding has in `next`; what else is to be done is in `advice`.
#[test]
fn what_a_finding_names_next_can_be_run() {
    let mut own = sample::cluster();
    let texts = OWN_FINDINGS.map(str::to_owned).to_vec();
    own.answered
        .values_mut()
        .for_each(|status| status.findings = texts.clone());
    own.answered.get_mut(&NodeId(2)).expect("it answers").wall_ms += 12_000;
    own.answered.get_mut(&NodeId(2)).expect("it answers").version = "0.0.1".to_owned();
    let silent =
        [&[NodeId(2)][..], &[NodeId(2), NodeId(3)]].map(|silent| sample::cluster().without(silent).leaderless(60_000));
    let mut codes = std::collections::BTreeSet::new();
    for cluster in silent.iter().chain([&own]) {
        for work in [None, Some(&[][..])] {
            let found = findings(&Typed::default(), cluster, work);
            for item in findings::listing().with(&found).items() {
                let next = item["next"].as_str();
                assert_ne!(next.is_some(), item["advice"].is_string(), "{item}");
                let is_command = next.is_none_or(|next| crate::command::Cli::read(next.split(' ')).is_ok());
                assert!(is_command, "{item}");
                codes.insert(item["code"].to_string());
            }
        }
    }
    assert!(codes.len() > 14, "{codes:?}");
}

#[test]
fn totals_are_marked_as_estimates_until_the_recount_ends() {
    for is_estimate in [true, false] {
        let mut cluster = sample::cluster();
        for replica in cluster.answered.values_mut().flat_map(|status| &mut status.replicas) {
            replica.is_estimate = is_estimate && replica.shard.id == ShardId(1);
        }
        let (shards, services, status) = (
            shard::view::of(&cluster),
            service::view::of(&cluster),
            status::of(&cluster),
        );
        for (item, text) in [
            (&shards.0[1], &shards.1),
            (&services.0[0], &services.1),
            (&status.0["data"], &status.1),
        ] {
            assert_eq!(item["estimated"], is_estimate, "{item}");
            assert_eq!(text.contains('~'), is_estimate, "{text}");
        }
        assert_eq!(status.0["data"]["complete"], true);
    }
}

#[test]
fn keys_without_a_shard_are_critical() {
    let gaps = |cluster: &_| {
        let found = findings(&Typed::default(), cluster, Some(&[]));
        found
            .iter()
            .filter(|finding| finding.code == "KEYS_WITHOUT_SHARD")
            .count()
    };
    assert_eq!(gaps(&sample::cluster()), 0);
    for id in sample::cluster().shards.clone().into_keys().filter(|id| id.0 > 0) {
        let mut cluster = sample::cluster();
        cluster.shards.remove(&id);
        assert_eq!(gaps(&cluster), 1, "without {id}");
    }
}

#[test]
fn a_replica_that_its_leader_cannot_reach_is_missing() {
    // n2 leads s-1, and still reaches both followers.
    let cluster = sample::cluster().cut(1, 3, 8_000);
    let states = Vec::from_iter(cluster.in_order().iter().map(|health| health.state()));
    assert_eq!(
        states,
        ["under-replicated", "ok", "under-replicated", "under-replicated"]
    );
    let found = findings(&Typed::default(), &cluster, Some(&[]));
    let found = found.iter().find(|finding| finding.code == "SHARD_UNDER_REPLICATED");
    assert_eq!(
        found.unwrap().what,
        "s-0, s-2, s-3: a replica is unreachable from its leader"
    );
}

#[test]
fn a_lost_quorum_is_as_old_as_the_failure_that_ended_it() {
    let age = |cluster: &Cluster, code: &str| {
        let found = findings(&Typed::default(), cluster, Some(&[]));
        found.iter().find(|finding| finding.code == code).expect(code).since_ms
    };
    let one_after_another = sample::cluster().cut(3, 1, 64_000).cut(3, 2, 2_000);
    let dead = one_after_another.without(&[NodeId(1), NodeId(2)]);
    assert_eq!(age(&dead, "SHARD_NO_QUORUM"), Some(2_000));

    let isolated = sample::cluster().cut(3, 1, 64_000).cut(3, 2, 64_000);
    assert_eq!(age(&isolated, "SHARD_UNDER_REPLICATED"), Some(64_000));
    let then_dead = isolated.cut(1, 2, 2_000).without(&[NodeId(2)]).leaderless(1_000);
    assert_eq!(age(&then_dead, "SHARD_NO_QUORUM"), Some(2_000));
}

#[test]
fn broken_links_are_blamed_on_the_isolated_node() {
    for (isolated, [one, other]) in [(1, [2, 3]), (2, [1, 3]), (3, [1, 2])] {
        let cluster = sample::cluster().cut(isolated, one, 8_000).cut(isolated, other, 9_000);
        let found = findings(&Typed::default(), &cluster, Some(&[]));
        let [found] = Vec::from_iter(found.iter().filter(|finding| finding.code == "LINK_DOWN"))[..] else {
            panic!("{found:?}");
        };
        assert!(
            found
                .what
                .starts_with(&format!("n{isolated} has no connection to n{one}")),
            "{found:?}"
        );
        assert!(found.next.contains(&format!("between n{isolated} and")), "{found:?}");
    }
}

#[test]
fn a_silent_link_counts_as_broken_while_its_connection_lasts() {
    let mut cluster = sample::cluster().cut(1, 2, 8_000);
    let peers = cluster.answered.values_mut().flat_map(|status| &mut status.peers);
    peers.for_each(|peer| peer.connected = true);
    assert!(cluster.in_order().iter().all(|shard| shard.tolerance() == 0));
}

#[test]
fn a_stalled_disk_lowers_the_tolerance() {
    let mut cluster = sample::cluster();
    cluster.answered.get_mut(&NodeId(3)).unwrap().log_sync_us = 10_000_000;
    assert!(cluster.in_order().iter().all(|shard| shard.tolerance() == 0));
}

#[test]
fn a_killed_node_has_no_time_of_exit() {
    use isx_protocol::observation::{HOST_LOST, KILLED};
    for (why, is_known) in [(KILLED, false), (HOST_LOST, false), ("writing the log failed", true)] {
        let line = node::view::exit_line(1_000, why);
        assert_eq!(line.starts_with("exit  before "), !is_known, "{line}");
    }
}

#[test]
fn one_late_message_is_singular() {
    let mut cluster = sample::cluster();
    cluster.answered.values_mut().for_each(|status| status.counters.clear());
    let counters = [
        ("messages_outstanding".to_owned(), 1),
        ("messages_oldest_ms".to_owned(), 40_000),
    ];
    cluster.answered.get_mut(&NodeId(1)).unwrap().counters = counters.into();
    let found = findings(&Typed::default(), &cluster, Some(&[]));
    assert_eq!(found[0].what, "1 message is outstanding, for 40s");
}
