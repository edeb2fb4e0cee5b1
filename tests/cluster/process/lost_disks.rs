//! Nodes whose disks were wiped or rolled back.
use isx::protocol::id::NodeId;
use isx_durable::first_start::{HOLDS_FOR, MARK, write_mark, write_mark_of};
use std::time::{Duration, Instant};
use tokio::time::sleep;

use crate::support::{Cluster, PATIENCE, caught_up, test};

fn copy_dir(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("it is there") {
        let entry = entry.expect("readable");
        std::fs::copy(entry.path(), to.join(entry.file_name())).expect("copied");
    }
}

/// A node whose disk was wiped, and one whose disk was put back to an older image, are turned away by their peers, say why
/// and end with 78; the others serve all the while.
#[test]
fn a_node_that_has_forgotten_is_turned_away() {
    test(async {
        let mut cluster = Cluster::start();
        let client = cluster.client().await;
        for n in 0..20 {
            client
                .put("campaign", &format!("c-{n}"), &br#"{"n":1}"#[..])
                .await
                .expect("put");
        }

        // An image of a disk, and what it was acknowledged to hold since.
        cluster.kill(1);
        let image = cluster.home.path("image");
        copy_dir(&cluster.data(1), &image);
        cluster.run(1);
        caught_up(&client, NodeId(2)).await;
        for n in 20..60 {
            client
                .put("campaign", &format!("c-{n}"), &br#"{"n":1}"#[..])
                .await
                .expect("put");
        }
        cluster.kill(1);
        let good = cluster.home.path("good");
        copy_dir(&cluster.data(1), &good);
        std::fs::remove_dir_all(cluster.data(1)).expect("removed");
        copy_dir(&image, &cluster.data(1));
        cluster.run(1);
        assert_eq!(cluster.ended(1).await, Some(78), "{}", cluster.logs());
        assert!(cluster.logs().contains("older image"), "{}", cluster.logs());
        client.put("campaign", "c-60", &br#"{"n":1}"#[..]).await.expect("put");

        // Wiped: it does not start by itself.
        std::fs::remove_dir_all(cluster.data(1)).expect("removed");
        cluster.run(1);
        assert_eq!(cluster.ended(1).await, Some(78), "{}", cluster.logs());
        assert!(cluster.logs().contains("no first-start marker"), "{}", cluster.logs());
        // Wiped, and all its files put there again as they were made: its peers know better.
        let id = cluster.context.cluster.expect("known");
        write_mark(&cluster.data(1), id, NodeId(2)).expect("a mark");
        cluster.run(1);
        assert_eq!(cluster.ended(1).await, Some(78), "{}", cluster.logs());
        assert!(cluster.logs().contains("another store"), "{}", cluster.logs());
        client.put("campaign", "c-61", &br#"{"n":1}"#[..]).await.expect("put");

        // Its own disk again: it is the one that is known.
        std::fs::remove_dir_all(cluster.data(1)).expect("removed");
        copy_dir(&good, &cluster.data(1));
        cluster.run(1);
        caught_up(&client, NodeId(2)).await;
        client.put("campaign", "c-62", &br#"{"n":1}"#[..]).await.expect("put");
    });
}

/// Nodes that lost their disks found nothing anew, however early and however many they were.
#[test]
#[ignore = "slow"]
fn a_first_start_happens_once() {
    test(async {
        let mut cluster = Cluster::prepare();
        (0..3).for_each(|n| cluster.run(n));
        // Killed and wiped as soon as there is a store: no node may know of it yet.
        let deadline = Instant::now() + PATIENCE;
        while !cluster.data(2).join("state.redb").exists() || cluster.data(2).join(MARK).exists() {
            assert!(Instant::now() < deadline, "n3 makes no store\n{}", cluster.logs());
            sleep(Duration::from_millis(1)).await;
        }
        cluster.kill(2);
        std::fs::remove_dir_all(cluster.data(2)).expect("removed");
        cluster.run(2);
        assert_eq!(cluster.ended(2).await, Some(78), "{}", cluster.logs());
        assert!(cluster.logs().contains("no first-start marker"), "{}", cluster.logs());

        // The two that are left serve. Then one of them is down, and the other is wiped like n3.
        let client = cluster.client().await;
        client.put("campaign", "c-1", &br#"{"n":1}"#[..]).await.expect("put");
        cluster.kill(0);
        cluster.kill(1);
        let kept = cluster.home.path("kept");
        copy_dir(&cluster.data(1), &kept);
        std::fs::remove_dir_all(cluster.data(1)).expect("removed");
        for n in [1, 2] {
            cluster.run(n);
            assert_eq!(cluster.ended(n).await, Some(78), "{}", cluster.logs());
            assert!(!cluster.data(n).join("state.redb").exists(), "n{} made new data", n + 1);
        }
        // Nor do both found an empty cluster from copies of the files that they were first made from.
        let id = cluster.context.cluster.expect("known");
        for n in [1, 2] {
            let made = std::time::SystemTime::now() - 2 * HOLDS_FOR;
            write_mark_of(&cluster.data(n), id, NodeId(n as u64 + 1), made).expect("a mark");
            cluster.run(n);
            assert_eq!(cluster.ended(n).await, Some(78), "{}", cluster.logs());
            assert!(cluster.logs().contains("more than 7 days old"), "{}", cluster.logs());
            std::fs::remove_dir_all(cluster.data(n)).expect("removed");
        }

        // What was acknowledged is there when the disks are.
        copy_dir(&kept, &cluster.data(1));
        cluster.run(0);
        cluster.run(1);
        let client = cluster.client().await;
        let found = client.get("campaign", "c-1").await.expect("read");
        assert!(found.is_some(), "lost");
    });
}
