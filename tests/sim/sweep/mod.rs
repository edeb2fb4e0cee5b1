//! The long searches of `cargo xtask sweep`, and the tests that its other commands call.
mod coverage;
mod pairs;
mod parts;
mod search;
mod windows;

use crate::focused;
use crate::kinds::Kind;
use crate::runner::{in_parallel, options, outcome, seeds};
use isx_sim::check::Property;
use isx_sim::fault::Plan;
use isx_sim::{Engine, Options};

/// Runs `ISX_KIND`, or all kinds. `cargo xtask mutants` and `same-traces` read the lines that start with `outcome`.
#[test]
#[ignore = "sweep"]
fn outcomes() {
    let names = match std::env::var("ISX_KIND") {
        Ok(name) => vec![name],
        Err(_) => Kind::ALL.iter().map(|kind| format!("{kind:?}")).collect(),
    };
    let runs: Vec<_> = names
        .iter()
        .flat_map(|name| seeds(8).map(move |seed| (name, focused::named(name, seed))))
        .collect();
    let results = in_parallel(&runs, |(_, run)| outcome(run));
    for ((name, run), result) in runs.iter().zip(&results) {
        print!("\noutcome {name} {}: ", run.seed);
        match result {
            Ok(report) => println!("pass {:016x}\n{report:?}", report.hash),
            Err((Some(property), text)) => println!("{property}\n{text}"),
            Err((None, text)) => println!("panic\n{text}"),
        }
    }
    assert!(results.iter().all(Result::is_ok), "a run failed");
}

/// With the mutant `SkipsAWrite`, the cluster finds the replicas that differ and replaces them.
#[test]
#[ignore = "sweep"]
fn only_diverged_replicas_are_replaced() {
    use Property::{Drain, Lin, NoFail, Once, Ver};
    let diverges = std::env::var("ISX_MUTANT").is_ok_and(|name| name == "SkipsAWrite");
    let mut found = 0;
    for seed in 1..=12 {
        let run = Options {
            // Two replicas that differ have no majority, and with one of three nodes drained there may be no third.
            nodes: 4,
            engine: Some(Engine::Model),
            plan: Some(Plan::none()),
            follows: false,
            allows_damage: diverges,
            ..options(seed, 30)
        };
        match outcome(&run) {
            Ok(report) => found += report.quarantined,
            // A replica that leads before it is found shows its rows to clients.
            Err((Some(Once | Lin | Ver | NoFail | Drain), _)) if diverges => {}
            Err((_, text)) => panic!("{text}"),
        }
    }
    assert!(
        if diverges { found >= 12 } else { found == 0 },
        "{found} replicas were replaced"
    );
}
