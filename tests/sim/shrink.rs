//! Reduces a failed run to a smaller one that fails in the same way.
use crate::runner::options;
use isx_sim::Options;
use isx_sim::fault::{Fault, Plan};
use isx_state::time::Span;

/// Any change makes another run of a seed, so a smaller world gets this many seeds to show the failure.
const SEEDS_PER_STEP: u64 = 4;

/// Takes away time, nodes and kinds of faults for as long as some seed still breaks the same property.
pub fn shrink(mut run: Options, is_broken: impl Fn(&Options) -> bool) -> Options {
    let fails = |smaller: Options| {
        let mut runs = (smaller.seed..smaller.seed + SEEDS_PER_STEP).map(|seed| Options {
            seed,
            ..smaller.clone()
        });
        runs.find(&is_broken)
    };
    while let Some(found) = smaller(&run).into_iter().find_map(fails) {
        run = found;
    }
    run
}

/// Runs that each lack one thing.
fn smaller(run: &Options) -> Vec<Options> {
    let plan = run.faults();
    let same = || Options {
        plan: Some(plan.clone()),
        ..run.clone()
    };
    let mut runs = Vec::new();
    if run.span > Span::secs(3) {
        runs.push(Options {
            span: Span(run.span.0 / 2),
            ..same()
        });
    }
    if run.nodes != 3 && !plan.kinds.contains(&Fault::Wipe) {
        runs.push(Options { nodes: 3, ..same() });
    }
    for kind in Fault::ALL.iter().filter(|kind| plan.kinds.contains(kind)) {
        let mut plan = plan.clone();
        plan.kinds.retain(|other| other != kind);
        runs.push(Options {
            plan: Some(plan),
            ..same()
        });
    }
    runs
}

#[test]
fn a_failure_shrinks_to_the_fault_that_shows_it() {
    let run = Options {
        nodes: 5,
        plan: Some(Plan::only(&[
            Fault::Crash,
            Fault::Crash,
            Fault::WallClock,
            Fault::Drift,
        ])),
        ..options(1, 20)
    };
    let small = shrink(run, |run| run.faults().kinds.contains(&Fault::Crash));
    assert_eq!((small.nodes, &small.faults().kinds[..]), (3, &[Fault::Crash; 2][..]));
    assert!(small.span <= Span::secs(3), "{}", small.span);
    assert!(isx_sim::story(&small).iter().any(|line| line.contains("Crash")));
}
