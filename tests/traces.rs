//! What 200 fixed seeds come to, event by event, as it is on record in `tests/traces.txt`. A run of the test looks at five of each
//! kind, and at all of them with `ISX_TRACE_SEEDS=25`.
//!
//! A change that is meant to move code and not behaviour leaves every hash as it is. One that is meant to change behaviour
//! records them anew, `ISX_UPDATE=1 cargo test --test traces`, and its commit says what changed and why.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "a test stands in the real world, around the simulated one"
)]
use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

use isx_core::time::Span;
use isx_sim::Options;
use isx_sim::fault::{Fault, Plan};

/// Seeds of each kind of run that are on record.
const SEEDS: u64 = 25;

/// Seeds of each kind that are looked at by default.
const SEEDS_USUAL: u64 = 5;

/// Virtual time of faults. Unit: s.
const SECS: u64 = 8;

/// A kind of run: its name, and what it makes of the usual options.
type Kind = (&'static str, fn(Options) -> Options);

/// Kinds of runs: together they reach every part of a node.
const KINDS: [Kind; 8] = [
    ("usual", |usual| usual),
    ("families", |usual| Options {
        families: true,
        parks: usual.seed.is_multiple_of(2),
        ..usual
    }),
    ("indexes", |usual| Options {
        families: true,
        indexes: true,
        ..usual
    }),
    ("visits", |usual| Options { visits: true, ..usual }),
    ("hedges", |usual| Options { hedges: true, ..usual }),
    ("loss", |usual| Options {
        nodes: 4,
        plan: Some(Plan {
            conducts: true,
            ..Plan::only(&[Fault::Wipe, Fault::Crash, Fault::Isolate])
        }),
        ..usual
    }),
    ("leaps", |usual| Options {
        plan: Some(Plan::only(&[Fault::Leap, Fault::Leap, Fault::Crash, Fault::Isolate])),
        ..usual
    }),
    ("rot", |usual| Options {
        plan: Some(Plan::only(&[Fault::Rot, Fault::Crash, Fault::Isolate])),
        ..usual
    }),
];

/// One line for each run, in the order of the record.
fn traces(seeds: u64) -> String {
    let runs: Vec<(&str, Options)> = KINDS
        .iter()
        .flat_map(|(name, of)| {
            (1..=seeds).map(move |seed| {
                let usual = Options {
                    span: Span::secs(SECS),
                    ..Options::new(seed)
                };
                (*name, of(usual))
            })
        })
        .collect();
    let next = AtomicUsize::new(0);
    let lines = Mutex::new(vec![String::new(); runs.len()]);
    let jobs = std::thread::available_parallelism().map_or(1, |n| n.get());
    std::thread::scope(|scope| {
        for _ in 0..jobs {
            scope.spawn(|| {
                while let Some((at, (name, options))) = {
                    let at = next.fetch_add(1, Ordering::Relaxed);
                    runs.get(at).map(|run| (at, run))
                } {
                    let came_to = match isx_sim::run(options) {
                        Ok(report) => format!("{:016x} {} events", report.hash, report.events),
                        Err(failure) => format!("{:?}", failure.violation.property),
                    };
                    let line = format!("{name} {} {came_to}", options.seed);
                    lines.lock().unwrap_or_else(PoisonError::into_inner)[at] = line;
                }
            });
        }
    });
    lines.into_inner().unwrap_or_else(PoisonError::into_inner).join("\n") + "\n"
}

#[test]
fn traces_are_those_on_record() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../../tests/traces.txt"));
    if std::env::var("ISX_UPDATE").is_ok() {
        std::fs::write(path, traces(SEEDS)).expect("the record can be written");
    }
    let recorded = std::fs::read_to_string(path).expect("there is a record");
    assert_eq!(recorded.lines().count(), KINDS.len() * SEEDS as usize);
    let known: BTreeSet<&str> = recorded.lines().collect();
    let seeds = match std::env::var("ISX_TRACE_SEEDS") {
        Ok(text) => text.parse().expect("ISX_TRACE_SEEDS is a number"),
        Err(_) => SEEDS_USUAL,
    };
    let found = traces(seeds);
    let differ: Vec<&str> = found.lines().filter(|line| !known.contains(line)).collect();
    assert!(
        differ.is_empty(),
        "not on record:\n{}\nBehaviour has changed. Where that is meant: ISX_UPDATE=1 cargo test --test traces",
        differ.join("\n")
    );
}
