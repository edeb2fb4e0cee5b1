//! The areas of the sweep, and the commands of their parts.
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cargo::{SIM, cargo, command, execute, list_tests, must_pass, output, repository};
use crate::parts::Part;
use crate::processes::{self, UPGRADE_TESTS};
use crate::{Result, dist, mutants};

pub struct Area {
    pub name: &'static str,
    /// Whether `--profile` applies.
    pub takes_profile: bool,
    /// Builds the area.
    pub parts: fn(Settings) -> Result<Vec<Part>>,
}

#[derive(Clone, Copy)]
pub struct Settings<'a> {
    pub profile: &'a str,
    /// The time of `--hours`.
    pub minutes: Option<u64>,
}

pub const DEFAULT_PROFILE: &str = "sweep";

#[rustfmt::skip]
pub const AREAS: [Area; 13] = [
    Area { name: "sim", takes_profile: false, parts: sim },
    Area { name: "windows", takes_profile: false, parts: |_| tests(SIM, "sweep::windows", &[]) },
    Area { name: "fleet", takes_profile: false, parts: |_| tests(FLEET, "fleet::sweep::", &[]) },
    Area { name: "model", takes_profile: false, parts: |_| Ok(vec![model()]) },
    Area { name: "mutants", takes_profile: false, parts: |_| mutants::build(&[]) },
    Area { name: "cluster", takes_profile: true, parts: cluster },
    Area { name: "backup", takes_profile: true, parts: |settings| processes::ignored(settings.profile, BACKUP_TESTS) },
    Area { name: "upgrade", takes_profile: true, parts: |settings| processes::ignored(settings.profile, UPGRADE_TESTS) },
    Area { name: "deploy", takes_profile: false, parts: deploy },
    Area { name: "fuzz", takes_profile: true, parts: fuzz },
    Area { name: "http", takes_profile: true, parts: http },
    Area { name: "package", takes_profile: false, parts: package },
    Area { name: "advisories", takes_profile: false, parts: advisories },
];

/// Every simulator sweep that no other part or command runs, so that a new module cannot be left out.
const SIM_TESTS: &str = "sweep:: --skip sweep::search --skip sweep::windows --skip sweep::outcomes --skip sweep::only_diverged --skip fleet::";
/// Only `sim` runs long enough to repay the build of this profile.
const SEARCH: &str = "--profile search --package isx-sim --test sim";
/// The checks of a debug build read all shards in each round. `--workspace` shares the build with `--profile fast` of other areas.
const FLEET: &str = "--profile fast --workspace --test sim";
const BACKUP_TESTS: &str = "sweep::backup::";

fn list(selection: &str, filter: &str) -> Result<Vec<String>> {
    list_tests(selection, &format!("--ignored {filter}"))
}

fn test(selection: &str, name: &str) -> Command {
    cargo(&format!(
        "test {selection} -- --ignored --nocapture --test-threads 1 --exact {name}"
    ))
}

/// One part for each test.
fn tests(selection: &str, filter: &str, variables: &[(&str, &str)]) -> Result<Vec<Part>> {
    let part = |name: &String| {
        let mut test = test(selection, name);
        test.envs(variables.iter().copied());
        Part::new(name, move || must_pass(&mut test))
    };
    Ok(list(selection, filter)?.iter().map(part).collect())
}

fn sim(settings: Settings) -> Result<Vec<Part>> {
    let mut store = cargo("test --profile sweep -p isx-store --lib -- --include-ignored");
    let sizes = [("ISX_FLIPS", "50000"), ("ISX_POWER_CUTS", "5000")];
    store.envs(sizes.into_iter().filter(|(name, _)| std::env::var_os(name).is_none()));
    let mut parts = vec![Part::new("isx-store", move || must_pass(&mut store))];
    parts.extend(tests(SEARCH, SIM_TESTS, &[])?);
    let minutes = settings.minutes.unwrap_or(0).to_string();
    let searches = tests(SEARCH, "sweep::search", &[("ISX_SWEEP_MINUTES", &minutes)])?;
    parts.extend(searches.into_iter().map(Part::timed));
    Ok(parts)
}

