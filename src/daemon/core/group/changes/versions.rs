//! Answers a watch of versions: every retained version after a reader's place, with its predecessor.
//!
//! A reader within the shard's list of recent changes gets that list, with documents from point reads. A reader behind it gets each
//! entity that has changed, with all its versions. Wherever a version is missing, the next one says so.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use crate::replica::Replica;
use isx_protocol::change::{CHANGES_BYTES_MAX, Change, Changed, Since};
use isx_protocol::generation;
use isx_protocol::history::VersionChange;
use isx_protocol::history::wire::HistoryResponse;
use isx_protocol::key::{self, KeyRange, Position, RowKind};
use isx_protocol::request::Response;
use isx_state::budget::Budgeted;
use isx_state::entity::document::packing;
use isx_state::entity::write::context::Noted;
use isx_state::history::chain::Chain;
use isx_state::rows::{State, StateError};

/// Merged shards can have used one place for several entities. An answer takes no further one beyond this size. Unit: bytes.
const SHARED_PLACE_BYTES_MAX: usize = 1 << 20;

pub(super) struct Answer<'a> {
    replica: &'a Replica,
    rows: &'a Budgeted<'a>,
    limit: usize,
    items: Vec<VersionChange>,
    bytes: usize,
}

impl<'a> Answer<'a> {
    pub(super) fn new(replica: &'a Replica, limit: usize, rows: &'a Budgeted<'a>) -> Self {
        Self {
            replica,
            rows,
            limit,
            items: Vec::new(),
            bytes: 0,
        }
    }

    fn is_full(&self) -> bool {
        self.items.len() >= self.limit || self.bytes >= CHANGES_BYTES_MAX || self.rows.is_spent()
    }

    fn finish(self, range: KeyRange, at: u64, (is_all, is_resync): (bool, bool)) -> Response {
        let changed = Changed {
            items: Vec::new(),
            range,
            at,
            is_all,
            is_resync,
            shard: self.replica.shard.range.clone(),
        };
        HistoryResponse::Versions(changed, self.items).into()
    }

    /// From the list of recent changes, which must reach all of `wanted`. `None` if there is none.
    pub(super) fn recent(mut self, wanted: &[Since], range: KeyRange) -> Result<Option<Response>, StateError> {
        let (mut last, mut sent): (Option<&Noted>, _) = (None, BTreeMap::new());
        for noted in self.replica.changes.since(wanted) {
            match last {
                Some(last) if noted.at > last.at && self.is_full() => {
                    return Ok(Some(self.finish(range, last.at, (false, false))));
                }
                Some(last) if noted.position != last.position && self.bytes > SHARED_PLACE_BYTES_MAX => {
                    let since = wanted.iter().find(|since| since.range.contains(&noted.position));
                    let again = Self::new(self.replica, self.limit, self.rows);
                    return since.map(|since| again.by_entity(since)).transpose();
                }
                _ => last = Some(noted),
            }
            if sent.get(&noted.position) < Some(&noted.version) {
                let version = self.add_noted(noted)?;
                sent.insert(&noted.position, version);
            }
        }
        let at = self.replica.place();
        Ok(last.map(|_| self.finish(range, at, (true, false))))
    }

    /// Adds a change, or else the oldest later version that is retained. Returns the version that it has dealt with.
    fn add_noted(&mut self, noted: &Noted) -> Result<u64, StateError> {
        let chain = Chain::load(&noted.position, self.rows)?;
        if chain.head.version < noted.version {
            // The entity was reclaimed. Only its end is known.
            let change = Change {
                key: noted.position.parts().1.unwrap_or_default().to_owned(),
                version: noted.version,
                deleted: true,
                updated_ms: noted.wall_ms,
                cause: noted.cause.clone(),
                document: None,
            };
            self.bytes += noted.size();
            self.items
                .extend(noted.deleted.then(|| VersionChange::new(change, true)));
            return Ok(noted.version);
        }
        let mut streamed = chain.streamed(chain.at_least(noted.version)?)?;
        let version = streamed.change.change.version;
        streamed.change.after_gap = version > noted.version;
        self.bytes += streamed.bytes();
        self.items.push(streamed.change);
        Ok(version)
    }

    /// From the rows, in the order of keys.
    ///
    /// An entity whose versions exceed an answer begins one of its own, which covers only that key and ends at an earlier place.
    pub(super) fn by_entity(mut self, since: &Since) -> Result<Response, StateError> {
        let (start, history) = (&since.range.start, self.replica.place());
        let after = since.after.filter(|&after| after <= history).unwrap_or(0);
        let (mut end, mut at, mut result) = (since.range.end.clone(), history, Ok(()));
        let (rows, mut is_first) = (self.rows, true);
        rows.scan_with_removed(&start.0, &since.range.end.0, &mut |row, value| {
            let Some((entity, kind, _)) = key::split_row_key(row) else {
                return ControlFlow::Continue(());
            };
            let is_head = kind == RowKind::Head as u8;
            if !std::mem::take(&mut is_first) && self.is_full() {
                end = if is_head { entity } else { entity.successor() };
                return ControlFlow::Break(());
            }
            let Some(value) = value.filter(|_| is_head) else {
                return ControlFlow::Continue(());
            };
            let earlier = self.items.len();
            let added = packing::decode_head(row, value)
                .and_then(|head| self.add_entity(&Chain::new(&entity, head, rows), after));
            match added {
                Ok(None) => return ControlFlow::Continue(()),
                Ok(Some(place)) if entity == *start => (end, at) = (entity.successor(), place),
                Ok(Some(_)) => {
                    self.items.truncate(earlier);
                    end = entity;
                }
                Err(error) => result = Err(error),
            }
            ControlFlow::Break(())
        })?;
        let is_all = end == since.range.end && at == history;
        let start = start.clone();
        result.map(|()| self.finish(KeyRange { start, end }, at, (is_all, true)))
    }

    /// Adds an entity's versions after a place. If some do not fit, it returns the place of the last one that it has added.
    fn add_entity(&mut self, chain: &Chain<'_>, after: u64) -> Result<Option<u64>, StateError> {
        if chain.head.version == 0 || chain.head.changed_at <= after {
            return Ok(None);
        }
        let may_have_missed_a_life = generation::origin(after) < after && after < self.replica.floors().place;
        let mut next = chain.after(after)?;
        loop {
            let mut streamed = chain.streamed(next)?;
            let (version, place) = (streamed.change.change.version, streamed.place);
            let is_new = streamed.change.previous.as_ref().is_some_and(|old| old.version == 0);
            streamed.change.after_gap |= is_new && may_have_missed_a_life;
            self.bytes += streamed.bytes();
            self.items.push(streamed.change);
            if version == chain.head.version {
                return Ok(None);
            }
            next = chain.at_least(version + 1)?;
            if next.place > place && self.is_full() {
                return Ok(Some(place));
            }
        }
    }
}

/// Whether a range is that of one entity with a version. Its answer tells of a gap, so a reclaimed neighbour need not end the stream.
pub(super) fn is_one_entity(range: &KeyRange, rows: &dyn State) -> Result<bool, StateError> {
    let entity: &Position = &range.start;
    Ok(range.end == entity.successor() && Chain::load(entity, rows)?.head.version > 0)
}
