//! Turns the tests of the program `cluster`, which start real processes, into parts.
use std::net::UdpSocket;
use std::sync::{Arc, OnceLock};

use crate::cargo::{cargo, list_tests, must_pass};
use crate::parts::{Part, Step};
use crate::{Result, releases};

pub const UPGRADE_TESTS: &str = "sweep::upgrade::";

/// These tests measure latency, load or CPU time, so no other test runs beside them.
const ALONE: [&str; 7] = [
    "handlers::sweep::timers_due_at_once",
    "lanes::sweep::a_light_load",
    "process::failover::sweep::",
    "sight::sweep::",
    "sweep::attacks::",
    "sweep::distance::",
    "sweep::queries::",
];

/// With `--workspace`, all users of a profile have the same features and share one build.
pub fn selection(profile: &str) -> String {
    format!("--profile {profile} --workspace --test cluster")
}

/// The tests of any tier whose names contain one of the filters. Each filter must match a test.
pub fn named(profile: &str, filters: &[&str]) -> Result<Vec<Part>> {
    if filters.is_empty() {
        return Ok(Vec::new());
    }
    let mut names = list_tests(&selection(profile), "--include-ignored")?;
    names.retain(|name| filters.iter().any(|filter| name.contains(filter)));
    match (filters.iter()).find(|filter| !names.iter().any(|name| name.contains(**filter))) {
        Some(filter) => Err(format!("no test in tests/cluster matches `{filter}`").into()),
        None => parts(profile, &names),
    }
}

/// The ignored tests that the arguments of the test program select.
pub fn ignored(profile: &str, arguments: &str) -> Result<Vec<Part>> {
    parts(
        profile,
        &list_tests(&selection(profile), &format!("--ignored {arguments}"))?,
    )
}

fn parts(profile: &str, names: &[String]) -> Result<Vec<Part>> {
    let needs_releases = names.iter().any(|name| name.contains(UPGRADE_TESTS));
    let releases = needs_releases.then(releases::build_all).transpose()?;
    let ports = Arc::new(OnceLock::new());
    let part = |name: &String| {
        // With `--show-output`, a test prints its lines together when it ends.
        let (jobs, output) = match ALONE.iter().any(|prefix| name.starts_with(prefix)) {
            true => (1, "--nocapture"),
            false => (2, "--show-output"),
        };
        let selection = selection(profile);
        let mut test = cargo(&format!(
            "test {selection} -- --include-ignored {output} --exact {name}"
        ));
        test.envs(releases.iter().map(|folder| ("ISX_RELEASES", folder)));
        let ports = ports.clone();
        Part::in_steps(name, jobs, move || {
            ports.get_or_init(hold_preferred_ports);
            must_pass(&mut test).map(|()| Step::Passed(String::new()))
        })
    };
    Ok(names.iter().map(part).collect())
}

/// `isxctl dev` prefers these ports, so each test program holds those that are free. When one program ends, the nodes of a second
/// could choose them, and lose them to a third during a restart.
fn hold_preferred_ports() -> Vec<UdpSocket> {
    (7401..7410)
        .flat_map(|port| UdpSocket::bind(("127.0.0.1", port)))
        .collect()
}