pub fn model() -> Part {
    let mut check = cargo("test --locked --manifest-path tests/model/Cargo.toml --target-dir target/model");
    Part::new("tests/model", move || must_pass(&mut check))
}

fn cluster(settings: Settings) -> Result<Vec<Part>> {
    let filter = format!("sweep:: --skip {UPGRADE_TESTS} --skip {BACKUP_TESTS}");
    processes::ignored(settings.profile, &filter)
}

fn deploy(_: Settings) -> Result<Vec<Part>> {
    let script = "tests/deploy/run";
    Ok(vec![Part::new(script, move || {
        execute(
            command("sh", "-c").arg("command -v buildah || { apt-get update -qq && apt-get install -qy buildah; }"),
        )?;
        dist::run(None)?;
        execute(&mut command("bash", "tests/deploy/containers"))?;
        // The test relabels these programs as the next version.
        execute(&mut cargo("build --workspace --bins --target-dir target"))?;
        execute(&mut command("bash", script))
    })])
}

fn package(_: Settings) -> Result<Vec<Part>> {
    let script = ".ci/package";
    Ok(vec![Part::new(script, move || execute(&mut command("bash", script)))])
}

fn advisories(_: Settings) -> Result<Vec<Part>> {
    let script = ".ci/deny";
    Ok(vec![Part::new(script, move || {
        execute(command("bash", script).arg("advisories"))
    })])
}

fn fuzz(settings: Settings) -> Result<Vec<Part>> {
    let selection = format!("--profile {} --workspace --test offline", settings.profile);
    let time = Duration::from_secs(60 * settings.minutes.unwrap_or(0));
    let first: u64 = (std::env::var("ISX_FUZZ_SEED").map_or(Ok(1), |seed| seed.parse()))
        .map_err(|error| format!("ISX_FUZZ_SEED is not a number: {error}"))?;
    let part = |name: &String| {
        let mut test = test(&selection, name);
        let search = move || {
            let (began, mut seed) = (Instant::now(), first);
            loop {
                must_pass(test.env("ISX_FUZZ_SEED", seed.to_string()))?;
                if began.elapsed() >= time {
                    return Ok(());
                }
                seed += 1;
            }
        };
        Part::new(name, search).timed()
    };
    Ok(list(&selection, "sweep::")?.iter().map(part).collect())
}

fn http(settings: Settings) -> Result<Vec<Part>> {
    let path = format!(
        "{}/target/clients/bin:{}",
        repository().display(),
        std::env::var("PATH")?
    );
    let programs = match settings.profile {
        "dev" | "test" => "target/debug".to_owned(),
        "bench" => "target/release".to_owned(),
        profile => format!("target/{profile}"),
    };
    let variables = [
        ("PATH", path.as_str()),
        ("PYTHONDONTWRITEBYTECODE", "1"),
        ("PYTHONPATH", "clients/python/src"),
        ("ISX_BIN", &programs),
    ];
    for tool in ["python3", "pytest", "schemathesis", "playwright", "chromium"] {
        output(command(tool, "--version").envs(variables))
            .map_err(|error| format!("{error}; docs/internals/testing.md says how to install {tool}"))?;
    }
    // The programs of the cluster tests. A plain build has other features, and would compile everything again.
    let selection = processes::selection(settings.profile);
    execute(&mut cargo(&format!("test --no-run {selection} --target-dir target")))?;
    let script = |program: &str, file: &str, arguments: &str| {
        let mut script = command(program, &format!("tests/cluster/http/{file} {arguments}"));
        script.envs(variables);
        Part::new(file, move || execute(&mut script))
    };
    let seconds = (60 * settings.minutes.unwrap_or(1)).to_string();
    Ok(vec![
        script("pytest", "packages/sweep.py", "-s"),
        script("pytest", "packages/sweep_orders.py", "-s"),
        script("pytest", "packages/sweep_handlers.py", "-s"),
        script("pytest", "packages/sweep_workflows.py", "-s"),
        script("pytest", "packages/sweep_typescript_workflows.py", "-s"),
        script("python3", "outside/api.py", &seconds).timed(),
        script("python3", "outside/console.py", ""),
        script("python3", "outside/proxy.py", ""),
        script("python3", "outside/openapi_types.py", ""),
    ])
}
