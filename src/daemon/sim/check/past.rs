//! S24 PAST: retained versions equal what was written, and none goes before its time.
//!
//! The truth comes from the head rows that nodes write, so it does not depend on the history rows that it judges.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::{Property, Violation};
use isx_protocol::history::wire::{HistoryQuery, HistoryResponse};
use isx_protocol::history::{At, Revision, Timeline};
use isx_protocol::key::{Position, RowKind, split_row_key};
use isx_protocol::request::Response;
use isx_state::budget::Budgeted;
use isx_state::entity::document::packing::decode_current;
use isx_state::history::read::Reader;
use isx_state::history::row::{self, EntryRow};
use isx_state::rows::{RowVisitor, State, StateError};
use isx_state::shard::ShardState;
use isx_state::slice::Slice;

/// What one entity's replicas have written.
#[derive(Debug, Default)]
struct Life {
    /// By version; `None` for a delete. Of several versions at one place, only the last one reaches a head row.
    documents: BTreeMap<u64, Option<Bytes>>,
    /// The shard's time in the history row of each version. Unit: ms.
    recorded: BTreeMap<u64, u64>,
}

/// By the entity's name.
#[derive(Debug, Default)]
pub struct Past {
    lives: BTreeMap<Position, Life>,
    /// Versions whose history row was checked, and those that had expired.
    pub counts: [u64; 2],
}

fn broken<T>(text: String) -> Result<T, Violation> {
    Err(Violation::new(Property::Past, text))
}

impl Past {
    fn note(&mut self, key: &Bytes, value: &Bytes) {
        if let Some((entity, id)) = row::split(key) {
            if let (Some(id), Ok(stored)) = (id.filter(|id| id.place == 0), row::decode::<EntryRow>(key, value)) {
                let life = self.lives.entry(entity.name()).or_default();
                life.recorded.insert(id.version, stored.times.shard_ms);
            }
        } else if key.first().is_some_and(u8::is_ascii_lowercase)
            && let Some((entity, _, _)) = split_row_key(key).filter(|&(_, kind, _)| kind == RowKind::Head as u8)
            && let Ok(head) = decode_current(key, value)
            && head.version > 0
        {
            let life = self.lives.entry(entity.name()).or_default();
            life.documents
                .insert(head.version, head.exists.then_some(head.document));
        }
    }

    /// Checks a document that a read or a stream has returned for a version.
    pub fn judge_document(&self, entity: &Position, version: u64, document: &Option<Bytes>) -> Result<(), Violation> {
        match self.lives.get(entity).and_then(|life| life.documents.get(&version)) {
            Some(written) if written != document => broken(format!(
                "version {version} of {entity} was {written:?}, and is returned as {document:?}"
            )),
            _ => Ok(()),
        }
    }

    /// The first version of the entity that has had a history row.
    pub fn first_recorded(&self, entity: &Position) -> Option<u64> {
        self.lives.get(entity)?.recorded.keys().next().copied()
    }

