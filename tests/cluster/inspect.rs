//! What a node's disk still gives when the cluster is gone, and what isxd says of a disk that is damaged.
use std::process::{Command, Output};

use isx::protocol::id::RequestId;
use isx::protocol::request::{Change, Condition, Request, Write};

use crate::support::{Cluster, Wait, test};

fn isxd(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_isxd"))
        .args(arguments)
        .output()
        .expect("isxd runs")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
#[ignore = "slow"]
fn a_survivors_disk_is_read_and_exported_without_a_cluster() {
    test(async {
        let mut cluster = Cluster::start();
        let client = cluster.client().await;
        for n in 0..60 {
            let write = Write {
                service: "campaign".into(),
                key: format!("c-{n:02}"),
                id: RequestId::random(),
                condition: Condition::Always,
                change: Change::Put(format!("{{\"n\": {n}.50}}").into()),
            };
            client.request(Request::write(write, None)).await.expect("written");
        }
        let data = cluster.data(0).to_str().expect("text").to_owned();
        let busy = isxd(&["inspect", &data]);
        assert_eq!(busy.status.code(), Some(75), "{}", text(&busy.stderr));
        assert!(text(&busy.stderr).contains("in use by another process"));
        // All at once: no node is left to ask, and nothing was handed over.
        (0..3).for_each(|n| cluster.kill(n));

        // Any one disk has all that was acknowledged: as known to be committed, or in its log.
        let mut best = 0;
        for n in 0..3 {
            let config = cluster.home.path(format!("c/n{}/isxd.toml", n + 1));
            let config = config.to_str().expect("text");
            let shown = isxd(&["inspect", "--config", config]);
            assert!(shown.status.success(), "{}", text(&shown.stderr));
            assert!(text(&shown.stdout).contains("campaign/"), "{}", text(&shown.stdout));
            let count = |arguments: &[&str]| {
                let out = isxd(&[&["inspect", "--config", config, "--export", "campaign"], arguments].concat());
                assert!(out.status.success(), "{}", text(&out.stderr));
                let lines = text(&out.stdout);
                for line in lines.lines() {
                    let n: u32 = line["{\"key\":\"c-".len()..][..2].parse().expect("a key");
                    assert_eq!(line, format!("{{\"key\":\"c-{n:02}\",\"document\":{{\"n\": {n}.50}}}}"));
                }
                lines.lines().count()
            };
            let (known, all) = (count(&[]), count(&["--assume-committed"]));
            assert!(known <= all && all <= 60, "n{}: {known} known, {all} in all", n + 1);
            best = best.max(all);
        }
        assert_eq!(best, 60);
        // A name that is misspelt is no empty service.
        let config = cluster.home.path("c/n1/isxd.toml");
        let config = config.to_str().expect("text");
        let wrong = isxd(&["inspect", "--config", config, "--export", "campain"]);
        assert_eq!(wrong.status.code(), Some(2), "{}", text(&wrong.stderr));
        assert!(text(&wrong.stderr).contains("shards of campaign"));

        // To look does not change what a start finds.
        (0..3).for_each(|n| cluster.run(n));
        let read = Request::Get {
            service: "campaign".into(),
            key: "c-59".into(),
        };
        let client = cluster.client().await;
        client.request(read).await.expect("served again");
    });
}

#[test]
#[ignore = "slow"]
fn a_node_with_damaged_pages_ends_with_74_and_says_what_to_do() {
    test(async {
        let mut cluster = Cluster::start();
        cluster.client().await.map().await.expect("it serves");
        (0..3).for_each(|n| cluster.kill(n));
        let home = cluster.home.path("c/n1");
        for name in ["state.redb", "log.wal"] {
            let path = cluster.data(0).join(name);
            let whole = std::fs::read(&path).expect("read");
            let mut damaged = whole.clone();
            // Everything but its head.
            damaged[4096..]
                .iter_mut()
                .for_each(|byte| *byte = byte.wrapping_mul(31) ^ 0x5a);
            std::fs::write(&path, &damaged).expect("damaged");
            let config = home.join("isxd.toml");
            let ended = isxd(&["run", "--config", config.to_str().expect("text")]);
            let said = text(&ended.stderr);
            assert_eq!(ended.status.code(), Some(74), "{said}");
            assert!(said.contains(name), "{said}");
            assert!(said.contains("  data   "), "{said}");
            assert!(said.contains("node replace"), "{said}");
            std::fs::write(&path, &whole).expect("mended");
        }
        let nowhere = cluster.home.path("nowhere");
        let absent = isxd(&["inspect", nowhere.to_str().expect("text")]);
        assert_eq!(absent.status.code(), Some(78), "{}", text(&absent.stderr));
    });
}

#[test]
#[ignore = "slow"]
fn data_is_for_its_owner_only_however_isxd_is_started() {
    use std::os::unix::fs::PermissionsExt as _;
    test(async {
        let mut cluster = Cluster::start();
        cluster.client().await.map().await.expect("it serves");
        cluster.kill(0);
        // Left open by an operator, and started with a mask that hides nothing.
        let data = cluster.data(0);
        let open = std::fs::Permissions::from_mode(0o777);
        std::fs::set_permissions(&data, open.clone()).expect("ours");
        std::fs::set_permissions(data.join("state.redb"), open).expect("ours");
        let home = cluster.home.path("c/n1");
        let log = std::fs::File::create(home.join("log")).expect("a log");
        let script = "umask 000; exec \"$0\" run --config isxd.toml";
        let child = Command::new("sh")
            .args(["-c", script, env!("CARGO_BIN_EXE_isxd")])
            .current_dir(&home)
            .stderr(log)
            .spawn()
            .expect("isxd starts");
        cluster.nodes[0] = Some(child);
        let wait = Wait::start();
        while !std::fs::read_to_string(home.join("log")).is_ok_and(|log| log.contains("serves on")) {
            wait.pause("it does not start").await;
        }
        let mut seen = 0;
        let mut open = vec![data];
        while let Some(dir) = open.pop() {
            let mode = |path: &std::path::Path| std::fs::metadata(path).expect("there").permissions().mode() & 0o777;
            assert_eq!(mode(&dir), 0o700, "{}", dir.display());
            for entry in std::fs::read_dir(&dir).expect("readable") {
                let path = entry.expect("readable").path();
                if path.is_dir() {
                    open.push(path);
                } else {
                    assert_eq!(mode(&path), 0o600, "{}", path.display());
                    seen += 1;
                }
            }
        }
        assert!(seen >= 2, "{seen} files");
    });
}
