//! The areas of the sweep, and the commands of their parts.
use std::process::Command;
use std::time::{Duration, Instant};

use crate::cargo::{SIM, cargo, command, execute, output, repository, run_tests};
use crate::inputs::Reader;
use crate::{Result, dist, releases};

type Build = fn(Settings) -> Result<Vec<Part>>;

pub struct Area {
    pub name: &'static str,
    /// The packages whose tests or programs it runs.
    pub packages: &'static [&'static str],
    pub reader: Reader,
    /// The profile, unless `--profile` chooses it.
    pub fixed_profile: Option<&'static str>,
    /// Builds the area. It is `None` for the mutants, whose records list the parts.
    pub parts: Option<Build>,
}

#[derive(Clone, Copy)]
pub struct Settings<'a> {
    pub profile: &'a str,
    /// The time of `--hours`.
    pub minutes: Option<u64>,
}

/// What passes or fails as a whole.
pub struct Part {
    pub name: String,
    /// Whether it searches for the time of `--hours`. Such a search includes the usual one.
    pub is_timed: bool,
    pub run: Box<dyn FnMut() -> Result>,
}

pub const DEFAULT_PROFILE: &str = "sweep";

const SIMULATED: Area = Area {
    name: "",
    packages: &["isx-sim", "isx-store"],
    reader: Reader::Simulator,
    fixed_profile: Some(DEFAULT_PROFILE),
    parts: None,
};
const REAL: Area = Area {
    name: "",
    packages: &["isx"],
    reader: Reader::Processes,
    fixed_profile: None,
    parts: None,
};

#[rustfmt::skip]
pub const AREAS: [Area; 12] = [
    Area { name: "sim", parts: Some(sim), fixed_profile: Some("search"), ..SIMULATED },
    Area { name: "windows", parts: Some(|_| tests(SIM, "sweep::windows", &[])), ..SIMULATED },
    Area { name: "fleet", parts: Some(|_| tests(FLEET, "fleet::sweep::", &[])), reader: Reader::Fleet, fixed_profile: Some("fast"), ..SIMULATED },
    Area { name: "model", parts: Some(model), packages: &[], reader: Reader::Model, fixed_profile: Some("-") },
    Area { name: "mutants", parts: None, ..SIMULATED },
    Area { name: "cluster", parts: Some(cluster), ..REAL },
    Area { name: "backup", parts: Some(|settings| tests(&settings.select("cluster"), BACKUP_TESTS, &[])), ..REAL },
    Area { name: "upgrade", parts: Some(upgrade), ..REAL },
    Area { name: "deploy", parts: Some(deploy), reader: Reader::Deployment, fixed_profile: Some("release"), ..REAL },
    Area { name: "fuzz", parts: Some(fuzz), reader: Reader::Offline, ..REAL },
    Area { name: "http", parts: Some(http), ..REAL },
    Area { name: "package", parts: Some(package), reader: Reader::Packaging, fixed_profile: Some("-"), ..REAL },
];

/// Every simulator sweep that no other part or command runs, so that a new module cannot be left out.
const SIM_TESTS: &str = "sweep:: --skip sweep::search --skip sweep::windows --skip sweep::outcomes --skip sweep::only_diverged --skip fleet::";
/// Only `sim` runs long enough to repay the build of this profile.
const SEARCH: &str = "--profile search --package isx-sim --test sim";
/// The checks of a debug build read all shards in each round. `--workspace` shares the build with `--profile fast` of other areas.
const FLEET: &str = "--profile fast --workspace --test sim";
const UPGRADE_TESTS: &str = "sweep::upgrade::";
const BACKUP_TESTS: &str = "sweep::backup::";

impl Settings<'_> {
    /// With `--workspace`, these areas use the same features and share one build.
    fn select(self, program: &str) -> String {
        format!("--profile {} --workspace --test {program}", self.profile)
    }
}

impl Part {
    fn new(name: &str, run: impl FnMut() -> Result + 'static) -> Self {
        Self {
            name: name.to_owned(),
            is_timed: false,
            run: Box::new(run),
        }
    }

    fn timed(self, is_timed: bool) -> Self {
        Self { is_timed, ..self }
    }
}

/// Builds a test program, and lists its ignored tests that match a filter.
fn list(selection: &str, filter: &str) -> Result<Vec<String>> {
    let listing = output(&mut cargo(&format!("test {selection} -- --ignored --list {filter}")))?;
    let names = Vec::from_iter(
        listing
            .lines()
            .filter_map(|line| line.strip_suffix(": test").map(String::from)),
    );
    match names.is_empty() {
        true => Err(format!("no test of `{selection}` matches `{filter}`").into()),
        false => Ok(names),
    }
}

fn test(selection: &str, name: &str) -> Command {
    cargo(&format!(
        "test {selection} -- --ignored --nocapture --test-threads 1 --exact {name}"
    ))
}

fn must_pass(tests: &mut Command) -> Result {
    match run_tests(tests)? {
        0 => Err("no test ran".into()),
        _ => Ok(()),
    }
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
    parts.extend(searches.into_iter().map(|part| part.timed(true)));
    Ok(parts)
}

fn model(_: Settings) -> Result<Vec<Part>> {
    let mut check = cargo("test --locked --manifest-path tests/model/Cargo.toml --target-dir target/model");
    Ok(vec![Part::new("tests/model", move || must_pass(&mut check))])
}

fn cluster(settings: Settings) -> Result<Vec<Part>> {
    let filter = format!("sweep:: --skip {UPGRADE_TESTS} --skip {BACKUP_TESTS}");
    tests(&settings.select("cluster"), &filter, &[])
}

fn upgrade(settings: Settings) -> Result<Vec<Part>> {
    let releases = releases::build_all()?;
    let releases = releases.to_str().ok_or("the path of the releases is not UTF-8")?;
    tests(
        &settings.select("cluster"),
        UPGRADE_TESTS,
        &[("ISX_RELEASES", releases)],
    )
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

fn fuzz(settings: Settings) -> Result<Vec<Part>> {
    let selection = settings.select("offline");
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
        Part::new(name, search).timed(true)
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
    let selection = settings.select("cluster");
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
        script("python3", "outside/api.py", &seconds).timed(true),
        script("python3", "outside/console.py", ""),
        script("python3", "outside/proxy.py", ""),
        script("python3", "outside/openapi_types.py", ""),
    ])
}
