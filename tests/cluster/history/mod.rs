//! Retained history, undo and streams of versions on real clusters. The scripts are in this folder.
use std::collections::BTreeMap;

use bytes::Bytes;
use isx::client::{Client, Scope, VersionEvent};
use isx::protocol::history::At;

use crate::support::{Cluster, Sandbox, until};

fn run(home: &Sandbox, script: &str) -> String {
    home.sh(&format!(
        r#". "$REPO/tests/cluster/hosts/prelude.sh"; for file in "$REPO"/tests/cluster/history/*.sh; do . "$file"; done; {script}"#
    ))
}

#[test]
#[ignore = "slow"]
fn versions_are_read_reverted_undone_and_erased() {
    let home = Sandbox::with_nodes(1, "");
    let undos = [
        "undo_a_family",
        "undo_actions",
        "undo_past_deletes",
        "undo_around_timers_and_erasures",
        "incomplete_repairs",
    ];
    for step in ["family", "earlier_versions", "scopes"].into_iter().chain(undos) {
        run(&home, step);
    }
}

#[test]
#[ignore = "slow"]
fn a_small_import_is_undone_while_others_write() {
    run(&Sandbox::with_nodes(1, ""), "undo_an_import 100");
}

#[test]
#[ignore = "slow"]
fn repairs_and_reused_names_repeat_nothing() {
    let home = Sandbox::with_nodes(1, "");
    for step in [
        "bank",
        "fees",
        "money",
        "amounts",
        "printed_times",
        "successors",
        "skipped_messages",
        "timers_and_retries",
    ] {
        run(&home, step);
    }
}

#[test]
#[ignore = "slow"]
fn bulk_changes_run_as_jobs() {
    run(&Sandbox::with_nodes(1, ""), "bulk_changes");
}

/// Writes `count` versions. One in five belongs to the key `hot`, and each document names its version.
async fn write_versions(client: &Client, versions: &mut BTreeMap<String, u64>, count: usize) {
    let mut rounds = BTreeMap::<String, u64>::new();
    for n in 0..count {
        let key = if n % 5 == 0 {
            "hot".to_owned()
        } else {
            format!("k{:04}", n % 5_000)
        };
        *rounds.entry(key).or_default() += 1;
    }
    let mut writers = tokio::task::JoinSet::new();
    for (key, count) in rounds {
        let last = versions.entry(key.clone()).or_default();
        let (client, first) = (client.clone(), std::mem::replace(last, *last + count) + 1);
        if writers.len() >= 200 {
            writers.join_next().await.unwrap().unwrap();
        }
        writers.spawn(async move {
            for version in first..first + count {
                let written = client.put("campaign", &key, document(&key, version)).await.unwrap();
                assert_eq!(written.version, version);
            }
        });
    }
    writers.join_all().await;
}

fn document(key: &str, version: u64) -> Bytes {
    format!(r#"{{"name":"{key}","version":{version}}}"#).into()
}

/// Reads until `seen` has reached `versions`, and returns the token.
async fn read_versions(
    client: &Client,
    token: &str,
    seen: &mut BTreeMap<String, u64>,
    versions: &BTreeMap<String, u64>,
) -> String {
    let mut watch = client.resume_watch(token).unwrap().versions();
    let mut missing = versions.values().sum::<u64>() - seen.values().sum::<u64>();
    while missing > 0 {
        let next = tokio::time::timeout(std::time::Duration::from_secs(120), watch.next_version());
        let VersionEvent::Changed { change: item, .. } = next.await.expect("a version").unwrap() else {
            continue;
        };
        let (key, version) = (&item.change.key, item.change.version);
        let (known, previous) = (seen.entry(key.clone()).or_default(), item.previous.as_ref().unwrap());
        assert_eq!(
            (version, previous.version, item.after_gap),
            (*known + 1, *known, false),
            "{key}"
        );
        assert_eq!(previous.document, (*known > 0).then(|| document(key, *known)));
        assert_eq!(item.change.document, Some(document(key, version)));
        (*known, missing) = (version, missing - 1);
    }
    watch.token()
}

async fn a_stopped_reader_gets_every_version(count: usize) {
    let mut cluster = Cluster::start();
    let shards = "$(isxctl shard list --service campaign -o name | head -$n | tail -$m)";
    run(&cluster.home, "settle; isxctl service set campaign --keep-history 1d");
    let (client, mut versions, mut seen) = (cluster.client().await, BTreeMap::new(), BTreeMap::new());
    let token = client.watch("campaign", &Scope::All).from_start().token();
    write_versions(&client, &mut versions, 100).await;
    let token = read_versions(&client, &token, &mut seen, &versions).await;
    let split = |key: &str| {
        format!("await idle; isxctl shard split $(isxctl shard find campaign {key} -o name) --at {key} --yes")
    };
    let merge = |n: u32| format!("await idle; n={n} m=2; isxctl shard merge {shards} --yes");
    for change in [split("k0020"), split("k0150"), merge(2), split("hot"), merge(3)] {
        write_versions(&client, &mut versions, count / 5).await;
        run(&cluster.home, &change);
    }
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.run(node));
    let client = cluster.client().await;
    read_versions(&client, &token, &mut seen, &versions).await;
    assert_eq!(seen, versions);
    let first = client.get_at("campaign", "hot", At::Version(1)).await.unwrap();
    assert_eq!(first.document, Some(document("hot", 1)));
    run(
        &cluster.home,
        "await serving; for shard in $(isxctl shard list --service campaign -o name); do isxctl shard verify $shard; done",
    );
}

