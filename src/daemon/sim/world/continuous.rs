//! Follows the cluster with the collector of isxctl, which is killed again and again, and checks the cuts of its rounds.
//!
//! S4 WHOLE: both ends of every pair in a cut agree, a cut has every write that was acknowledged before its settled round, two bases
//! give the same cut, and the cut of a cluster at rest equals its rows. L2 DRAIN: the frontier moves after the last fault.
use std::collections::BTreeMap;

use isx_protocol::error::WireError;
use isx_protocol::journal::{FollowStep, Gap, JournalStep};
use isx_protocol::schema::index;
use isx_state::backup::audit::Audit;
use isx_state::backup::follow::collector::{Collector, Interruption};
use isx_state::backup::follow::overlay::Overlay;
use isx_state::backup::follow::replay::Replay;
use isx_state::backup::follow::round::{Anchor, Round};
use isx_state::backup::follow::{ask_directory, at_every_shard};
use isx_state::backup::manifest::{Chunk, Manifest};
use isx_state::backup::record::{self, Record};
use isx_state::backup::{Cluster, json};
use isx_state::time::{Span, Time};

use super::World;
use super::backups::{Rows, broken};
use super::standby::Source;
use crate::check::{Property, Violation, judge_stamps};

/// The records of each shard.
pub(super) type Lines = Vec<Vec<u8>>;

/// One journal at the destination.
#[derive(Default)]
pub(super) struct Continuous {
    collector: Option<Collector>,
    rounds: Vec<Round>,
    /// For each round: the versions that were acknowledged before it began.
    acknowledged: Vec<BTreeMap<String, u64>>,
    /// The first base and the latest one.
    bases: Vec<Base>,
    /// Follows the rounds from the latest base on.
    restorer: Option<Restorer>,
    /// Checked cuts, the pending messages in them, and resumed collectors.
    pub(super) counts: [u64; 3],
}

#[derive(Clone)]
struct Base {
    manifest: Manifest,
    lines: Lines,
    anchor: Anchor,
}

struct Restorer {
    base: Base,
    replay: Replay,
    overlay: Overlay,
    next: u64,
    has_base: bool,
}

fn export(rows: &[Rows]) -> Result<Lines, Violation> {
    let lines = rows.iter().map(|rows| record::export(rows).map(|(lines, _)| lines));
    lines.collect::<Result<_, _>>().map_err(broken)
}

/// The records by service, in an order that does not depend on the shards.
fn sorted<'a>(manifest: &'a Manifest, lines: &'a Lines) -> Vec<(&'a str, &'a str)> {
    let mut all = Vec::new();
    for (shard, lines) in manifest.shards.iter().zip(lines) {
        let text = |line| str::from_utf8(line).expect("JSON");
        all.extend(json::lines(lines).map(|line| (shard.range.service(), text(line))));
    }
    all.sort_unstable();
    all
}

fn compare(what: &str, left: &[(&str, &str)], right: &[(&str, &str)]) -> Result<(), Violation> {
    let lacking = |one: &[(&str, &str)], other: &[(&str, &str)]| {
        let found = one.iter().find(|line| other.binary_search(line).is_err());
        found.map(|line| format!("{line:?}"))
    };
    match left == right {
        true => Ok(()),
        false => Err(broken(format!(
            "{what}: {:?} against {:?}",
            lacking(left, right),
            lacking(right, left)
        ))),
    }
}

impl Restorer {
    fn new(base: &Base, until_ms: u64) -> Self {
        Self {
            base: base.clone(),
            replay: Replay::until(until_ms),
            overlay: Overlay::over(&base.manifest),
            next: base.anchor.first,
            has_base: false,
        }
    }

    /// Returns whether there is a new cut that contains the base.
    fn catch_up(&mut self, rounds: &[Round]) -> Result<bool, Violation> {
        let (anchor, mut is_new) = (self.base.anchor, false);
        while !(self.has_base && self.replay.is_done())
            && let Some(round) = rounds.get(self.next as usize - 1)
        {
            if self.next <= anchor.before {
                self.replay.skip(round.clone()).map_err(broken)?;
            } else if let Some(cut) = self.replay.add(round.clone()).map_err(broken)? {
                is_new |= !cut.entries.is_empty() || !self.has_base;
                self.has_base = self.replay.frontier.settled >= anchor.needs();
                self.overlay.apply(cut).map_err(broken)?;
            }
            self.next += 1;
        }
        Ok(is_new && self.has_base)
    }

    fn backup(&self) -> Result<(Manifest, Lines), Violation> {
        let (base, mut all) = (&self.base, Vec::new());
        let mut manifest = Manifest {
            id: format!("{}.{}", base.manifest.id, self.next),
            catalog: self.overlay.catalog.clone(),
            shards: self.overlay.shards(&base.manifest),
            ..base.manifest.clone()
        };
        for shard in &mut manifest.shards {
            let at = base.manifest.shards.iter().position(|old| old.range == shard.range);
            let mut lines = at
                .filter(|_| !shard.chunks.is_empty())
                .map_or(Vec::new(), |at| base.lines[at].clone());
            if let Some(mut merger) = self.overlay.merger(&shard.range) {
                lines = merger.merge(&lines).map_err(broken)?;
                while let Some(rest) = merger.rest().map_err(broken)? {
                    lines.extend(rest);
                }
            }
            shard.chunks = vec![Chunk {
                records: json::lines(&lines).count() as u64,
                ..Chunk::default()
            }];
            all.push(lines);
        }
        let ranges = manifest.shards.iter().map(|shard| &shard.range);
        manifest.catalog.check_coverage(ranges).map_err(broken)?;
        Ok((manifest, all))
    }

