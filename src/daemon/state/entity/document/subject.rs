//! An entity in hand: its head, read once, and written back once when all that concerns it is done.
use bytes::Bytes;

use super::head::Head;
use super::packing::decode_head;
use crate::entity::messages::message::Partner;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::Draft;
use crate::entity::write::effects::Rules;
use crate::entity::write::keys;
use crate::rows::{State, StateError};
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::reclaim::{Floors, Residue};
use isx_protocol::released::ApplyLevel;

pub(crate) struct Subject {
    pub position: Position,
    pub head: Head,
    row: Bytes,
    existed: bool,
    size_before: i64,
    residue_before: Residue,
    pub floors: Floors,
    /// See [`Rules::session_base`].
    session_base: u64,
    /// The level by which it is changed.
    pub level: ApplyLevel,
    changed: bool,
    /// When the rows of its callers' keys next need a sweep, if this change has learned that.
    pub keys_due_ms: Option<u64>,
}

impl Subject {
    pub fn load(position: Position, rules: &dyn Rules, state: &dyn State) -> Result<Self, StateError> {
        let mut subject = Self::load_to_read(position, rules.floors(), state)?;
        subject.session_base = rules.session_base();
        subject.level = rules.level();
        Ok(subject)
    }

    /// The result must open no session.
    pub fn load_to_read(position: Position, floors: Floors, state: &dyn State) -> Result<Self, StateError> {
        let row = row_key(&position, RowKind::Head, &[]);
        let value = state.get(&row)?;
        let head = match &value {
            Some(value) => decode_head(&row, value)?,
            None => Head {
                sessions: floors.sessions,
                closed: floors.closed,
                ..Head::default()
            },
        };
        Ok(Self {
            existed: head.exists,
            residue_before: value.map(|value| residue(&head, &row, &value)).unwrap_or_default(),
            floors,
            session_base: 0,
            level: ApplyLevel::FIRST,
            size_before: size(&head, &position),
            position,
            head,
            row,
            changed: false,
            keys_due_ms: None,
        })
    }

    pub fn draft<'a>(&'a self, context: Context, depth: u8, state: &'a dyn State) -> Draft<'a> {
        let before = self.head.exists.then_some(&self.head.document);
        let mut draft = Draft::new(&self.position, context, depth, before, self.head.version, state);
        (draft.floors, draft.level) = (self.floors, self.level);
        draft.revision = self.head.schema.revision;
        draft
    }

    /// The head, to be changed.
    pub(crate) fn head_mut(&mut self) -> &mut Head {
        self.changed = true;
        &mut self.head
    }

    /// A pair under a number that the entity has never used.
    pub(crate) fn open_session(&mut self) -> Partner {
        let base = self.session_base;
        let head = self.head_mut();
        head.sessions = head.sessions.max(base) + 1;
        Partner {
            session: head.sessions,
            next: 1,
            ..Partner::default()
        }
    }

    /// Writes the head back.
    pub fn store(mut self, state: &mut dyn State, delta: &mut Delta) {
        if self.changed {
            if self.level.keeps_own_ids() {
                keys::schedule(&self.position, &mut self.head, self.keys_due_ms, state, delta);
            }
            delta.entities += i64::from(self.head.exists) - i64::from(self.existed);
            delta.bytes += size(&self.head, &self.position) - self.size_before;
            let value = self.head.encode();
            delta.residue -= self.residue_before;
            delta.residue += residue(&self.head, &self.row, &value);
            state.put(self.row, Some(value));
        }
    }
}

/// The version that a change at `place` makes. A key without a version may have been reclaimed.
pub(crate) fn next_version(current: u64, place: u64, floors: Floors) -> u64 {
    let floor = if current == 0 { floors.version } else { 0 };
    isx_protocol::generation::next_version(current, place).max(floor + 1)
}

/// What a head row adds to its shard's residue.
pub fn residue(head: &Head, row: &[u8], value: &[u8]) -> Residue {
    let deleted = i64::from(!head.exists);
    Residue {
        deleted,
        deleted_bytes: deleted * (row.len() + value.len()) as i64,
        with_requests: (head.overflow.is_some() && head.lineage.sweep_ms == 0).into(),
        sources: 0,
    }
}

fn size(head: &Head, position: &Position) -> i64 {
    let key = position.parts().1.unwrap_or("");
    if head.exists {
        (key.len() + head.document.len()) as i64
    } else {
        0
    }
}
