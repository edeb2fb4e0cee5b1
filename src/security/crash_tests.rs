//! Every crash window of a join and of a renewal, also in the attempt that follows a kill.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::sync::LazyLock;

use crate::ca::{Authority, certificate_request_for, read_key, replace_certificate};
use crate::durable::Step;
use crate::durable::crash::{Disk, Window};
use crate::joining::{JoinFilesError, Joining, NodeFiles};
use crate::tls::server_config;
use isx_durable::first_start::{Found, find_mark};
use isx_protocol::id::{ClusterId, NodeId};

const CLUSTER: ClusterId = ClusterId(7);
const NODE: NodeId = NodeId(4);
/// Two levels, which the join has to make.
const HOME: &str = "lib/isx";
const CONFIG: &str = "[node]\nid = 4\n";
static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::create("test").unwrap());

#[test]
fn a_join_is_repeated_after_any_crash() {
    let attempt = |dir: &Path, sent: &mut Option<String>| match join(dir, sent) {
        Ok(()) => {}
        Err(JoinFilesError::Exists(path)) if path == dir.join("isxd.toml") => {}
        Err(error) => panic!("the join is stuck: {error}"),
    };
    let check = |dir: &Path, mut sent: Option<String>, has_ended: bool| {
        if !has_ended {
            attempt(dir, &mut sent);
        }
        assert_eq!(Some(read(dir, "node.key")), sent);
        assert_complete(dir);
    };
    let windows = enumerate(|_| None, attempt, check);
    for name in [
        "node.key",
        "isxd.toml.joining",
        "ca.pem",
        "node.pem",
        "data/first-start",
    ] {
        assert_windows_of(&windows, name);
    }
    assert!(windows.contains(&(Step::MakeDirectory, HOME.into())));
    assert!(windows.contains(&(Step::Rename, Path::new(HOME).join("isxd.toml"))));
}

#[test]
fn a_renewal_leaves_a_valid_pair_after_any_crash() {
    let prepare = |dir: &Path| {
        join(dir, &mut None).unwrap();
        vec![read(dir, "node.pem")]
    };
    let check = |dir: &Path, mut issued: Vec<String>, has_ended: bool| {
        assert_complete(dir);
        let oldest = if has_ended { issued.len() - 1 } else { 0 };
        assert!(issued[oldest..].contains(&read(dir, "node.pem")), "a renewal was lost");
        renew(dir, &mut issued);
        assert_eq!(Some(read(dir, "node.pem")), issued.pop());
    };
    assert_windows_of(&enumerate(prepare, renew, check), "node.pem");
}

/// With only its key left, a node looks like a host whose answer was lost. The cluster refuses that one.
#[test]
fn a_node_that_has_run_and_lost_files_gets_no_mark() {
    let names = ["node.key", "isxd.toml", "ca.pem", "node.pem", "data/log.wal"];
    for kept in 2..1 << names.len() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        join(dir, &mut None).unwrap();
        fs::rename(dir.join("data/first-start"), dir.join("data/log.wal")).unwrap();
        for (_, name) in names.iter().enumerate().filter(|(bit, _)| kept & (1 << bit) == 0) {
            fs::remove_file(dir.join(name)).unwrap();
        }
        // It goes only if it is empty.
        let _ = fs::remove_dir(dir.join("data"));
        assert!(matches!(begin(dir), Err(JoinFilesError::Exists(_))), "{kept:05b}");
    }
}

#[test]
fn an_unfinished_join_refuses_the_files_of_others() {
    let cluster = Authority::create("other").unwrap();
    let node = AUTHORITY.issue_node(NodeId(5), "n5").unwrap();
    for (name, text) in [
        ("ca.pem", cluster.certificate_pem()),
        ("node.pem", &node.certificate_pem),
        ("isxd.toml", "another node's"),
        ("data/log.wal", "a store"),
    ] {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir_all(dir.join("data/lost+found")).unwrap();
        join(dir, &mut None).unwrap();
        fs::rename(dir.join("isxd.toml"), dir.join("isxd.toml.joining")).unwrap();
        let waiting = begin(dir).unwrap();
        fs::write(dir.join(name), text).unwrap();
        for error in [begin(dir).err(), finish(waiting).err()] {
            assert!(
                matches!(error, Some(JoinFilesError::Exists(path)) if path == dir.join(name)),
                "{name}"
            );
        }
        assert_eq!(read(dir, name), text);
    }
}

