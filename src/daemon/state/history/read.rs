//! Answers the reads of retained history: one version, a page of a timeline, and a search through a shard.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::chain::Chain;
use super::row::{self, EntryRow, Replaced, Times};
use crate::budget::Budgeted;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation;
use isx_protocol::history::wire::{HistoryQuery, HistoryResponse, HistorySearch, SearchPage};
use isx_protocol::history::{At, EntryId, Event, Revision, Timeline, TimelineEntry};
use isx_protocol::key::Position;
use isx_protocol::request::Response;
use isx_protocol::units::instant_text;

/// A page of a timeline ends after this many bytes of rows. Its documents can occur twice.
const PAGE_BYTES: usize = 256 << 10;
/// How far the clocks of clients and other leaders may be ahead of this one's. Unit: ms.
const SKEW_MS: u64 = 60_000;

pub struct Reader<'a> {
    pub shard: &'a ShardState,
    pub wall_ms: u64,
    pub rows: &'a Budgeted<'a>,
}

impl Reader<'_> {
    pub fn answer(&self, entity: &Position, query: HistoryQuery) -> Result<Response, StateError> {
        if let Some(refusal) = self.refusal() {
            return Ok(refusal);
        }
        let chain = Chain::load(entity, self.rows)?;
        let answer = match query {
            HistoryQuery::Revision(at) => self.revision(entity, &chain, at)?.map(HistoryResponse::Revision),
            HistoryQuery::Timeline {
                before,
                limit,
                documents,
            } => Ok(HistoryResponse::Timeline(self.timeline(
                entity,
                &chain,
                before,
                (limit as usize, documents),
            )?)),
            HistoryQuery::Removed { version } => match chain.link(version)? {
                Some(link) => Ok(HistoryResponse::Removed(link.replaced.removed.unwrap_or_default())),
                None => Err(self.not_retained(entity, &chain, At::Version(version))?),
            },
        };
        Ok(answer.map_or_else(Response::Error, Response::from))
    }

    pub(crate) fn refusal(&self) -> Option<Response> {
        let service = self.shard.shard.range.service();
        (!self.shard.keeps_history()).then(|| {
            let text =
                format!("{service} keeps no history: `isxctl service set {service} --keep-history 30d` turns it on");
            Response::Error(WireError::new(Code::NotRetained, text))
        })
    }

    fn revision(
        &self,
        entity: &Position,
        chain: &Chain<'_>,
        at: At,
    ) -> Result<Result<Revision, WireError>, StateError> {
        let current = chain.head.version;
        let found = match (at, at.time_ms(self.wall_ms)) {
            (_, Some(time_ms)) if time_ms > self.wall_ms.saturating_add(SKEW_MS) => {
                let text = format!("{} is in the future", instant_text(time_ms));
                return Ok(Err(WireError::new(Code::BadRequest, text)));
            }
            (_, Some(time_ms)) => self.revision_at(chain, time_ms)?,
            (At::Version(version), _) if (1..=current).contains(&version) => {
                Some(chain.at_least(version)?.revision).filter(|found| found.version == version)
            }
            (At::Version(version), _) if self.may_have_lost(version, current) => None,
            _ => {
                let text = match current {
                    0 => format!("there is no {entity}, and no history of it"),
                    _ => format!("{entity} never was {at}; its latest version is {current}"),
                };
                return Ok(Err(WireError::new(Code::NotFound, text)));
            }
        };
        Ok(match found {
            Some(found) => Ok(found),
            None => Err(self.not_retained(entity, chain, at)?),
        })
    }

    /// No earlier time is answered. After a restore, a recovery or a drop, a head does not show what came between it and that event.
    fn earliest_ms(&self) -> u64 {
        match self.is_successor() {
            true => self.shard.history_reach_ms(self.wall_ms),
            false => (self.wall_ms).saturating_sub(self.shard.retained().map_or(0, |history| history.keep_ms)),
        }
    }

    /// Whether a version above the `current` one can have belonged to a reclaimed entity, or to the shard's predecessor.
    fn may_have_lost(&self, version: u64, current: u64) -> bool {
        let epoch = self.shard.shard.epoch;
        let first_own = generation::session_base(generation::first_place(epoch));
        version > 0
            && (current == 0 && version <= self.shard.floors().version
                || version < first_own
                || generation::recovery_of(epoch) > 0 && version < generation::after_recovery(0, epoch))
    }

    fn is_successor(&self) -> bool {
        let epoch = self.shard.shard.epoch;
        generation::first_place(epoch) > 0 || generation::recovery_of(epoch) > 0
    }

    fn revision_at(&self, chain: &Chain<'_>, time_ms: u64) -> Result<Option<Revision>, StateError> {
        let history = self.shard.retained().copied().unwrap_or_default();
        if time_ms < self.earliest_ms() {
            return Ok(None);
        }
        let found = match chain.head.updated_ms <= time_ms {
            true => Some(Replaced::of(&chain.head)),
            false => (chain.oldest(0, |link| link.wall_ms > time_ms)?).map(|(_, link)| link.replaced),
        };
        // A key without a version may have had an entity that was reclaimed.
        let knows_absence = time_ms >= history.since_ms || self.shard.floors().version == 0;
        let is_certain = |found: &Revision| found.updated_ms <= time_ms && (found.version > 0 || knows_absence);
        Ok(found.map(|found| found.revision).filter(is_certain))
    }

    fn not_retained(&self, entity: &Position, chain: &Chain<'_>, at: At) -> Result<WireError, StateError> {
        let oldest = chain.at_least(0)?.revision;
        let reach = match (at, oldest.version) {
            (At::Version(wanted), version) if wanted < version => {
                format!("version {version}, of {}", instant_text(oldest.updated_ms))
            }
            (At::Version(_), _) | (_, 0) => instant_text(self.shard.history_reach_ms(self.wall_ms)),
            _ => instant_text(oldest.updated_ms.max(self.earliest_ms())),
        };
        let text = format!("{entity} {at} is not retained: its history reaches back to {reach}");
        Ok(WireError::new(Code::NotRetained, text))
    }

    fn timeline(
        &self,
        entity: &Position,
        chain: &Chain<'_>,
        before: Option<EntryId>,
        (limit, documents): (usize, bool),
    ) -> Result<Timeline, StateError> {
        let start = row::entry_key(entity, EntryId::default());
        let end = before.map_or_else(|| row::range_of(entity).1, |id| row::entry_key(entity, id));
        let (mut page, mut rows, mut bytes, mut last) = (Timeline::default(), Vec::new(), 0, None);
        self.rows.scan_backward(&start, &end, &mut |key, value| {
            if last.is_some() && (rows.len() >= limit || bytes >= PAGE_BYTES || self.rows.is_spent()) {
                page.next = last;
                return ControlFlow::Break(());
            }
            last = row::split(key).and_then(|(_, id)| id).or(last);
            if let Some((id, value)) = last.zip(value) {
                bytes += value.len();
                rows.push((id, key.clone(), value.clone()));
            }
            ControlFlow::Continue(())
        })?;
        let mut newer: Option<Revision> = None;
        for (id, key, value) in rows {
            let EntryRow {
                times, event, replaced, ..
            } = row::decode(&key, &value)?;
            let mut entry = TimelineEntry::default();
            (entry.id, entry.time_ms, entry.event) = (id, times.wall_ms, event);
            if let Some(replaced) = replaced {
                let after = match newer.replace(replaced.revision.clone()) {
                    Some(after) if after.version == id.version => after,
                    _ => chain.at_least(id.version)?.revision,
                };
                (entry.before, entry.after) = (newer.clone(), Some(after).filter(|after| after.version == id.version));
            }
            for revision in entry.before.iter_mut().chain(&mut entry.after).filter(|_| !documents) {
                revision.document = None;
            }
            page.entries.push(entry);
        }
        (page.version, page.reaches_ms) = (chain.head.version, self.shard.history_reach_ms(self.wall_ms));
        page.read_ms = self.wall_ms;
        Ok(page)
    }

    pub fn search(&self, search: &HistorySearch) -> Result<Response, StateError> {
        let range = &self.shard.shard.range;
        let bounds = range.check_bound(&search.from).and(range.check_bound(&search.to));
        if let Some(refusal) = self.refusal().or(bounds.err().map(Response::Error)) {
            return Ok(refusal);
        }
        let mut page = SearchPage {
            keys: Vec::new(),
            next: (range.end < search.to).then(|| (range.end.clone(), Bytes::new())),
            reaches_ms: self.shard.history_reach_ms(self.wall_ms),
        };
        let (start, end) = (row::start(&search.from), row::start((&search.to).min(&range.end)));
        // `versioned` is the entity of the last row that made a version.
        let (mut result, mut versioned) = (Ok(()), None);
        let mut visit = |key: &Bytes, value: Option<&Bytes>| {
            let Some((entity, id)) = row::split(key) else {
                return Ok(ControlFlow::Continue(()));
            };
            if self.rows.is_spent() {
                page.next = Some((entity, Bytes::copy_from_slice(key)));
                return Ok(ControlFlow::Break(()));
            }
            let name = entity.parts().1.unwrap_or_default();
            let is_new = page.keys.last().is_none_or(|last| last != name);
            let Some((id, value)) = id.zip(value).filter(|_| is_new) else {
                return Ok(ControlFlow::Continue(()));
            };
            let is_oldest = id.place == 0 && versioned.replace(entity.clone()).as_ref() != Some(&entity);
            if row::decode_start::<Times>(key, value)?.wall_ms + SKEW_MS >= search.since_ms {
                let (times, event): (Times, Event) = row::decode_start(key, value)?;
                let is_cut = match is_oldest {
                    true => row::decode::<EntryRow>(key, value)?
                        .replaced
                        .is_some_and(|old| old.revision.version > 0 && old.revision.updated_ms >= search.since_ms),
                    false => event.is_erasure() && times.wall_ms >= search.since_ms,
                };
                let is_users = search.user.is_some() && event.user() == search.user.as_deref();
                let is_cascade = search.cascades && event.cascaded_from().is_some();
                let sent_ms = event.queued_ms.filter(|_| is_cascade).unwrap_or(0);
                if is_cut || id.place == 0 && (is_users || is_cascade) && times.wall_ms.max(sent_ms) >= search.since_ms
                {
                    page.keys.push(name.to_owned());
                }
            }
            Ok(ControlFlow::Continue(()))
        };
        self.rows
            .scan_with_removed((&search.resume).max(&start).min(&end), &end, &mut |key, value| {
                visit(key, value).unwrap_or_else(|error| {
                    result = Err(error);
                    ControlFlow::Break(())
                })
            })?;
        result.map(|()| HistoryResponse::Found(page).into())
    }
}
