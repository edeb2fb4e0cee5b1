//! Searches for a crash in every window.
use crate::runner::{in_parallel, options, outcome};
use crate::windows::dying_in;
use isx_sim::{Step, Window};

#[test]
#[ignore = "sweep"]
fn every_crash_window_is_met_and_survived() {
    in_parallel(Step::ALL, |step| {
        let mut left: Vec<Window> = step.windows().collect();
        let mut seeds = 1..=400;
        while !left.is_empty() {
            // What no run shows is no window, or nothing leads there any more.
            let seed = seeds.next().unwrap_or_else(|| panic!("no process died in {left:?}"));
            let report = outcome(&dying_in(left.clone(), options(seed, 15)))
                .unwrap_or_else(|(_, text)| panic!("{step:?}: {text}"));
            left.retain(|window| !report.windows.contains_key(window));
        }
        println!("{step:?}: all windows were met in {} runs", seeds.start() - 1);
    });
}
