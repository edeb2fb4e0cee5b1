//! Shards that stand still for a merge which does not come about.
use super::*;

/// Merges half of whose conductors die behind the seal. Only the sealed shards themselves take the seals back: 20 s
/// after the last fault none is left.
fn forsaken(seed: u64, secs: u64) -> Options {
    let plan = Plan::drawn(seed);
    Options {
        plan: Some(Plan {
            conducts: true,
            forsaken: 500,
            ..plan
        }),
        ..options(seed, secs)
    }
}

#[test]
fn forsaken_shards_serve_again() {
    let secs = variable("ISX_SIM_SECS", 40);
    let (first, count) = seeds(20);
    let (reports, failures) = sweep("forsaken_shards_serve_again", (first, count), |seed| {
        forsaken(seed, secs)
    });
    let sum = |what: usize| reports.iter().map(|report| report.operations[what]).sum::<usize>();
    let (seals, merges, unseals) = (sum(1), sum(2), sum(3));
    println!(
        "{} seeds of {secs} s: {seals} freezes, {merges} merges, {unseals} thaws",
        reports.len()
    );
    assert!(
        failures.is_empty(),
        "{} of {count} seeds failed: {failures:?}",
        failures.len()
    );
    assert!(
        reports.len() < 10 || (merges > 0 && unseals > merges / 4),
        "too little happened"
    );
}

/// A planted bug: a sealed shard serves again when its time is up, although its left neighbour may have the merge in its log
/// and no replica to apply it yet.
#[test]
fn finds_a_thaw_without_a_proof() {
    let plan = Plan {
        slow_disks: true,
        unseal_after: Span::millis(200),
        // Where it leads the left shard as well, the merge is in the others' logs when it dies.
        forsaken: 700,
        ..Plan::only(&[Fault::Isolate, Fault::Pause, Fault::SlowDisk, Fault::StalledDisk])
    };
    finds(
        PlantedBug::UnsealsUnproven,
        plan,
        &[
            Property::Cover,
            Property::Lin,
            Property::Same,
            Property::Lead,
            Property::CatchUp,
            Property::Back,
        ],
    );
}
