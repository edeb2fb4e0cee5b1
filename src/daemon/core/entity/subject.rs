//! An entity in hand: its head, read once, and written back once when all that concerns it is done.
use bytes::Bytes;

use super::context::{Context, Delta};
use super::draft::Draft;
use super::head::Head;
use super::packing::decode_head;
use crate::state::{State, StateError};
use isx_protocol::key::{Position, RowKind, row_key};

pub(crate) struct Subject {
    pub(super) position: Position,
    pub(super) head: Head,
    row: Bytes,
    existed: bool,
    size_before: i64,
    changed: bool,
}

impl Subject {
    pub(super) fn load(position: Position, state: &dyn State) -> Result<Self, StateError> {
        let row = row_key(&position, RowKind::Head, &[]);
        let head = match state.get(&row)? {
            Some(value) => decode_head(&row, &value)?,
            None => Head::default(),
        };
        Ok(Self {
            existed: head.exists,
            size_before: size(&head, &position),
            position,
            head,
            row,
            changed: false,
        })
    }

    pub(super) fn draft<'a>(&'a self, context: Context, depth: u8, state: &'a dyn State) -> Draft<'a> {
        let before = self.head.exists.then_some(&self.head.document);
        let mut draft = Draft::new(&self.position, context, depth, before, self.head.version, state);
        draft.revision = self.head.schema.revision;
        draft
    }

    /// The head, to be changed.
    pub(super) fn head_mut(&mut self) -> &mut Head {
        self.changed = true;
        &mut self.head
    }

    /// Writes the head back.
    pub(super) fn store(self, state: &mut dyn State, delta: &mut Delta) {
        if self.changed {
            delta.entities += i64::from(self.head.exists) - i64::from(self.existed);
            delta.bytes += size(&self.head, &self.position) - self.size_before;
            state.put(self.row, Some(self.head.encode()));
        }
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
