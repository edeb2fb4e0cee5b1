//! Crash windows: processes die at one moment of one step of a protocol, whenever they come there.
use isx_sim::fault::Plan;
use isx_sim::{Options, Step, Window};
use isx_state::time::Span;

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