/// Kills `attempt` after its n-th step and its repetition after its m-th, for all n and m; 0 skips the first attempt.
/// `check` gets what the kills leave, what each power loss leaves, and whether the last attempt ran to its end.
/// `T` is what the cluster has seen. Returns the windows that were hit.
fn enumerate<T: Clone + Default>(
    prepare: impl Fn(&Path) -> T,
    attempt: impl Fn(&Path, &mut T),
    check: impl Fn(&Path, T, bool),
) -> Vec<Window> {
    let mut windows = Vec::new();
    let (mut n, mut m) = (0, 1);
    loop {
        let (mut disk, mut seen) = (Disk::default(), T::default());
        disk.run(usize::MAX, |root| seen = prepare(&root.join(HOME)));
        let mut kill_after = |steps| disk.run(steps, |root| attempt(&root.join(HOME), &mut seen));
        if n > 0 && kill_after(n).is_none() {
            return windows;
        }
        let window = kill_after(m);
        println!("killed after {n} steps, then after {m}: {window:?}");
        for copy in disk.power_losses() {
            check(&copy.path().join(HOME), seen.clone(), window.is_none());
        }
        check(&disk.root().join(HOME), seen, window.is_none());
        (n, m) = if window.is_some() { (n, m + 1) } else { (n + 1, 1) };
        windows.extend(window);
    }
}

/// `sent` is the key that the cluster has registered.
fn join(dir: &Path, sent: &mut Option<String>) -> Result<(), JoinFilesError> {
    let joining = begin(dir)?;
    let key = &joining.request().key_pem;
    assert!(sent.get_or_insert(key.clone()) == key, "the host sent a second key");
    finish(joining)
}

fn begin(dir: &Path) -> Result<Joining, JoinFilesError> {
    Joining::begin(dir, "n4", AUTHORITY.pin())
}

fn finish(joining: Joining) -> Result<(), JoinFilesError> {
    let certificate = AUTHORITY.sign_node_request(&joining.request().csr_pem, NODE, "n4")?;
    joining.finish(&NodeFiles {
        cluster: CLUSTER,
        node: NODE,
        ca_pem: AUTHORITY.certificate_pem(),
        certificate_pem: &certificate,
        config: CONFIG,
    })
}

fn renew(dir: &Path, issued: &mut Vec<String>) {
    let request = certificate_request_for("n4", &read_key(&dir.join("node.key")).unwrap()).unwrap();
    let certificate = AUTHORITY.sign_node_request(&request.csr_pem, NODE, "n4").unwrap();
    issued.push(certificate.clone());
    replace_certificate(&dir.join("node.pem"), &certificate).unwrap();
}

fn assert_complete(dir: &Path) {
    assert_eq!(read(dir, "isxd.toml"), CONFIG);
    server_config(&read(dir, "ca.pem"), &read(dir, "node.pem"), &read(dir, "node.key")).expect("a valid pair");
    let mode = dir.join("node.key").metadata().unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    assert_eq!(find_mark(&dir.join("data"), CLUSTER, NODE).unwrap(), Found::Own);
    assert!(!dir.join("isxd.toml.joining").exists(), "it would allow a second mark");
    assert!(!dir.join("node.key.new").exists(), "a second key is left");
}

fn assert_windows_of(windows: &[Window], name: &str) {
    let path = Path::new(HOME).join(name);
    let draft =
        [Step::Remove, Step::Create, Step::Write, Step::Sync].map(|step| (step, path.with_added_extension("new")));
    let named = [
        (Step::SyncDirectory, path.parent().unwrap().to_owned()),
        (Step::Rename, path),
    ];
    for window in draft.iter().chain(&named) {
        assert!(windows.contains(window), "never hit: {window:?}");
    }
}

fn read(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).expect(name)
}
