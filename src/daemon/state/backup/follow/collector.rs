//! Makes rounds from passes over the journals. All that a successor needs is in the stored rounds.
use std::collections::BTreeMap;
use std::fmt;

use super::pass::{Known, Pass};
use super::replay::{Replay, TOLERANCE_MS};
use super::round::{Entry, Header, Round, hash};
use super::{ask_directory, survey_unless_restoring};
use crate::backup::manifest::Catalog;
use crate::backup::{Cluster, Survey, json, unexpected};
use crate::journal::row;
use isx_protocol::error::WireError;
use isx_protocol::journal::{FollowStep, Gap, Read, Stamp};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::{codec, level};

/// An idle cluster gets a round this often, which shows that nothing has changed.
const IDLE_ROUND_EVERY_MS: u64 = 5_000;
/// A planned promotion freezes the shards, which changes the directory, and then waits for two rounds.
const EAGER_MS: u64 = 4_000;
/// Some changes of users leave the directory's version alone.
const SURVEY_EVERY_MS: u64 = 60_000;

/// Why a pass has made no round.
#[derive(Debug, Clone)]
pub enum Interruption {
    /// The next pass may succeed.
    Cluster(WireError),
    /// The journal cannot be continued. A new one needs a new base.
    Gap(KeyRange, Gap),
}

impl From<WireError> for Interruption {
    fn from(error: WireError) -> Self {
        Self::Cluster(error)
    }
}

impl fmt::Display for Interruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Cluster(error) => f.write_str(&error.text),
            Self::Gap(range, Gap::Ended) => write!(f, "{range} has stopped recording its changes"),
            Self::Gap(range, Gap::LateStart) => write!(f, "{range} changed before it began to record"),
            Self::Gap(range, Gap::Trimmed) => {
                write!(f, "the destination lacks rounds that {range} has already trimmed")
            }
        }
    }
}

pub struct Collector {
    /// The last stored round, without its catalog and cursors.
    last: Header,
    digest: u64,
    cursors: BTreeMap<Position, u64>,
    /// The last catalog that this collector has stored.
    stored_catalog: Option<Catalog>,
    /// The latest survey, and its time.
    survey: Option<(Survey, u64)>,
    shards: BTreeMap<Position, Known>,
    /// The start of the last pass that left no row unread.
    since_ms: u64,
    announced: u64,
    /// Until this time every pass makes a round.
    eager_until_ms: u64,
    replay: Replay,
}

/// A cut is valid only while these parts of the catalog do not change.
fn structure(catalog: &Catalog) -> u64 {
    let services = Vec::from_iter(catalog.services.iter().map(|service| (&service.name, service.number)));
    hash(&json::line(&(
        services,
        &catalog.dropped,
        catalog.revision,
        &catalog.unbuilt,
        catalog.recheck,
    )))
}

/// The collector needs only the stamps, and can hold a long backlog of them.
fn without_rows(round: &Round) -> Round {
    let shorten = |entry: &Entry| Entry {
        row: row::stamp_of(&entry.row)
            .map(|stamp| codec::encode(&stamp))
            .unwrap_or_default(),
        ..*entry
    };
    Round {
        header: round.header.clone(),
        entries: round.entries.iter().map(shorten).collect(),
    }
}

impl Collector {
    /// For a journal that every shard has begun to record.
    pub fn new(journal: u64) -> Self {
        Self {
            last: Header {
                journal,
                ..Header::default()
            },
            digest: 0,
            cursors: BTreeMap::new(),
            stored_catalog: None,
            survey: None,
            shards: BTreeMap::new(),
            since_ms: 0,
            announced: 0,
            eager_until_ms: 0,
            replay: Replay::until(u64::MAX),
        }
    }

    /// Continues after stored rounds. The caller passes each one from the last one's `first_pending` on.
    pub fn resume(&mut self, round: &Round) -> Result<(), String> {
        self.replay.skip(without_rows(round))?;
        self.remember(round);
        Ok(())
    }

    fn remember(&mut self, round: &Round) {
        (self.last, self.digest) = (round.header.clone(), round.digest());
        self.cursors = std::mem::take(&mut self.last.cursors).into_iter().collect();
        self.last.catalog = None;
        self.announced = self.announced.max(self.last.announced);
        self.since_ms = match self.last.unread {
            Some(_) => self.last.since_ms,
            None => self.last.began_ms,
        };
    }

    /// The header of the last round. Its number is 0 before the first.
    pub fn last(&self) -> &Header {
        &self.last
    }

