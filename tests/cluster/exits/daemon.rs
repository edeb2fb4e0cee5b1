//! How `isxd` ends: its signals, and starts that are refused.
use std::fmt::Write as _;
use std::process::{Command, Stdio};

use rustix::process::Signal;

use super::place::identity_of;
use crate::support::{Cluster, Wait, test};

/// What each signal does, as the page has it.
const SIGNALS: [(&str, &str); 4] = [
    (
        "SIGTERM",
        "Hands leaderships over to other nodes, writes what is in memory, stops. Exit 0.",
    ),
    ("SIGINT", "The same."),
    (
        "a second SIGTERM or SIGINT",
        "Stops at once, without handing over. Nothing acknowledged is lost. Exit 0.",
    ),
    (
        "SIGHUP",
        "Nothing: the node goes on. Changed certificate files are read within seconds by themselves, settings at the next start.",
    ),
];

/// The part of the page that is about `isxd`.
pub fn page() -> String {
    let help = Command::new(env!("CARGO_BIN_EXE_isxd"))
        .arg("--help")
        .env("COLUMNS", "200")
        .output()
        .expect("isxd runs");
    let help = String::from_utf8_lossy(&help.stdout).into_owned();
    let codes = help
        .split("Exit codes:\n")
        .nth(1)
        .expect("its help has the codes")
        .trim_end();
    let mut text = format!("## isxd\n\n```text\n{codes}\n```\n\n| Signal | What it does |\n|---|---|\n");
    for (signal, does) in SIGNALS {
        writeln!(text, "| {signal} | {does} |").expect("a string takes all");
    }
    text
}

/// Waits until a node's log has this text.
fn told(cluster: &Cluster, n: usize, text: &str) {
    let log = cluster.home.path(format!("c/n{}/log", n + 1));
    let wait = Wait::start();
    while !std::fs::read_to_string(&log).unwrap_or_default().contains(text) {
        wait.block(format!("n{} does not say `{text}`\n{}", n + 1, cluster.logs()));
    }
}

#[test]
#[ignore = "slow"]
fn each_signal_does_what_the_page_says() {
    test(async {
        let mut cluster = Cluster::start();
        let client = cluster.client().await;
        client.put("campaign", "c-1", "{}").await.expect("it serves");
        (0..3).for_each(|n| told(&cluster, n, "serves on"));

        cluster.signal(0, Signal::HUP);
        told(&cluster, 0, "SIGHUP: the node goes on");
        client.put("campaign", "c-1", "{}").await.expect("it serves");

        cluster.signal(0, Signal::TERM);
        assert_eq!(cluster.ended(0).await, Some(0), "SIGTERM");
        cluster.signal(1, Signal::INT);
        told(&cluster, 1, "SIGINT: handing over");
        assert_eq!(cluster.ended(1).await, Some(0), "SIGINT");

        // The wait between the two signals must not match the line of n1's first stop, or they could arrive as one.
        std::fs::write(cluster.home.path("c/n1/log"), "").unwrap();

        // No node takes over from a node whose peers stand still, so that the second signal finds it waiting.
        (0..2).for_each(|n| cluster.run(n));
        client.put("campaign", "c-1", "{}").await.expect("it serves");
        let leader = client.map().await.expect("a map").leaders[0].2.0 as usize - 1;
        for other in (0..3).filter(|other| *other != leader) {
            cluster.signal(other, Signal::STOP);
        }
        cluster.signal(leader, Signal::TERM);
        told(&cluster, leader, "SIGTERM: handing over");
        cluster.signal(leader, Signal::TERM);
        assert_eq!(cluster.ended(leader).await, Some(0), "a second SIGTERM");
        told(&cluster, leader, "SIGTERM again: stopping at once");
    });
}

/// Exit code and errors of `isxd` with n1's configuration.
fn isxd(cluster: &Cluster, command: &[&str]) -> (Option<i32>, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_isxd"))
        .args(command)
        .arg("--config")
        .arg(cluster.home.path("c/n1/isxd.toml"))
        .stdin(Stdio::null())
        .output()
        .expect("isxd runs");
    (
        output.status.code(),
        String::from_utf8_lossy(&output.stderr).into_owned(),
    )
}

#[test]
fn a_certificate_outside_its_time_is_told_with_its_date() {
    let cluster = Cluster::prepare();
    let home = cluster.home.path("c/n1");
    let (ca, key) = (cluster.context.ca.clone(), cluster.context.ca.with_file_name("ca.key"));
    for (years, wanted) in [
        ((2020, 2021), "ended at 2021-01-01T00:00:00"),
        ((2120, 2121), "is valid from 2120-01-01T00:00:00Z on"),
    ] {
        let identity = identity_of(&ca, &key, years);
        std::fs::write(home.join("node.pem"), identity.certificate_pem).expect("written");
        for command in ["run", "check-config"] {
            let (code, text) = isxd(&cluster, &[command]);
            assert!(code == Some(77) && text.contains(wanted), "{command}: {code:?}\n{text}");
        }
    }
}

#[test]
fn a_file_in_the_place_of_the_data_directory_is_a_wrong_configuration() {
    let cluster = Cluster::prepare();
    let data = cluster.data(0);
    std::fs::remove_dir_all(&data).expect("removed");
    std::fs::write(&data, "mine").expect("written");
    for command in [&["run"][..], &["check-config"], &["init-data", "--never-started"]] {
        let (code, text) = isxd(&cluster, command);
        assert!(
            code == Some(78) && text.contains("is no directory"),
            "{command:?}: {code:?}\n{text}"
        );
    }
    assert_eq!(std::fs::read_to_string(&data).expect("it is there"), "mine");
}

/// The output is closed: a command ends as it would, and never in the middle of something.
#[test]
fn what_nobody_reads_ends_nothing() {
    let cluster = Cluster::prepare();
    let config = cluster.home.path("c/n1/isxd.toml");
    let run = |command: &str, config: &std::path::Path, out: Stdio, error: Stdio| {
        let mut isxd = Command::new(env!("CARGO_BIN_EXE_isxd"));
        isxd.args([command, "--config"]).arg(config);
        let ended = isxd.stdin(Stdio::null()).stdout(out).stderr(error).status();
        ended.expect("isxd runs").code()
    };
    let closed = || {
        let (reader, writer) = std::io::pipe().expect("a pipe");
        drop(reader);
        Stdio::from(writer)
    };
    for command in ["print-config", "check-config"] {
        assert_eq!(run(command, &config, closed(), closed()), Some(0), "{command}");
        let nowhere = config.with_file_name("nowhere.toml");
        assert_eq!(run(command, &nowhere, closed(), closed()), Some(78), "{command}");
        if let Ok(full) = std::fs::File::create("/dev/full") {
            let ended = run(command, &config, full.into(), Stdio::null());
            assert_eq!(ended, Some(79), "{command}: its answer is lost");
        }
    }
}
