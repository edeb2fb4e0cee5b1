//! Nodes are killed or stopped under load.
use isx::protocol::id::NodeId;
use rustix::process::{Pid, Signal, kill_process};
use std::time::{Duration, Instant};

use super::load::{KEYS_EACH, Load, WRITERS, check};
use crate::support::{Cluster, caught_up, test};

#[test]
fn any_node_may_be_killed_under_load_and_then_all_of_them() {
    kill_each_node(Duration::MAX);
}

/// Every write must take less than `limit` while a node is down.
fn kill_each_node(limit: Duration) {
    test(async {
        let mut cluster = Cluster::start();
        let client = cluster.client().await;
        let load = Load::start(&client, true);
        let mut quiet = load.progress("first writes", 200).await;
        for n in 0..3 {
            cluster.kill(n);
            // Enough that each writer comes by the shards that the dead node led.
            let slowest = load.progress("writes without one node", 2 * WRITERS * KEYS_EACH).await;
            eprintln!(
                "n{} killed: the slowest write took {slowest:?}, before it {quiet:?}",
                n + 1
            );
            assert!(slowest < limit, "{slowest:?}, before it {quiet:?}");
            cluster.run(n);
            caught_up(&client, NodeId(n as u64 + 1)).await;
            quiet = load.progress("writes with all nodes", 100).await;
        }
        let known = load.finish().await;
        assert_eq!(known.len() as u64, WRITERS * KEYS_EACH);
        check(&client, &known).await;

        (0..3).for_each(|n| cluster.kill(n));
        let began = Instant::now();
        (0..3).for_each(|n| cluster.run(n));
        check(&client, &known).await;
        eprintln!(
            "all killed: everything read back {:?} after the restart",
            began.elapsed()
        );
        client.close().await;
        // A client that knows nothing of before sees the same.
        check(&cluster.client().await, &known).await;
    });
}

#[test]
#[ignore = "slow"]
fn any_node_may_be_stopped_under_load() {
    stop_each_node(Duration::MAX);
}

fn stop_each_node(limit: Duration) {
    test(async {
        let cluster = Cluster::start();
        let client = cluster.client().await;
        let load = Load::start(&client, true);
        let mut quiet = load.progress("first writes", 200).await;
        for node in cluster.nodes.iter().flatten() {
            let pid = Pid::from_child(node);
            // Alive for its kernel, silent for every other node: no connection breaks.
            kill_process(pid, Signal::STOP).expect("stopped");
            let slowest = load.progress("writes without one node", 2 * WRITERS * KEYS_EACH).await;
            eprintln!("{pid:?} frozen: the slowest write took {slowest:?}, before it {quiet:?}");
            assert!(slowest < limit, "{slowest:?}, before it {quiet:?}");
            kill_process(pid, Signal::CONT).expect("continued");
            quiet = load.progress("writes with all nodes", 100).await;
        }
        check(&client, &load.finish().await).await;
    });
}

mod sweep {
    use super::*;

    /// What a write may take while a node dies. Half a second is usual; three would mean that a client waited for a dead
    /// connection's idle timeout.
    const RESUMED_WITHIN: Duration = Duration::from_millis(2500);

    #[test]
    #[ignore = "sweep"]
    fn a_service_is_created_although_the_directorys_leader_freezes() {
        crate::support::Sandbox::with_nodes(3, "").sh(r#"settle
            for node in n1 n2 n3; do isxctl dev chaos slow-disk $node --delay 700ms; done
            for name in a b c; do
                pid=$(isxctl dev status | awk -v node="$(leader s-0)" '$1 == node { print $3 }')
                isxctl service create $name --timeout 60s &
                # The fault aims at the time in which the disks sync the entry. The command must succeed wherever it strikes.
                sleep 0.4; kill -STOP $pid; wait $!; kill -CONT $pid; await serving
            done
            fails 4 'exists already' isxctl service create a --timeout 60s"#);
    }

    #[test]
    #[ignore = "sweep"]
    fn a_killed_node_holds_nobody_up_for_long() {
        kill_each_node(RESUMED_WITHIN);
    }

    #[test]
    #[ignore = "sweep"]
    fn a_frozen_node_holds_nobody_up_for_long() {
        stop_each_node(RESUMED_WITHIN);
    }
}
