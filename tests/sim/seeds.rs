//! The quick and slow tiers. They assert only what holds for every seed; `sweep::coverage` counts what the runs reach.
use crate::kinds::Kind;
use crate::runner::{assert_all_pass, options, outcome, seeds, variable};

#[test]
fn short_runs_of_each_kind_pass() {
    let runs = |&kind: &Kind| seeds(1).map(move |seed| (kind, kind.run(options(seed, 4))));
    // A run with a half-broken machine cannot be short.
    assert_all_pass(
        Kind::ALL
            .iter()
            .flat_map(runs)
            .filter(|(_, run)| run.faults().sick.is_none()),
    );
}

#[test]
#[ignore = "slow"]
fn full_runs_of_each_kind_pass() {
    // Each seed of `OneFault` is another fault.
    let count = |kind: Kind| kind.seeds().div_ceil(if kind == Kind::OneFault { 1 } else { 8 });
    let runs = |&kind: &Kind| seeds(count(kind)).map(move |seed| (kind, kind.of(seed)));
    assert_all_pass(Kind::ALL.iter().flat_map(runs));
}

fn assert_repeats(seed: u64, secs: u64) {
    let run = || outcome(&options(seed, secs)).map(|report| report.hash);
    assert_eq!(run(), run(), "seed {seed} had two traces");
}

#[test]
fn a_seed_is_one_run() {
    assert_repeats(variable("ISX_SEED", 3), 3);
}

#[test]
#[ignore = "slow"]
fn a_seed_is_one_run_on_both_engines() {
    assert_repeats(3, 15);
    // Seeds that end in 9 use redb.
    assert_repeats(19, 15);
}
