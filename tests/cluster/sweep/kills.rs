//! Nodes are killed with SIGKILL over and over while they append, checkpoint and merge. Each acknowledged write is checked against the test's
//! own record: it is read back before the key's next write or at the end, and each write must make exactly the next version.
//!
//! With `ISX_KILLS_POWER=1` each node has an ext4 file system of its own, which drops all unsynced writes at each kill.
//! That needs root, loop devices and `xfs_io` (package xfsprogs).

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use isx::client::Client;
use isx::protocol::id::NodeId;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::support::{Cluster, PATIENCE, caught_up, test, variable};

const KILLS: u64 = 12;
const WRITERS: u64 = 16;
const KEYS_PER_WRITER: usize = 100;
/// With the smallest memory setting, about a thousand documents make a checkpoint. Unit: bytes.
const FILL_BYTES_MAX: usize = 16_000;

#[derive(Default)]
struct Progress {
    writes: AtomicU64,
    is_over: AtomicBool,
}

#[test]
#[ignore = "sweep"]
fn no_acknowledged_write_is_lost_or_doubled_by_kills() {
    // Dropped after the cluster, whose processes use them.
    let mut disks = Vec::new();
    let mut cluster = Cluster::prepare();
    for n in 0..3 {
        cluster
            .home
            .configure(&format!("c/n{}", n + 1), "[runtime]\nmemory = \"128MiB\"");
        disks.extend((variable("ISX_KILLS_POWER", 0) == 1).then(|| Disk::holding(&cluster.data(n))));
        cluster.run(n);
    }
    test(async {
        let (client, progress) = (cluster.client().await, Arc::new(Progress::default()));
        let mut writers: JoinSet<()> = (0..WRITERS)
            .map(|number| write(client.clone(), number, progress.clone()))
            .collect();
        let (mut rng, mut kills) = (fastrand::Rng::with_seed(variable("ISX_SEED", 1)), 0);
        while kills < KILLS {
            let (wanted, began) = (progress.writes.load(Relaxed) + rng.u64(1..300), Instant::now());
            while progress.writes.load(Relaxed) < wanted {
                assert!(writers.try_join_next().is_none(), "a writer failed after {kills} kills");
                assert!(began.elapsed() < PATIENCE, "no progress after {kills} kills");
                sleep(Duration::from_millis(2)).await;
            }
            let count = [1, 2, 3, 3, 3][rng.usize(..5)];
            let victims = rng.choose_multiple(0..3, count);
            for &n in &victims {
                let ended = cluster.nodes[n]
                    .as_mut()
                    .and_then(|node| node.try_wait().expect("a child"));
                assert_eq!(ended, None, "n{} has ended by itself after {kills} kills", n + 1);
                cluster.kill(n);
            }
            victims.iter().filter_map(|&n| disks.get(n)).for_each(Disk::lose_power);
            victims.iter().for_each(|&n| cluster.run(n));
            kills += victims.len() as u64;
        }
        progress.is_over.store(true, Relaxed);
        writers.join_all().await;
        for node in 1..=3 {
            caught_up(&client, NodeId(node)).await;
        }
        println!(
            "{kills} kills; {} acknowledged writes, each read back",
            progress.writes.load(Relaxed)
        );
    });
}

/// Writes keys that no other writer has.
async fn write(client: Client, number: u64, progress: Arc<Progress>) {
    let mut rng = fastrand::Rng::with_seed(number);
    let key = |_| format!("{}{:x}", rng.digit(36), rng.u64(..));
    let mut keys: Vec<(String, u64, String)> = (0..KEYS_PER_WRITER)
        .map(key)
        .map(|key| (key, 0, String::new()))
        .collect();
    while !progress.is_over.load(Relaxed) {
        let (key, version, document) = &mut keys[rng.usize(..KEYS_PER_WRITER)];
        check(&client, key, *version, document).await;
        let fill = format!("{:016x}", rng.u64(..)).repeat(rng.usize(1..FILL_BYTES_MAX / 16));
        (*version, *document) = (*version + 1, format!(r#"{{"fill":"{fill}"}}"#));
        let written = client.put("campaign", key, document.clone()).await;
        assert_eq!(
            written.expect("the client retries until it knows").version,
            *version,
            "{key}"
        );
        progress.writes.fetch_add(1, Relaxed);
    }
    for (key, version, document) in &keys {
        check(&client, key, *version, document).await;
    }
}

async fn check(client: &Client, key: &str, version: u64, document: &str) {
    let found = client.get("campaign", key).await.expect("an answer");
    let (found_version, found) = found
        .map(|entity| (entity.version, entity.document))
        .unwrap_or_default();
    assert_eq!(found_version, version, "{key}");
    assert!(found == document, "{key} has another document in version {version}");
}

/// A file system in an image file.
struct Disk {
    home: tempfile::TempDir,
}

impl Disk {
    /// Moves a data directory onto a new file system, and leaves a link in its place.
    fn holding(data: &Path) -> Self {
        let disk = Self {
            home: tempfile::tempdir().expect("a directory"),
        };
        disk.run("truncate -s 4G image && mkfs.ext4 -q image && mkdir disk && mount -o loop image disk");
        disk.run(&format!("mv '{}' disk/data && sync -f disk", data.display()));
        std::os::unix::fs::symlink(disk.place().join("data"), data).expect("a link");
        disk
    }

    /// Shuts the file system down without writing its cache or its journal.
    fn lose_power(&self) {
        self.run("xfs_io -x -c shutdown disk && umount disk && mount -o loop image disk");
    }

    fn place(&self) -> PathBuf {
        self.home.path().join("disk")
    }

    fn run(&self, line: &str) {
        let status = Command::new("sh")
            .args(["-c", line])
            .current_dir(self.home.path())
            .status();
        assert!(status.is_ok_and(|status| status.success()), "`{line}` failed");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        _ = Command::new("umount").arg(self.place()).status();
    }
}