    /// Returns the number of pending messages. `settled` must be that of a valid cut.
    fn check(&self, mut unseen: BTreeMap<String, u64>) -> Result<u64, Violation> {
        let ((manifest, lines), mut audit) = (self.backup()?, Audit::default());
        for (shard, lines) in manifest.shards.iter().zip(&lines) {
            for line in json::lines(lines) {
                let record = Record::parse(line, &shard.range).map_err(broken)?;
                audit.add(shard.range.service(), &record);
                if record
                    .live()
                    .is_some_and(|entity| Some(&entity.version) >= unseen.get(&record.key))
                {
                    unseen.remove(&record.key);
                }
            }
        }
        if !unseen.is_empty() {
            return Err(broken(format!("a cut lacks these acknowledged versions: {unseen:?}")));
        }
        let (_, messages) = audit
            .check()
            .map_err(|why| broken(format!("in cut {}, {why}", manifest.id)))?;
        Ok(messages)
    }
}

async fn begin(tool: &impl Cluster) -> Result<Collector, WireError> {
    let (follower, _) = ask_directory(tool, FollowStep::Show).await?;
    let (collector, after, previous) = ("sim".to_owned(), follower.reports, follower.journal);
    ask_directory(tool, FollowStep::Claim { collector, after }).await?;
    let collector = "sim".to_owned();
    let journal = ask_directory(tool, FollowStep::Begin { collector, previous })
        .await?
        .0
        .journal;
    at_every_shard(tool, JournalStep::Start { journal }).await?;
    Ok(Collector::new(journal))
}

impl World {
    pub(super) fn collect_until(&mut self, end: Time) -> Result<(), Violation> {
        while self.schedule.now() < end {
            let longest_ms = [5, 60, 60, 400][self.fault_rng.usize(..4)];
            let pause = Span::millis(self.fault_rng.u64(..=longest_ms));
            self.run_to(self.schedule.now() + pause)?;
            let is_killed = self.fault_rng.u32(..12) == 0;
            let wants_base = self.fault_rng.u32(..25) == 0;
            self.collect_once(is_killed, wants_base)?;
        }
        Ok(())
    }

    /// A collector that `is_killed` dies during its pass, or before it has stored the round.
    fn collect_once(&mut self, is_killed: bool, wants_base: bool) -> Result<(), Violation> {
        let own = &mut self.backups.continuous;
        let collector = match (own.collector.take(), own.rounds.last()) {
            (Some(collector), _) => Some(collector),
            (None, Some(last)) => {
                let mut collector = Collector::new(last.header.journal);
                let mut pending = own.rounds[last.header.frontier.first_pending as usize - 1..].iter();
                pending.try_for_each(|round| collector.resume(round)).map_err(broken)?;
                own.counts[2] += 1;
                Some(collector)
            }
            (None, None) => self.run_tool(u32::MAX, async |tool| begin(tool).await)?.ok(),
        };
        let Some(mut collector) = collector else {
            return Ok(());
        };
        let acknowledged = self.backups.acknowledged.clone();
        let requests = if is_killed { self.fault_rng.u32(1..8) } else { u32::MAX };
        let is_needed = self
            .backups
            .continuous
            .restorer
            .as_ref()
            .is_none_or(|restorer| !restorer.has_base);
        let collected = self.run_tool(requests, async |tool| {
            collector.collect(tool, || tool.wall_ms(), is_needed).await
        })?;
        let own = &mut self.backups.continuous;
        match collected {
            // A node that has met no journal since its start can lead the shard of a new service, which a new index is too.
            Err(Interruption::Gap(range, Gap::LateStart))
                if !self.visitors.is_empty() || index::parts(range.service()).is_some() =>
            {
                *own = Continuous {
                    counts: own.counts,
                    ..Continuous::default()
                };
                return Ok(());
            }
            Err(gap @ Interruption::Gap(..)) => return Err(broken(gap)),
            _ if is_killed => return Ok(()),
            Ok(Some(round)) => {
                own.rounds
                    .push(Round::decode(&round.encode()).ok_or_else(|| broken("a round cannot be read"))?);
                own.acknowledged.push(acknowledged);
            }
            Ok(None) | Err(Interruption::Cluster(_)) => {}
        }
        own.collector = Some(collector);
        if let Some(restorer) = &mut own.restorer
            && restorer.catch_up(&own.rounds)?
        {
            own.counts[0] += 1;
            own.counts[1] += restorer.check(own.acknowledged[restorer.replay.frontier.settled as usize - 1].clone())?;
        }
        let is_in_use = own.restorer.as_ref().is_some_and(|restorer| restorer.has_base);
        if own.bases.is_empty() || wants_base && is_in_use {
            self.take_base()?;
        }
        Ok(())
    }

