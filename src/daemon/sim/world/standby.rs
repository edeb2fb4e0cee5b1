//! Feeds the rounds of a run to a standby, whose nodes crash and whose shards split while the tool is killed, and promotes it.
//!
//! S4 WHOLE: the promoted standby has the records of the cut at which it stopped, and a late part of an earlier cut changes nothing.
use isx_protocol::backup::{RestorePhase, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::key::KeyRange;
use isx_protocol::op::Goal;
use isx_protocol::request::Request;
use isx_protocol::standby::StandbyStep;
use isx_state::backup::follow::round::{Anchor, Round};
use isx_state::backup::follow::standby::{self, Standby};
use isx_state::backup::manifest::Manifest;
use isx_state::backup::record::{Data, Record};
use isx_state::backup::restore::Restore;
use isx_state::backup::{Cluster, json, survey};
use isx_state::time::Span;

use super::World;
use super::backups::{Tool, broken};
use super::continuous::Lines;
use crate::check::{Property, Violation};

/// What the destination has, and the backup that its last cut must equal.
pub(super) struct Source {
    pub(super) base: (Manifest, Lines),
    pub(super) anchor: Anchor,
    pub(super) rounds: Vec<Round>,
    pub(super) expected: (Manifest, Lines),
}

/// A record without the numbers that a standby assigns anew.
fn comparable(service: &str, mut record: Record) -> String {
    if let Data::Entity(entity) = &mut record.data {
        entity.schema.revision = 0;
    }
    format!("{service} {}", json::line(&record).escape_ascii())
}

impl Tool<'_> {
    /// One run of `standby follow` on the first `count` rounds, which applies a cut after each `stride` of them.
    async fn follow(
        &self,
        source: &Source,
        (count, stride): (usize, usize),
        is_promotion: bool,
    ) -> Result<(), WireError> {
        let (base, lines) = &source.base;
        if standby::ask(self, 0, StandbyStep::Show).await?.is_none() {
            let manifest = standby::to_load(base);
            let restore = Restore::begin(self, &manifest).await?.without_age();
            for (shard, lines) in manifest.shards.iter().zip(lines) {
                restore.load(shard, 0, lines.clone().into()).await?;
            }
            standby::attach(self, base, source.anchor).await?;
        }
        let own = survey(self).await?;
        let restore = own.restore.expect("it has begun");
        if restore.phase != RestorePhase::Loading {
            return Ok(());
        }
        let step = if is_promotion {
            StandbyStep::Promote
        } else {
            StandbyStep::Show
        };
        let state = standby::ask(self, restore.number, step).await?.expect("it is attached");
        let (first, mut standby) = match state.reached as usize {
            0 => (
                source.anchor.first,
                Standby::at_base(restore, state, base, source.anchor),
            ),
            reached => {
                let first = source.rounds[reached - 1].header.frontier.first_pending;
                (first, Standby::at_cut(restore, state, own.catalog))
            }
        };
        for rounds in source.rounds[..count]
            .get(first as usize - 1..)
            .unwrap_or_default()
            .chunks(stride)
        {
            let added = rounds.iter().try_for_each(|round| standby.add(round.clone()));
            added.map_err(|why| WireError::new(Code::Corrupt, why))?;
            standby.apply(self, "backup", is_promotion).await?;
        }
        Ok(())
    }
}

