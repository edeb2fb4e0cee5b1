//! Every pair of faults. Both strike again and again in one run, without other faults or random operators.
use isx_sim::fault::{Fault, Plan};
use isx_sim::{Engine, Options, Report};
use isx_state::time::Span;

const FAULTS: [Fault; 12] = [
    Fault::Wipe,
    Fault::Rot,
    Fault::DamagedTail,
    Fault::OldImage,
    Fault::FullDisk,
    Fault::SlowDisk,
    Fault::Partition,
    Fault::StalledLink,
    Fault::Split,
    Fault::Merge,
    Fault::Move,
    Fault::Drain,
];

/// Each two faults, and two losses. The other faults meet themselves in every run that has them.
pub fn all() -> Vec<[Fault; 2]> {
    let pairs = (0..FAULTS.len())
        .flat_map(|first| (first + 1..FAULTS.len()).map(move |second| [FAULTS[first], FAULTS[second]]));
    pairs.chain([[Fault::Wipe; 2]]).collect()
}

/// Seeds go through the pairs in turn.
pub fn of(seed: u64) -> [Fault; 2] {
    let all = all();
    all[seed as usize % all.len()]
}

pub fn loses_two_nodes(pair: [Fault; 2]) -> bool {
    matches!(pair, [Fault::Wipe, Fault::Wipe | Fault::OldImage])
}

pub fn took_effect(report: &Report) -> bool {
    let pair = of(report.seed);
    pair.iter().all(|fault| report.struck.contains_key(fault)) && (report.lost || !loses_two_nodes(pair))
}

pub fn run(usual: Options) -> Options {
    let (pair, round) = (of(usual.seed), usual.seed as usize / all().len());
    let ends_with_second_loss = loses_two_nodes(pair);
    Options {
        nodes: 4 + round % 2,
        shards: 3,
        engine: Some(Engine::Model),
        follows: false,
        // Only scrubbing finds a damaged row that no request reads.
        compares: pair.contains(&Fault::Rot),
        plan: Some(Plan {
            aimed: 500,
            gap_max: Span::millis(800),
            length_max: Span::millis(1_500),
            checkpoint_every: Span::secs(if pair.contains(&Fault::Rot) { 1 } else { 5 }),
            log_tail: [60, 300, 20_000][round % 3],
            has_operators: false,
            ends_with_second_loss,
            ..Plan::only(&pair[usize::from(ends_with_second_loss)..])
        }),
        ..usual
    }
}