    fn take_base(&mut self) -> Result<(), Violation> {
        let Some(last) = self.backups.continuous.rounds.last() else {
            return Ok(());
        };
        let anchor = Anchor {
            journal: last.header.journal,
            before: last.header.number,
            first: last.header.frontier.first_pending,
            after: last.header.number,
        };
        if let Some((manifest, lines)) = self.fresh_backup()? {
            let (own, base) = (
                &mut self.backups.continuous,
                Base {
                    manifest,
                    lines,
                    anchor,
                },
            );
            own.restorer = Some(Restorer::new(&base, u64::MAX));
            own.bases.truncate(1);
            own.bases.push(base);
        }
        Ok(())
    }

    fn fresh_backup(&mut self) -> Result<Option<(Manifest, Lines)>, Violation> {
        self.backups.latest = None;
        self.back_up(u32::MAX)?;
        let mut latest = self.backups.latest.take();
        latest
            .iter_mut()
            .for_each(|(manifest, _)| manifest.cluster = "source".to_owned());
        latest
            .map(|(manifest, rows)| Ok((manifest, export(&rows)?)))
            .transpose()
    }

    /// After the last fault. Leaves the cut of a random time as the backup to restore.
    pub(super) fn judge_cuts(&mut self) -> Result<(), Violation> {
        self.compare_cut_with_rows()?;
        let own = &self.backups.continuous;
        // A dropped service is no cause of the entries of its successor.
        if self.visitors.is_empty() {
            judge_stamps(&own.rounds)?;
        }
        let (first, last) = (&own.bases[0], &own.bases[own.bases.len() - 1]);
        let time_of = |number: u64| own.rounds[number as usize - 1].header.ended_ms;
        let (from_ms, to_ms) = (time_of(first.anchor.needs()), time_of(own.rounds.len() as u64));
        let mut chosen = None;
        for attempt in 0..4 {
            // Most of the later times are those of a cluster at rest.
            let until_ms = [to_ms, from_ms + (self.fault_rng.u64(..=to_ms - from_ms) >> attempt)][attempt.min(1)];
            let (mut early, mut late) = (Restorer::new(first, until_ms), Restorer::new(last, until_ms));
            if !early.catch_up(&own.rounds)? {
                continue;
            }
            early.check(BTreeMap::new())?;
            let cut = early.backup()?;
            if late.catch_up(&own.rounds)? && early.next == late.next && until_ms >= time_of(last.anchor.before) {
                let other = late.backup()?;
                compare(
                    "two bases give different cuts",
                    &sorted(&cut.0, &cut.1),
                    &sorted(&other.0, &other.1),
                )?;
            }
            chosen = Some(cut);
        }
        let (manifest, lines) = chosen.ok_or_else(|| broken("no time can be restored"))?;
        let mut rows = Vec::new();
        for (shard, lines) in manifest.shards.iter().zip(&lines) {
            let row = |line| Record::parse(line, &shard.range).map(|record| record.into_row(&shard.range, 0, 0));
            rows.push(json::lines(lines).map(row).collect::<Result<_, _>>().map_err(broken)?);
        }
        // Every other run feeds a standby instead, and stops it while the faults still lasted.
        let count = self.fault_rng.usize(..=own.rounds.len()).max(own.rounds.len() / 2);
        let (rounds, mut restorer) = (own.rounds[..count].to_vec(), Restorer::new(first, u64::MAX));
        if self.fault_rng.bool() && restorer.catch_up(&rounds)? {
            self.backups.source = Some(Source {
                base: (first.manifest.clone(), first.lines.clone()),
                anchor: first.anchor,
                expected: restorer.backup()?,
                rounds,
            });
        }
        self.backups.latest = Some((manifest, rows));
        Ok(())
    }

    /// Collects between two backups. If those are equal, the latest cut must equal them.
    fn compare_cut_with_rows(&mut self) -> Result<(), Violation> {
        for _ in 0..40 {
            let before = self.fresh_backup()?;
            let since = self.backups.continuous.rounds.len() as u64;
            for _ in 0..4 {
                self.collect_once(false, false)?;
            }
            let (after, own) = (self.fresh_backup()?, &self.backups.continuous);
            let is_current = |restorer: &&Restorer| {
                let replay = &restorer.replay;
                restorer.has_base && (replay.is_current() || replay.frontier.is_cut && replay.frontier.settled > since)
            };
            if let (Some(before), Some(after), Some(restorer)) =
                (before, after, own.restorer.as_ref().filter(is_current))
                && sorted(&before.0, &before.1) == sorted(&after.0, &after.1)
            {
                let cut = restorer.backup()?;
                return compare(
                    "the last cut differs from the rows",
                    &sorted(&cut.0, &cut.1),
                    &sorted(&after.0, &after.1),
                );
            }
            self.run_to(self.schedule.now() + Span::millis(300))?;
        }
        Err(Violation::new(
            Property::Drain,
            "the frontier does not reach a cluster at rest".to_owned(),
        ))
    }
}
