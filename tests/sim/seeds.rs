//! Runs of each kind. These tests assert only what holds for every seed; `sweep::coverage` counts what the runs reach.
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

mod sweep {
    use std::time::{Duration, Instant};

    use crate::kinds::Kind;
    use crate::runner::{assert_no_failure, check, in_parallel, seeds, variable};

    /// Each round runs further seeds of every kind. The first round is always complete; others follow until `ISX_CHECK_SECS` are over.
    #[test]
    #[ignore = "sweep"]
    fn full_runs_of_each_kind_pass() {
        let (began, limit) = (Instant::now(), Duration::from_secs(variable("ISX_CHECK_SECS", 0)));
        let mut passed = 0;
        for round in (0..).take_while(|&round| round == 0 || began.elapsed() < limit) {
            let runs_of = |&kind: &Kind| {
                // Each seed of `OneFault` is another fault.
                let first = seeds(kind.seeds().div_ceil(if kind == Kind::OneFault { 1 } else { 8 }));
                let offset = round * (first.end - first.start);
                first.map(move |seed| (kind, kind.of(seed + offset)))
            };
            let results = in_parallel(&Vec::from_iter(Kind::ALL.iter().flat_map(runs_of)), |(kind, run)| {
                (round == 0 || began.elapsed() < limit).then(|| check(*kind, run))
            });
            passed += assert_no_failure(results.into_iter().flatten().collect()).len();
            println!("{passed} runs passed in {} s", began.elapsed().as_secs());
        }
    }
}
