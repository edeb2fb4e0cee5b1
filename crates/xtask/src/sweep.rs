//! Runs the tests that are marked `#[ignore = "sweep"]`, and the other long searches.
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cargo::{SIM, cargo, command, execute, output, repository};
use crate::{Result, dist, mutants, releases};

/// A name, and a search that takes the minutes of `--hours`.
type Area = (&'static str, fn(Option<u64>) -> Result);

const AREAS: [Area; 9] = [
    ("sim", sim),
    ("windows", |_| execute(&mut ignored(SIM, "sweep::windows"))),
    ("mutants", |_| mutants::run(None)),
    ("cluster", |_| {
        execute(of_isx("cluster").args(["--skip", UPGRADE_TESTS, "--skip", BACKUP_TESTS]))
    }),
    ("backup", |_| {
        execute(&mut ignored("--profile sweep --workspace --test cluster", BACKUP_TESTS))
    }),
    ("upgrade", |_| upgrade()),
    ("deploy", |_| deploy()),
    ("fuzz", fuzz),
    ("http", http),
];

const UPGRADE_TESTS: &str = "sweep::upgrade::";
const BACKUP_TESTS: &str = "sweep::backup::";
const HTTP_SCRIPTS: &str = "tests/cluster/http/outside";

pub fn run(only: Option<&str>, hours: Option<&str>) -> Result {
    let minutes = hours.map(minutes).transpose()?;
    let names = AREAS.map(|(name, _)| name);
    if let Some(area) = only.filter(|area| !names.contains(area)) {
        return Err(format!("`{area}` is not an area; choose from {}", names.join(", ")).into());
    }
    let mut failures = Vec::new();
    for (name, search) in AREAS.iter().filter(|(name, _)| only.is_none_or(|area| area == *name)) {
        println!("== {name}");
        failures.extend(search(minutes).err().map(|error| format!("{name}: {error}")));
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(failures.join("\n").into()),
    }
}

fn minutes(hours: &str) -> Result<u64> {
    match hours.parse::<f64>() {
        Ok(hours) if hours > 0.0 && hours <= 1_000.0 => Ok((hours * 60.0).ceil() as u64),
        _ => Err(format!("--hours takes a positive number up to 1000, not `{hours}`").into()),
    }
}

/// One test runs at a time: each uses all cores, or measures latency.
fn ignored(selection: &str, filter: &str) -> Command {
    cargo(&format!(
        "test {selection} -- --ignored --nocapture --test-threads 1 {filter}"
    ))
}

fn of_isx(program: &str) -> Command {
    ignored(&format!("--profile sweep --workspace --test {program}"), "sweep::")
}

fn sim(minutes: Option<u64>) -> Result {
    let mut store = cargo("test --profile sweep -p isx-store --lib -- --include-ignored");
    let sizes = [("ISX_FLIPS", "50000"), ("ISX_POWER_CUTS", "5000")];
    let store = execute(store.envs(sizes.into_iter().filter(|(name, _)| std::env::var_os(name).is_none())));
    let mut runs = ignored(SIM, "sweep::coverage sweep::search");
    execute(runs.env("ISX_SWEEP_MINUTES", minutes.unwrap_or(0).to_string())).and(store)
}

fn upgrade() -> Result {
    let mut tests = ignored("--profile sweep --workspace --test cluster", UPGRADE_TESTS);
    execute(tests.env("ISX_RELEASES", releases::build_all()?))
}

fn deploy() -> Result {
    dist::run(None)?;
    // The test relabels these programs as the next version.
    execute(&mut cargo("build --workspace --bins --target-dir target"))?;
    execute(&mut command("bash", "tests/deploy/run"))
}

fn fuzz(minutes: Option<u64>) -> Result {
    let end = Instant::now() + Duration::from_secs(60 * minutes.unwrap_or(0));
    let mut seed: u64 = std::env::var("ISX_FUZZ_SEED").map_or(Ok(1), |seed| seed.parse())?;
    loop {
        execute(of_isx("offline").env("ISX_FUZZ_SEED", seed.to_string()))?;
        if Instant::now() >= end {
            return Ok(());
        }
        seed += 1;
    }
}

fn http(minutes: Option<u64>) -> Result {
    let path = format!(
        "{}/target/clients/bin:{}",
        repository().display(),
        std::env::var("PATH")?
    );
    let variables = [
        ("PATH", path.as_str()),
        ("PYTHONDONTWRITEBYTECODE", "1"),
        ("PYTHONPATH", "clients/python/src"),
        ("ISX_BIN", "target/sweep"),
    ];
    for tool in ["python3", "pytest", "schemathesis", "playwright", "chromium"] {
        output(command(tool, "--version").envs(variables))
            .map_err(|error| format!("{error}; docs/internals/testing.md says how to install {tool}"))?;
    }
    // The programs of the cluster tests. A plain build has other features, and would compile everything again.
    execute(&mut cargo(
        "test --no-run --profile sweep --workspace --test cluster --target-dir target",
    ))?;
    let script = |line: &str| execute(command("python3", &format!("{HTTP_SCRIPTS}/{line}")).envs(variables));
    let files = "-s tests/cluster/http/packages/sweep.py tests/cluster/http/packages/sweep_orders.py";
    let sums = execute(command("pytest", files).envs(variables));
    script(&format!("api.py {}", 60 * minutes.unwrap_or(1)))
        .and(script("console.py"))
        .and(script("proxy.py"))
        .and(script("openapi_types.py"))
        .and(sums)
}
