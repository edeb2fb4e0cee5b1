//! Deletes, families and clusters at size. The scripts are in `scenarios.sh`.
use crate::support::Sandbox;

fn run(home: &Sandbox, function: &str) -> String {
    home.sh(&format!(
        r#". "$REPO/tests/cluster/hosts/prelude.sh"; . "$REPO/tests/cluster/growth/scenarios.sh"; {function}"#
    ))
}

mod sweep {
    use std::os::unix::fs::MetadataExt;

    use super::*;
    use crate::support::{Cluster, until};

    #[test]
    #[ignore = "sweep"]
    fn a_prefix_is_deleted_and_a_service_is_dropped_with_its_data() {
        let home = Sandbox::with_nodes(1, "");
        run(&home, "delete_prefix");
        run(&home, "drop_with_data 5000");
        run(&home, "drop_with_undeclared_index");
    }

    #[test]
    #[ignore = "sweep"]
    fn a_shard_with_150_000_entities_is_dropped() {
        run(&Sandbox::with_nodes(1, ""), "drop_with_data 150000");
    }

    #[test]
    #[ignore = "sweep"]
    fn a_parent_of_100_000_is_paused_and_deleted_while_leaders_die() {
        let home = Sandbox::with_nodes(3, "--presplit 1");
        for step in ["make_family", "pause_family", "delete_family"] {
            print!("{}", run(&home, &format!("{step} 100000")));
        }
    }

    #[test]
    #[ignore = "sweep"]
    fn one_refusal_in_a_large_family_is_reported() {
        run(&Sandbox::with_nodes(1, ""), "make_family 12000; refuse_in_family");
    }

    #[test]
    #[ignore = "sweep"]
    fn twelve_nodes_connect_on_demand() {
        let home = Sandbox::with_nodes(12, "--presplit 12");
        for step in ["far_requests", "idle_links_close", "far_requests", "far_failover"] {
            run(&home, step);
        }
    }

    /// Needs the right to mount.
    #[test]
    #[ignore = "sweep"]
    fn deleting_ends_a_full_disk() {
        print!("{}", run(&Sandbox::with_nodes(1, ""), "fill_and_empty"));
    }

    #[tokio::test]
    #[ignore = "sweep"]
    async fn disk_and_memory_level_off_under_churn() {
        const WRITERS: usize = 200;
        let cluster = Cluster::start();
        cluster
            .home
            .sh("isxctl service create q; isxctl service set q --reclaim-after 1s --split-rate 0 --yes");
        let (client, mut rounds) = (cluster.client().await, Vec::new());
        for round in 0..10 {
            for is_put in [true, false] {
                let writers = (0..WRITERS)
                    .map(|first| (first, client.clone()))
                    .map(|(first, client)| async move {
                        for key in (first..100_000).step_by(WRITERS).map(|n| format!("{round}-{n:06}")) {
                            match is_put {
                                true => client
                                    .put("q", &key, format!(r#"{{"text":"{key:300}"}}"#))
                                    .await
                                    .unwrap(),
                                false => client.delete("q", &key).await.unwrap(),
                            };
                        }
                    });
                tokio::task::JoinSet::from_iter(writers).join_all().await;
            }
            // The client's last requests may still be retried.
            let kept = || {
                cluster
                    .home
                    .sh("isxctl shard list --service q -o plain --columns DELETED")
            };
            until("reclaiming", async || {
                kept().trim().parse().is_ok_and(|count: usize| count < 10 * WRITERS)
            })
            .await;
            let blocks = |file| cluster.data(0).join(file).metadata().unwrap().blocks();
            let pages =
                std::fs::read_to_string(format!("/proc/{}/statm", cluster.nodes[0].as_ref().unwrap().id())).unwrap();
            let memory = pages.split(' ').nth(1).unwrap().parse::<u64>().unwrap() >> 8;
            rounds.push([(blocks("state.redb") + blocks("log.wal")) >> 11, memory]);
        }
        println!("MiB of disk and memory after each round: {rounds:?}");
        for figure in 0..2 {
            let [early, late] =
                [&rounds[..5], &rounds[5..]].map(|half| half.iter().map(|round| round[figure]).max().unwrap());
            assert!(late <= early + early / 5, "{rounds:?}");
        }
    }
}
