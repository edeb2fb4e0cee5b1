//! Crash windows: processes die at one moment of one step of a protocol, whenever they come there.
use super::*;

/// Nothing else goes wrong; operators split, move and merge meanwhile.
pub fn dying_in(windows: Vec<Window>, usual: Options) -> Options {
    let has = |steps: &[Step]| windows.iter().any(|window| steps.contains(&window.step));
    let mut plan = Plan {
        log_tail: 40,
        ..Plan::none()
    };
    if has(&[Step::Unsealed]) {
        // Few merges are given up unless their conductor dies.
        (plan.forsaken, plan.unseal_after) = (700, Span::millis(200));
    }
    if has(&[Step::Checkpoint]) {
        plan.checkpoint_every = Span::secs(1);
    }
    let visits = has(&[Step::Born, Step::Closed, Step::Dropped]);
    // On three nodes all neighbours can be merged; with a fourth replicas can move.
    let nodes = if has(&[Step::Sealed, Step::Unsealed, Step::Merged]) && !usual.seed.is_multiple_of(4) {
        3
    } else {
        4
    };
    Options {
        nodes,
        visits,
        hurries: true,
        plan: Some(Plan { windows, ..plan }),
        ..usual
    }
}

/// The windows of two steps, in an order that the seed draws.
pub fn of_two_steps(seed: u64) -> Vec<Window> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut windows = Vec::new();
    for step in rng.choose_multiple(Step::ALL.iter(), 2) {
        let mut own: Vec<Window> = step.windows().collect();
        rng.shuffle(&mut own);
        windows.extend(own);
    }
    windows
}

/// Each window is met in some run, and the cluster survives it.
#[test]
fn every_crash_window_is_met_and_survived() {
    for step in Step::ALL {
        let mut left: Vec<Window> = step.windows().collect();
        let mut seeds = 1..=80;
        while !left.is_empty() {
            // What no run shows is no window, or nothing leads there any more.
            let seed = seeds.next().unwrap_or_else(|| panic!("no process died in {left:?}"));
            let report = outcome(&dying_in(left.clone(), options(seed, 15)))
                .unwrap_or_else(|(_, text)| panic!("{step:?}: {text}"));
            left.retain(|window| !report.windows.contains_key(window));
        }
        println!("{step:?}: all windows were met in {} runs", seeds.start() - 1);
    }
}

/// A planted bug: after a split the left half does not see to it that the split is on disk as committed, before the right half begins to
/// write. Its first acknowledgement shows it.
#[test]
fn finds_a_split_that_is_forgotten_before_its_half() {
    let properties = [Property::Told];
    search(PlantedBug::SplitIsNotPinned, 40, &properties, |seed| {
        let phase = [Phase::Synced, Phase::Told][seed as usize % 2];
        let step = Step::Split;
        dying_in(vec![Window { step, phase }], options(seed, 15))
    });
}
