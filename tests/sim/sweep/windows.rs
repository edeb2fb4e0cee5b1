//! Searches for a crash in every window.
use super::parts::{Part, in_parts};
use crate::runner::{in_parallel, options, outcome};
use crate::windows::dying_in;
use isx_sim::{Step, Window};

in_parts!(every_crash_window_is_met_and_survived: part_1 part_2 part_3 part_4);
fn every_crash_window_is_met_and_survived(part: Part) {
    in_parallel(part.of_slice(Step::ALL), |step| {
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
