//! Runs simulations on all cores, and reports those that fail.
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use crate::kinds::Kind;
use isx_sim::check::Property;
use isx_sim::{Options, Report};
use isx_state::time::Span;

pub fn variable(name: &str, otherwise: u64) -> u64 {
    match std::env::var(name) {
        Ok(text) => text
            .parse()
            .unwrap_or_else(|_| panic!("{name} is `{text}`, which is no number")),
        Err(_) => otherwise,
    }
}

pub fn options(seed: u64, secs: u64) -> Options {
    Options {
        span: Span::secs(secs),
        print: variable("ISX_SIM_TRACE", 0) == 1,
        ..Options::new(seed)
    }
}

/// What a run came to; a panic inside a node counts as a failure like another.
pub fn outcome(options: &Options) -> Result<Report, (Option<Property>, String)> {
    match catch_unwind(AssertUnwindSafe(|| isx_sim::run(options))) {
        Ok(Ok(report)) => Ok(report),
        Ok(Err(failure)) => Err((Some(failure.violation.property), failure.to_string())),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|text| text.to_string()));
            Err((
                None,
                format!("seed {} panicked: {}", options.seed, text.unwrap_or_default()),
            ))
        }
    }
}

/// The seeds that the environment selects, or `count` seeds from 1 on.
pub fn seeds(count: u64) -> Range<u64> {
    let (first, count) = match std::env::var("ISX_SEED") {
        Ok(_) => (variable("ISX_SEED", 0), 1),
        Err(_) => (variable("ISX_SIM_FIRST", 1), variable("ISX_SIM_SEEDS", count)),
    };
    first..first + count
}

/// Maps the items on several threads, and keeps their order.
pub fn in_parallel<T: Sync, R: Send + Sync>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get() as u64);
    let slots: Vec<_> = items.iter().map(|item| (item, OnceLock::new())).collect();
    let next = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for _ in 0..variable("ISX_SIM_JOBS", cores).max(1) {
            scope.spawn(|| {
                while let Some((item, slot)) = slots.get(next.fetch_add(1, Ordering::Relaxed)) {
                    slot.get_or_init(|| work(item));
                }
            });
        }
    });
    slots.into_iter().filter_map(|(_, slot)| slot.into_inner()).collect()
}

/// The error ends with the command that repeats the run.
pub fn check(kind: Kind, run: &Options) -> Result<Report, String> {
    outcome(run).map_err(|(_, text)| {
        let (seed, secs) = (run.seed, run.span.as_millis() / 1_000);
        format!(
            "{kind:?}: {text}\nrepeat it: ISX_KIND={kind:?} ISX_SEED={seed} ISX_SIM_SECS={secs} ISX_SIM_TRACE=1 \
             cargo test --workspace --test sim -- --ignored --nocapture sweep::outcomes\n"
        )
    })
}

pub fn assert_all_pass(runs: impl Iterator<Item = (Kind, Options)>) -> Vec<Report> {
    assert_no_failure(in_parallel(&Vec::from_iter(runs), |(kind, run)| check(*kind, run)))
}

pub fn assert_no_failure(results: Vec<Result<Report, String>>) -> Vec<Report> {
    let failures: Vec<&str> = results
        .iter()
        .filter_map(|result| Some(result.as_ref().err()?.as_str()))
        .collect();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
    results.into_iter().flatten().collect()
}