    /// Reads the timeline of each entity of a replica. If the history `is_undisturbed` by erasures, limits of size and changes of the
    /// setting, each version since the entity's first row must be there until it has expired.
    pub fn judge(&mut self, shard: &ShardState, rows: &dyn State, is_undisturbed: bool) -> Result<(), Violation> {
        let Some(keep_ms) = shard.retained().map(|history| history.keep_ms).filter(|&ms| ms > 0) else {
            return Ok(());
        };
        let mut counts = self.counts;
        for (name, life) in self.lives.iter().filter(|(name, _)| shard.shard.range.contains(name)) {
            let entity = shard.order().place(name.clone());
            // A damaged row is for S14.
            let Ok(timeline) = whole_timeline(shard, rows, &entity) else {
                continue;
            };
            let made = timeline.entries.iter().filter(|entry| entry.before.is_some());
            let made = BTreeMap::from_iter(made.map(|entry| (entry.id.version, entry)));
            for revision in made.values().flat_map(|entry| entry.before.iter().chain(&entry.after)) {
                self.judge_document(name, revision.version, &revision.document)?;
            }
            let first = self.first_recorded(name).filter(|_| is_undisturbed).unwrap_or(u64::MAX);
            let versions = life.recorded.keys().chain(life.documents.keys());
            for &version in versions.filter(|version| (first..=timeline.version).contains(version)) {
                let age_ms = life
                    .recorded
                    .get(&version)
                    .map(|&ms| shard.clock.at(&entity).saturating_sub(ms));
                match (made.contains_key(&version), age_ms) {
                    (true, _) => counts[0] += 1,
                    (false, Some(age_ms)) if age_ms >= keep_ms => counts[1] += 1,
                    (false, age_ms) => {
                        let shard = shard.shard.id;
                        return broken(format!(
                            "{shard} lacks version {version} of {name}, whose age is {age_ms:?} ms"
                        ));
                    }
                }
            }
            // The oldest row is the hardest to find by its number or its time.
            if let Some(before) = made
                .values()
                .next()
                .and_then(|entry| entry.before.as_ref())
                .filter(|old| old.version > 0)
            {
                let found = revision(shard, rows, &entity, At::Version(before.version));
                if is_undisturbed && found.as_ref().is_ok_and(|found| found.as_ref() != Some(before)) {
                    return broken(format!(
                        "{name} has retained {before:?}, and a read of it returns {found:?}"
                    ));
                }
                if let Ok(Some(found)) = revision(shard, rows, &entity, At::Time(before.updated_ms)) {
                    self.judge_document(name, found.version, &found.document)?;
                }
            }
        }
        self.counts = counts;
        Ok(())
    }
}

fn ask(
    shard: &ShardState,
    rows: &dyn State,
    entity: &Position,
    query: HistoryQuery,
) -> Result<Option<HistoryResponse>, StateError> {
    let wall_ms = match query {
        HistoryQuery::Revision(At::Time(time_ms)) => time_ms,
        _ => 0,
    };
    let rows = &Budgeted::new(rows);
    Ok(match (Reader { shard, wall_ms, rows }).answer(entity, query)? {
        Response::Retained(response) => Some(*response),
        _ => None,
    })
}

fn revision(shard: &ShardState, rows: &dyn State, entity: &Position, at: At) -> Result<Option<Revision>, StateError> {
    Ok(match ask(shard, rows, entity, HistoryQuery::Revision(at))? {
        Some(HistoryResponse::Revision(revision)) => Some(revision),
        _ => None,
    })
}

fn whole_timeline(shard: &ShardState, rows: &dyn State, entity: &Position) -> Result<Timeline, StateError> {
    let mut whole = Timeline::default();
    loop {
        let query = HistoryQuery::Timeline {
            before: whole.next,
            limit: 50,
            documents: true,
        };
        let Some(HistoryResponse::Timeline(mut page)) = ask(shard, rows, entity, query)? else {
            unreachable!("a shard with history answers with a timeline")
        };
        whole.entries.append(&mut page.entries);
        (whole.next, whole.version) = (page.next, page.version);
        if whole.next.is_none() {
            return Ok(whole);
        }
    }
}

/// Rows that show each write to the checker.
pub struct Tapped<'a> {
    /// The node's store.
    pub rows: &'a mut dyn State,
    /// The checker.
    pub past: &'a mut Past,
}

impl State for Tapped<'_> {
    fn put(&mut self, key: Bytes, value: Option<Bytes>) {
        value.iter().for_each(|value| self.past.note(&key, value));
        self.rows.put(key, value);
    }

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        self.rows.get(key)
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        visit: &mut dyn FnMut(&Bytes, &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        self.rows.scan(start, end, visit)
    }

    fn scan_with_removed(&self, start: &[u8], end: &[u8], visit: &mut RowVisitor<'_>) -> Result<(), StateError> {
        self.rows.scan_with_removed(start, end, visit)
    }

    fn key_shortly_before(&self, end: &[u8]) -> Option<Bytes> {
        self.rows.key_shortly_before(end)
    }

    fn begin(&mut self) {
        self.rows.begin();
    }

    fn made(&self) -> usize {
        self.rows.made()
    }

    fn commit(&mut self) {
        self.rows.commit();
    }

    fn undo(&mut self) {
        self.rows.undo();
    }

    fn keep(&mut self, slice: Slice) {
        self.rows.keep(slice);
    }
}