    /// Makes one pass. The caller must store the round before the next call, or else drop the collector.
    ///
    /// There is no round if it would add nothing, unless one `is_needed`.
    pub async fn collect(
        &mut self,
        cluster: &impl Cluster,
        now_ms: impl Fn() -> u64,
        is_needed: bool,
    ) -> Result<Option<Round>, Interruption> {
        let began_ms = now_ms().max(self.last.ended_ms).max(self.since_ms);
        // A failed pass leaves no survey, because a dropped service may be its cause.
        let (mut survey, mut surveyed_ms) = match self.survey.take() {
            Some(known) => known,
            None => (survey_unless_restoring(cluster).await?, began_ms),
        };
        self.announced += 1;
        let template = Read {
            journal: self.last.journal,
            round: self.announced,
            wall_ms: now_ms(),
            uploaded: self.last.number,
            cursors: Vec::new(),
            others: Vec::new(),
            wants_rows: true,
        };
        let mut pass = Pass::new(template, &self.cursors);
        let before = structure(&survey.catalog);
        let passed = async {
            // The read of a service that has been dropped would wait until its time limit.
            if !pass.read_known(cluster, &survey.catalog, &self.shards).await?
                && ask_directory(cluster, FollowStep::Show).await?.1 != survey.catalog.version
            {
                survey = survey_unless_restoring(cluster).await?;
                self.eager_until_ms = began_ms + EAGER_MS;
            }
            pass.read_rest(cluster, &survey.catalog, (&self.shards, &survey.starts))
                .await
        };
        let passed = passed.await;
        let unread = pass.lowest_unread();
        self.announced = pass.heard;
        passed?;

        let (_, version) = ask_directory(cluster, FollowStep::Show).await?;
        if version != survey.catalog.version {
            self.eager_until_ms = began_ms + EAGER_MS;
        }
        if version != survey.catalog.version || began_ms >= surveyed_ms + SURVEY_EVERY_MS {
            (survey, surveyed_ms) = (survey_unless_restoring(cluster).await?, began_ms);
        }
        // The round includes each change of the catalog up to here.
        let ended_ms = now_ms().max(began_ms);
        survey.catalog.ca = cluster.ca().or(survey.catalog.ca);
        let (catalog, number) = (&survey.catalog, self.last.number + 1);
        let after = structure(catalog);
        let is_restructured = after != before || number > 1 && before != self.last.structure;
        let is_stored = self.stored_catalog.as_mut().is_some_and(|stored| {
            stored.version = catalog.version;
            stored == catalog
        });
        let new_catalog = (!is_stored).then(|| Box::new(catalog.clone()));
        (self.survey, self.shards) = (Some((survey, surveyed_ms)), pass.shards);

        let is_quiet = pass.rows.is_empty() && unread.is_none() && !is_restructured && is_stored;
        let is_due =
            is_needed || began_ms < self.eager_until_ms || began_ms >= self.last.began_ms + IDLE_ROUND_EVERY_MS;
        if is_quiet && !is_due && self.replay.is_current() {
            (self.since_ms, self.cursors) = (began_ms, pass.cursors);
            return Ok(None);
        }
        let since_ms = self.since_ms;
        // After a long time without a round, an entry from a wrong clock cannot be placed, so that time has no cuts.
        let plausible = since_ms.saturating_sub(TOLERANCE_MS)..=ended_ms + TOLERANCE_MS;
        let mut stamps = pass.rows.iter().filter_map(|(.., row)| row::stamp_of(row));
        let is_undated = ended_ms - since_ms > TOLERANCE_MS
            && since_ms > 0
            && stamps.any(|stamp| !plausible.contains(&stamp.wall_ms));
        let time_of = |stamp: Stamp| stamp.wall_ms.clamp(since_ms, ended_ms);
        let entries = pass.rows.into_iter().map(|(shard, epoch, number, row)| {
            Some(Entry {
                shard,
                epoch,
                number,
                time_ms: time_of(row::stamp_of(&row)?),
                row,
            })
        });
        let mut round = Round {
            entries: entries.collect::<Option<_>>().ok_or_else(unexpected)?,
            header: Header {
                format: level::BACKUP_FORMAT,
                level: level::NEWEST,
                journal: self.last.journal,
                number,
                previous: self.digest,
                announced: self.announced,
                since_ms,
                began_ms,
                ended_ms,
                unread: unread.map(|stamp| (stamp, time_of(stamp))),
                cursors: pass.cursors.into_iter().collect(),
                catalog_in: if is_stored { self.last.catalog_in } else { number },
                catalog: new_catalog,
                structure: after,
                restructured_in: if is_restructured || is_undated {
                    number
                } else {
                    self.last.restructured_in
                },
                frontier: Default::default(),
            },
        };
        self.replay.add(without_rows(&round)).map_err(|_| unexpected())?;
        round.header.frontier = self.replay.frontier.clone();
        if let Some(catalog) = &round.header.catalog {
            self.stored_catalog = Some(Catalog::clone(catalog));
        }
        self.remember(&round);
        Ok(Some(round))
    }
}