#[tokio::test]
#[ignore = "slow"]
async fn a_reader_misses_none_of_1_000_versions() {
    a_stopped_reader_gets_every_version(1_000).await;
}

mod sweep {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    #[ignore = "sweep"]
    fn a_parents_actions_spoil_no_restored_child() {
        let home = Sandbox::with_nodes(1, "");
        for step in ["actions_on_attach", "actions_that_copy_times"] {
            run(&home, step);
        }
    }

    #[test]
    #[ignore = "sweep"]
    fn an_increment_of_a_million_entities_survives_kills_and_splits() {
        let home = Sandbox::with_nodes(3, "");
        let parts = |step: &str| [1, 2, 3, 4].map(|part| format!("{step} $count {part}"));
        let single = |step: &str| [format!("{step} $count")];
        let steps = [
            &single("import_counters")[..],
            &single("start_increment"),
            &parts("disturb_increment"),
            &single("finish_increment"),
            &single("start_undo"),
            &parts("follow_undo"),
            &single("finish_undo"),
        ];
        for step in steps.concat() {
            run(&home, &format!("count=1000000; {step}"));
        }
    }

    #[test]
    #[ignore = "sweep"]
    fn a_restored_cluster_reuses_no_number_and_revives_nothing() {
        run(&Sandbox::with_nodes(1, ""), "bank; restored_cluster");
    }

    #[test]
    #[ignore = "sweep"]
    fn an_import_of_100_000_campaigns_is_undone_while_others_write() {
        print!("{}", run(&Sandbox::with_nodes(3, ""), "undo_an_import 100000"));
    }

    #[test]
    #[ignore = "sweep"]
    fn an_action_for_10_100_children_is_undone() {
        run(&Sandbox::with_nodes(1, ""), "family; undo_a_large_family");
    }

    #[tokio::test]
    #[ignore = "sweep"]
    async fn a_reader_misses_none_of_100_000_versions() {
        a_stopped_reader_gets_every_version(100_000).await;
    }

    #[tokio::test]
    #[ignore = "sweep"]
    async fn disk_use_levels_off_at_the_retention() {
        let cluster = Cluster::start();
        run(
            &cluster.home,
            "isxctl service set campaign --keep-history 2s --split-rate 0 --yes",
        );
        let mut rounds = Vec::new();
        for _ in 0..10 {
            let load = "isxctl bench --service campaign --keys 1000 --value-size 2000 --rate 3000 --duration 10s --yes";
            run(&cluster.home, load);
            let blocks = |file| cluster.data(0).join(file).metadata().unwrap().blocks();
            rounds.push((blocks("state.redb") + blocks("log.wal")) >> 11);
        }
        println!("MiB of disk after each round: {rounds:?}");
        let [early, late] = [&rounds[..5], &rounds[5..]].map(|half| *half.iter().max().unwrap());
        assert!(late <= early + early / 5, "{rounds:?}");
        let shown = || run(&cluster.home, "isxctl service show campaign");
        until("an empty history", async || shown().contains("2s: 0 B")).await;
    }
}