impl World {
    /// Repeats a command, at first with kills, until it succeeds.
    fn until_done(
        &mut self,
        kills: u32,
        work: impl AsyncFn(&Tool<'_>) -> Result<(), WireError>,
    ) -> Result<(), Violation> {
        for run in 0.. {
            if run == kills + 6 {
                self.heal();
            }
            let requests = if run < kills {
                self.fault_rng.u32(1..25)
            } else {
                u32::MAX
            };
            match self.run_tool(requests, async |tool| work(tool).await)? {
                Ok(()) => break,
                Err(error) if error.code == Code::Corrupt || run == kills + 20 => {
                    return Err(broken(format!("{error}\n{}", self.describe())));
                }
                Err(_) => self.run_to(self.schedule.now() + Span::millis(300))?,
            }
        }
        Ok(())
    }

    pub(super) fn follow_and_promote(&mut self, source: &Source) -> Result<(), Violation> {
        let (all, stride) = (source.rounds.len(), 1 + source.rounds.len() / 8);
        self.backups.cut_parts = Some(Vec::new());
        for count in [all / 3, all / 3 * 2] {
            self.until_done(2, async |tool| tool.follow(source, (count, stride), false).await)?;
            self.split_standby()?;
        }
        // This follower stays dead, perhaps in the middle of a cut.
        let requests = self.fault_rng.u32(1..15);
        _ = self.run_tool(requests, async |tool| tool.follow(source, (all, stride), false).await)?;
        self.until_done(2, async |tool| tool.follow(source, (all, all), true).await)?;
        let mut late = self.backups.cut_parts.take().unwrap_or_default();
        late.truncate(20);
        self.run_tool(u32::MAX, async |tool| tool.ask_all(late, None).await)?;
        self.heal();
        // A shard that splits now must have both halves on every replica.
        self.run_until(Property::CatchUp, Span::secs(60), World::laggard)?;
        self.compare_standby(source)?;
        self.until_done(2, async |tool| {
            let restore = survey(tool).await?.restore.expect("it has begun");
            standby::open(tool, restore.number).await
        })
    }

    /// Asks the conductor to split one shard at one of its entities.
    fn split_standby(&mut self) -> Result<(), Violation> {
        let shards = Vec::from_iter(self.judges.cover.shards().filter(|shard| shard.is_restoring()).cloned());
        let Some(shard) = self.fault_rng.choice(shards) else {
            return Ok(());
        };
        let records = self.standby_records(&shard.range)?;
        let Some(record) = records.get(records.len() / 2) else {
            return Ok(());
        };
        let split = Request::StartOp {
            goal: Goal::Split {
                shard: shard.id,
                at: vec![shard.range.order().cut_before(&record.key)],
            },
            pace: None,
            protect_p99_us: None,
            because: String::new(),
            at: None,
            undoes: None,
            id: RequestId(self.fault_rng.u128(..)),
            dry_run: false,
        };
        // It is refused if the entity is the shard's first.
        _ = self.run_tool(u32::MAX, async |tool| tool.ask(split).await)?;
        Ok(())
    }

    /// From the replica that has applied the most.
    fn standby_records(&self, range: &KeyRange) -> Result<Vec<Record>, Violation> {
        let holders = self.machines.iter().enumerate().filter_map(|(machine, owner)| {
            let mut replicas = owner.process.as_ref()?.node.replicas();
            let replica = replicas.find(|replica| replica.shard.range == *range && !replica.is_installing())?;
            Some((replica.shard.epoch, replica.applied(), machine))
        });
        let rows = holders.max().and_then(|(.., machine)| self.rows_on(machine, range));
        let rows = rows.transpose().map_err(broken)?.unwrap_or_default();
        let records = rows
            .iter()
            .filter_map(|(row, value)| Record::from_row(row, value).transpose());
        records.collect::<Result<_, _>>().map_err(broken)
    }

    fn compare_standby(&self, source: &Source) -> Result<(), Violation> {
        let (mut actual, mut expected) = (Vec::new(), Vec::new());
        for shard in self.judges.cover.shards().filter(|shard| shard.is_restoring()) {
            let records = self.standby_records(&shard.range)?.into_iter();
            actual.extend(records.map(|record| comparable(shard.range.service(), record)));
        }
        for (shard, lines) in source.expected.0.shards.iter().zip(&source.expected.1) {
            for line in json::lines(lines) {
                expected.push(comparable(
                    shard.range.service(),
                    Record::parse(line, &shard.range).map_err(broken)?,
                ));
            }
        }
        actual.sort();
        expected.sort();
        let lacking =
            |one: &[String], other: &[String]| one.iter().find(|line| other.binary_search(line).is_err()).cloned();
        match actual == expected {
            true => Ok(()),
            false => Err(broken(format!(
                "the standby has {:?}, and its cut {:?}",
                lacking(&actual, &expected),
                lacking(&expected, &actual)
            ))),
        }
    }

    /// Keeps the parts of cuts, to send them again later.
    pub(super) fn note_cut_parts(&mut self, requests: &[Request]) {
        let is_part = |request: &&Request| {
            matches!(
                request,
                Request::BackupShard {
                    step: ShardStep::ApplyCut(_),
                    ..
                }
            )
        };
        if let Some(parts) = &mut self.backups.cut_parts {
            parts.extend(requests.iter().filter(is_part).cloned());
        }
    }
}
