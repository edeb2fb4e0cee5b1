//! L4 SERVE: while a machine is half broken, or all are far apart, every shard answers reads and writes within a bound. It breaks if a
//! leader with a slow or full disk stays (mutant `KeepsLeading`), if reads wait for a disk (`ReadsWaitForDisk`), or if timeouts ignore
//! the distance (`GivesUpRounds`, `KeepsItsPace`).
use super::{Property, Violation};
use crate::client::Served;
use crate::fault::Sickness;
use crate::machine::Machine;
use isx_state::time::{Span, Time};

impl Sickness {
    /// How long the cluster may take to adapt.
    pub(crate) fn settles_in(self) -> Span {
        match self {
            Sickness::Far { .. } => Span::secs(5),
            // An election that was under way needs votes that are on disk, and an entry that is.
            Sickness::SlowDisk { everywhere: true, sync } => Span(Span::secs(6).0 + 4 * sync.0),
            Sickness::SlowDisk { .. } | Sickness::NearlyFull { .. } => Span::secs(3),
        }
    }

    /// How long an answer usually takes at most, where that is longer than clients wait before they ask again. A client that waits
    /// for less hears of most of its writes only that they are under way.
    pub(crate) fn answers_within(self) -> Option<Span> {
        match self {
            Sickness::Far { .. } => Some(Span::secs(1)),
            Sickness::SlowDisk { everywhere: true, sync } => Some(Span(2 * sync.0)),
            Sickness::SlowDisk { .. } | Sickness::NearlyFull { .. } => None,
        }
    }

    /// Elections among so many shards, when the cluster has adapted, where no operator moves anything: more are leaders that come
    /// and go.
    pub(crate) fn elections_max(self, shards: u64) -> u64 {
        match self {
            Sickness::Far { .. } => shards,
            Sickness::SlowDisk { everywhere: true, .. } => 1,
            Sickness::SlowDisk { .. } => shards,
            // Leaderships go, and may come back at the end; each copy that moves takes its leadership with it.
            Sickness::NearlyFull { .. } => 4 * shards,
        }
    }

    /// What ninety-nine of a hundred may take then, and any of them: reads, and writes.
    pub(crate) fn bounds(self) -> [[Span; 2]; 2] {
        let one = [Span::millis(800), Span::millis(2_500)];
        match self {
            // To a node, on to the leader, there a round, and back: four round trips where two of them meet a loss.
            Sickness::Far { way, loss: 0, .. } => [[Span(way.0 * 16), Span(way.0 * 50)]; 2],
            // A frame that is lost here is lost for good, unlike one of a stream: the client asks again after two to four seconds.
            Sickness::Far { .. } => [[Span::secs(9), Span::secs(20)]; 2],
            Sickness::SlowDisk { everywhere: false, .. } | Sickness::NearlyFull { .. } => [one; 2],
            // A write waits for the one before it to be synced, and for its own. Reads wait for no disk.
            Sickness::SlowDisk { sync, .. } => [one, [Span(sync.0 * 8), Span(sync.0 * 12)]],
        }
    }
}

/// What is judged: the reads and writes of a run in which something was half broken.
#[derive(Debug, Clone, Copy)]
pub struct Judged {
    /// What was half broken.
    pub sickness: Sickness,
    /// When the cluster had had time to adapt.
    pub settled: Time,
    /// Operators moved shards and froze them, for as long as they liked: what they leave is judged at the end.
    pub are_moved: bool,
}

/// What a run came to while something was half broken.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SickReport {
    /// Reads and writes that began when the cluster had had time to adapt.
    pub served: [usize; 2],
    /// Ninety-nine of a hundred took at most this long.
    pub p99: [Span; 2],
    /// The longest.
    pub longest: [Span; 2],
    /// Elections won meanwhile.
    pub elections: u64,
}

impl Judged {
    /// What began after the cluster had time to adapt was answered within the bounds, and so was what began before and ended
    /// after that.
    pub fn served(&self, served: impl Iterator<Item = Served>) -> Result<SickReport, String> {
        let (sickness, settled) = (self.sickness, self.settled);
        let bounds = sickness.bounds();
        let mut took: [Vec<Span>; 2] = Default::default();
        for served in served.filter(|served| served.to > settled) {
            let span = served.to.since(served.from.max(settled));
            let what = if served.is_write { "a write" } else { "a read" };
            let longest_max = bounds[usize::from(served.is_write)][1];
            if (!served.is_answered || span > longest_max) && !self.are_moved {
                let ended = match served.is_answered {
                    true => "took too long",
                    false => "was not served",
                };
                let ((service, key), from, to) = (&served.entity, served.from, served.to);
                return Err(format!("{what} of {service}/{key} from {from} to {to} {ended}"));
            }
            took[usize::from(served.is_write)].push(span);
        }
        let mut report = SickReport::default();
        for (at, what) in ["reads", "writes"].into_iter().enumerate() {
            took[at].sort_unstable();
            let (count, longest) = (took[at].len(), took[at].last().copied().unwrap_or_default());
            let p99 = took[at].get(count * 99 / 100).copied().unwrap_or_default();
            (report.served[at], report.p99[at], report.longest[at]) = (count, p99, longest);
            if (p99 > bounds[at][0] && !self.are_moved) || count < 8 {
                return Err(format!("of {count} {what} one in a hundred took over {p99}"));
            }
        }
        Ok(report)
    }

    /// So many leaders were elected since the cluster had time to adapt.
    pub fn elections(&self, elections: u64, shards: usize) -> Result<(), String> {
        match elections > self.sickness.elections_max(shards as u64) && !self.are_moved {
            true => Err(format!("{elections} elections since {}", self.settled)),
            false => Ok(()),
        }
    }
}

/// The machines that are `sick` say what is wrong with them, and others do not claim the same.
pub(crate) fn judge_findings(sickness: Sickness, sick: &[usize], machines: &[Machine]) -> Result<(), Violation> {
    let Sickness::SlowDisk { everywhere, .. } = sickness else {
        return Ok(());
    };
    for (number, machine) in machines.iter().enumerate() {
        let Some(process) = &machine.process else { continue };
        let findings = process.node.disk_findings();
        let says = findings.iter().any(|finding| finding.starts_with("disk slow"));
        if says != (everywhere || sick.contains(&number)) {
            let text = format!("{sickness:?}, and {} says {findings:?}", machine.id);
            return Err(Violation::new(Property::Serve, text));
        }
    }
    Ok(())
}
