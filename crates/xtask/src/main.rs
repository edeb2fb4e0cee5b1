//! Chores of the repository. `cargo xtask shape` measures the structure of the code and fails where a figure is over its bound.
//! `cargo xtask sweep` runs simulations for hours.
mod imports;
mod shape;

use std::process::{Command, ExitCode};

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    match words.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["shape"] => shape::run(false),
        ["shape", "--all"] => shape::run(true),
        ["sweep", "--hours", hours] if minutes(hours) > 0 => sweep(minutes(hours)),
        _ => {
            eprintln!("usage: cargo xtask shape [--all]\n  --all  names everything that each figure counts");
            eprintln!(
                "usage: cargo xtask sweep --hours N\n  runs simulations from the seed ISX_SIM_FIRST on, and keeps those that fail"
            );
            ExitCode::from(2)
        }
    }
}

/// 0 for text that is no positive number.
fn minutes(hours: &str) -> u64 {
    hours.parse().map_or(0, |hours: f64| (hours * 60.0).ceil() as u64)
}

/// Optimised, and with the assertions of a release build only.
fn sweep(minutes: u64) -> ExitCode {
    let status = Command::new(env!("CARGO"))
        .args("test --profile sweep --package isx-sim --test simulation -- all_kinds_in_turn --nocapture".split(' '))
        .env("ISX_SWEEP_MINUTES", minutes.to_string())
        .env("ISX_SIM_SEEDS", "250")
        .status();
    match status.expect("cargo runs").success() {
        true => ExitCode::SUCCESS,
        false => ExitCode::FAILURE,
    }
}
