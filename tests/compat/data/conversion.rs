//! Converts the stores in `be0e491.tar.gz`, which `record.sh` made with that release's programs.
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Output;

use isx_daemon::config::Config;
use isx_store::{OpenError, Opened, StoreIdentityCheck};

use super::contents::{Contents, assert_log_gives_checkpoint};
use super::{Node, current_programs, output};

/// The unpacked archive. `stores/data` is a working copy of `stores/changes-log`.
struct Stores(Node);

impl Stores {
    fn unpack() -> Self {
        let stores = Self(Node::new(current_programs()));
        stores.sh("tar -xzf \"$REPO/tests/compat/data/be0e491.tar.gz\"");
        stores.reset();
        stores
    }

    /// Adds what isxd needs to reach the conversion, and builds `sync_fault.c`.
    fn with_node() -> Self {
        let stores = Self::unpack();
        stores.sh(r#"isxctl cluster init --name test --nodes n1=$ISX_ENDPOINT --out c
            sed -i "0,/^id = .*/s//$(grep -m1 '^id = ' stores/isxd.toml)/" c/n1/isxd.toml
            rm -r c/n1/data; ln -s ../../stores/data c/n1/data
            cc -shared -fPIC -o sync_fault.so "$REPO/tests/compat/data/sync_fault.c" -ldl"#);
        stores
    }

    fn sh(&self, script: &str) -> String {
        String::from_utf8(output(&mut self.0.shell(script))).expect("text")
    }

    fn reset(&self) {
        self.sh("rm -rf stores/data; cp -r stores/changes-log stores/data");
    }

    fn has(&self, file: &str) -> bool {
        self.0.path("stores/data").join(file).exists()
    }

    fn contents(&self) -> Contents {
        Contents::of(&self.0.path("stores/data"))
    }

    fn open(&self) -> Result<Opened, OpenError> {
        let Config { cluster, node, .. } = Config::load(&self.0.path("stores/isxd.toml")).expect("a configuration");
        isx_store::open(
            &self.0.path("stores/data"),
            StoreIdentityCheck {
                cluster,
                node,
                create: Some(1),
            },
        )
    }

    fn run_with(&self, fault: &str) -> Output {
        let script = format!("{fault} LD_PRELOAD=./sync_fault.so exec isxd run --config c/n1/isxd.toml");
        self.0.shell(&script).output().expect("bash runs")
    }

    fn assert_unchanged(&self) {
        self.sh("diff -r stores/changes-log stores/data >&2");
    }
}

#[test]
fn a_converted_log_gives_the_rows_that_the_release_computed() {
    let stores = Stores::unpack();
    for phase in ["founding", "writes", "changes"] {
        assert!(
            assert_log_gives_checkpoint(&stores.0.path("stores"), phase),
            "{phase} has no log tail"
        );
    }
}

#[test]
fn inspect_reads_an_old_store_and_leaves_no_trace() {
    let stores = Stores::unpack();
    let exported = stores.sh("mkdir tmp; TMPDIR=tmp isxd inspect stores/data --export plain; rmdir tmp");
    let document = r#"{"n":1.5,"A":100.0,"p1":1,"p2":2,"p3":3,"p4":4,"p5":5,"p6":6,"later":true}"#;
    assert!(exported.contains(document), "{exported:.2000}");
    stores.assert_unchanged();
}

#[test]
fn a_kill_at_any_sync_loses_nothing() {
    let stores = Stores::with_node();
    let expected = stores.contents();
    for sync in 1.. {
        let killed = stores.run_with(&format!("KILL_AT_SYNC={sync}"));
        assert_eq!(killed.status.signal(), Some(9), "{killed:?}");
        if !stores.has("state.redb.be0e491") {
            // The next run starts with this one's leftovers.
            stores.sh("diff -r -x converting stores/changes-log stores/data >&2");
            continue;
        }
        let is_complete = stores.has("state.redb");
        assert_eq!(
            stores.open().expect("it opens").life,
            6,
            "the release started it five times"
        );
        stores.contents().assert_equals(&expected);
        // The way back.
        stores.sh("cd stores/data; rm log.wal; mv state.redb.be0e491 state.redb");
        stores.assert_unchanged();
        if is_complete {
            assert!(sync > 20, "only {sync} syncs were intercepted");
            break;
        }
    }
}

#[test]
fn a_full_disk_leaves_the_old_store_whole() {
    let stores = Stores::with_node();
    for sync in (1..=20).step_by(3) {
        let failed = stores.run_with(&format!("FULL_AT_SYNC={sync}"));
        let is_explained = String::from_utf8_lossy(&failed.stderr).contains("too little disk space");
        assert!(failed.status.code() == Some(79) && is_explained, "{sync}: {failed:?}");
        stores.assert_unchanged();
    }
}

#[test]
fn a_store_that_is_not_whole_is_refused_and_left_alone() {
    let stores = Stores::unpack();
    for (damage, expected) in [
        ("rm state.redb", "but not state.redb"),
        ("truncate -s 0 state.redb", "is not a whole store file"),
        ("truncate -s 9000 log.redb", "is not a whole store file"),
        ("cp log.redb state.redb", "under another name"),
        ("sed -i s/acme/acne/g state.redb", "is damaged"),
        (
            "cp ../changes-checkpoint/state.redb ../founding-log/log.redb .",
            "the log was replaced",
        ),
        (
            r#"sed -i 's/^id = "..../id = "0000/' ../isxd.toml"#,
            "belongs to node n1",
        ),
    ] {
        stores.reset();
        let before = stores.sh(&format!("cd stores/data; {damage}; cksum *"));
        let error = stores.open().map(drop).expect_err(damage).to_string();
        assert!(error.contains(expected), "{damage}: {error}");
        assert_eq!(stores.sh("cd stores/data; cksum *"), before, "{damage}");
    }
}

#[test]
fn the_old_files_never_replace_a_lost_new_one() {
    let stores = Stores::unpack();
    for file in ["log.wal", "state.redb"] {
        stores.reset();
        drop(stores.open().expect("it converts"));
        fs::remove_file(stores.0.path("stores/data").join(file)).expect("removed");
        assert!(matches!(stores.open(), Err(OpenError::Half { missing, .. }) if missing == file));
    }
}
