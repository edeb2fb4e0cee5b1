//! Finds an entity's retained versions by point reads. Their numbers are consecutive, and each row holds its predecessor.
//!
//! Rows go oldest first, so those that remain normally end at the head. A time without history leaves a hole. A search may then miss
//! rows before the hole, but never returns a wrong version.
use bytes::Bytes;

use super::row::{self, EntryRow, Replaced};
use crate::entity::document::head::Head;
use crate::entity::document::packing::decode_head;
use crate::entity::document::past;
use crate::rows::{State, StateError};
use isx_protocol::change::{Cause, Change};
use isx_protocol::generation::is_first_version;
use isx_protocol::history::{EntryId, Event, EventSource, Revision, VersionChange};
use isx_protocol::key::{Position, RowKind, row_key};

pub struct Chain<'a> {
    entity: &'a Position,
    /// Version 0 if the entity has no head.
    pub head: Head,
    rows: &'a dyn State,
}

/// The row of one version.
pub struct Link {
    pub wall_ms: u64,
    pub event: Event,
    pub replaced: Replaced,
    pub reversal: Option<row::Reversal>,
}

/// A version for a stream.
pub struct Streamed {
    pub place: u64,
    pub change: VersionChange,
}

impl<'a> Chain<'a> {
    pub fn new(entity: &'a Position, head: Head, rows: &'a dyn State) -> Self {
        Self { entity, head, rows }
    }

    pub fn load(entity: &'a Position, rows: &'a dyn State) -> Result<Self, StateError> {
        let key = row_key(entity, RowKind::Head, &[]);
        let head = rows.get(&key)?.map(|value| decode_head(&key, &value)).transpose()?;
        Ok(Self::new(entity, head.unwrap_or_default(), rows))
    }

    pub fn entity(&self) -> &Position {
        self.entity
    }

    pub fn link(&self, version: u64) -> Result<Option<Link>, StateError> {
        let key = row::entry_key(self.entity, EntryId::of_version(version));
        let Some(value) = self.rows.get(&key)? else {
            return Ok(None);
        };
        let EntryRow {
            times,
            event,
            replaced,
            reversal,
        } = row::decode(&key, &value)?;
        Ok(replaced.map(|replaced| Link {
            wall_ms: times.wall_ms,
            event,
            replaced,
            reversal,
        }))
    }

    /// The oldest row above version `above` that `is_late`. That must hold from some row up to the head.
    pub fn oldest(&self, above: u64, is_late: impl Fn(&Link) -> bool) -> Result<Option<(u64, Link)>, StateError> {
        let (mut low, mut high, mut found) = (above, self.head.version + 1, None);
        // Steps double from the head on, because most searches end near it. After the first miss they bisect.
        let mut step = 1;
        while low.saturating_add(1) < high {
            let version = high - step.min((high - low) / 2);
            match self.link(version)?.filter(&is_late) {
                Some(link) => (high, found) = (version, Some((version, link))),
                None => low = version,
            }
            step = step.saturating_mul(2);
        }
        Ok(found)
    }

    /// The oldest version from this one on whose document is retained. It is the head at the latest.
    pub fn at_least(&self, version: u64) -> Result<Replaced, StateError> {
        if version >= self.head.version {
            return Ok(Replaced::of(&self.head));
        }
        // Numbers jump after a restore, and after the entity was reclaimed.
        let is_late = |link: &Link| link.replaced.revision.version >= version.max(1);
        let link = match self.link(version + 1)?.filter(is_late) {
            Some(link) => Some(link),
            None => self.oldest(version + 1, is_late)?.map(|(_, link)| link),
        };
        Ok(link.map_or_else(|| Replaced::of(&self.head), |link| link.replaced))
    }

    /// The oldest retained version that was made after this place.
    pub fn after(&self, place: u64) -> Result<Replaced, StateError> {
        let is_late = |link: &Link| link.replaced.place > place && link.replaced.revision.version > 0;
        let oldest = self.oldest(0, is_late)?;
        Ok(oldest.map_or_else(|| Replaced::of(&self.head), |(_, link)| link.replaced))
    }

    /// Adds the predecessor and the cause to a version. It is `after_gap` if that predecessor is not retained.
    pub fn streamed(&self, version: Replaced) -> Result<Streamed, StateError> {
        let Revision {
            version: number,
            updated_ms,
            exists,
            document,
            ..
        } = version.revision;
        let link = self.link(number)?;
        let remembered = || {
            let current = past::current(&self.head);
            let mut known = self.head.past.iter().chain([&current]);
            known.find(|known| known.version == number)?.cause()
        };
        let change = Change {
            key: self.entity.parts().1.unwrap_or_default().to_owned(),
            version: number,
            deleted: !exists,
            updated_ms,
            cause: link.as_ref().map_or_else(remembered, |link| cause_of(&link.event)),
            document,
        };
        let mut change = VersionChange::new(change, link.is_none() && !is_first_version(number));
        change.user = link.as_ref().and_then(|link| link.event.user().map(str::to_owned));
        change.previous = match link {
            Some(link) => Some(link.replaced.revision),
            None => is_first_version(number).then(Revision::default),
        };
        let place = version.place;
        Ok(Streamed { place, change })
    }
}

impl Streamed {
    /// About what it takes in an answer.
    pub fn bytes(&self) -> usize {
        let VersionChange { change, previous, .. } = &self.change;
        let old = previous.as_ref().and_then(|previous| previous.document.as_ref());
        change.key.len() + 128 + old.into_iter().chain(&change.document).map(Bytes::len).sum::<usize>()
    }
}

/// The cause as the head row names it, so that both kinds of stream agree.
fn cause_of(event: &Event) -> Option<Cause> {
    let (from, number) = match &event.source {
        EventSource::Message { from, number, .. } => (from.to_string(), *number),
        _ if event.is_handler => (format!("handler:{}", event.action), 0),
        EventSource::Request { id, .. } => return Some(Cause::Request(*id)),
        EventSource::Timer { .. } => (format!("timer:{}", event.action), 0),
        _ => return None,
    };
    Some(Cause::Message { from, number })
}
