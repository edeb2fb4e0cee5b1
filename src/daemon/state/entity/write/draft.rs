//! What a write or a message is about to do to one entity. Nothing is written before all of it is decided: a refusal at
//! any point leaves no trace.
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::context::Context;
use crate::entity::document::head::SchemaMark;
use crate::entity::messages::message::{Outgoing, PairNews, ParkNews};
use crate::rows::{State, StateError};
use isx_protocol::activity::Body;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::json;
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::reclaim::Floors;
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::DOCUMENT_BYTES_MAX;
use isx_protocol::schema::ChangeKind;

/// The change in the making: the document as it shall be, other rows of the entity, messages.
pub struct Draft<'a> {
    /// The entity.
    pub position: &'a Position,
    /// Shard and clocks.
    pub context: Context,
    /// Depth of the message that causes it; 0 for a write.
    pub depth: u8,
    /// The document before, where the entity is there.
    pub before: Option<&'a Bytes>,
    /// The entity's version before.
    pub version: u64,
    /// The write, where one causes it: keys that isx makes are made of it.
    pub id: RequestId,
    /// What kind of change it is; `None` where the document stays.
    pub kind: Option<ChangeKind>,
    /// The revision of the schemas that the document before was judged by.
    pub revision: u64,
    /// The schema that the new document is judged by.
    pub schema: Option<SchemaMark>,
    /// The document as it shall be (`None` inside: gone), where it changes.
    pub document: Option<Option<Bytes>>,
    /// How long the entity lasts, if it is there afterwards.
    pub lasts: Lasts,
    /// Messages to be recorded, in order.
    pub sends: Vec<Outgoing>,
    /// The level by which the change is applied.
    pub level: ApplyLevel,
    pub floors: Floors,
    /// A handler's commit may fill the outbox as far as a message may.
    pub(crate) is_handler: bool,
    /// A run's change cannot be refused, so its one timer may exceed the entity's limit.
    pub(crate) is_run: bool,
    /// An undo cannot take the change back: it exchanges a message outside the entity's family, reserves, or resets a pool.
    pub(crate) has_effect: bool,
    /// The change puts the entity back to this version, and runs no action.
    pub(crate) reinstates: Option<u64>,
    /// The confirmed amounts that a delete removes.
    pub(crate) spent: Vec<(String, i64)>,
    /// Messages for all children of a relation, to be sent in pages.
    pub(crate) broadcasts: Vec<(String, Outgoing)>,
    /// The change links a child that is older than the waiting broadcasts, and so gets them.
    pub(crate) links_old_child: bool,
    /// Tentative operations with other entities, more or fewer.
    pub(crate) opened: Vec<(Position, i32)>,
    pub timers: Vec<(Bytes, Option<u64>)>,
    pub rows: BTreeMap<Bytes, Option<Bytes>>,
    /// Pairs that an operator did something to.
    pub pairs: Vec<PairNews>,
    /// Messages that were parked and are not any more.
    pub parked: Vec<ParkNews>,
    pub state: &'a dyn State,
}

/// How long an entity lasts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lasts {
    /// As long as was said before.
    AsBefore,
    /// Until it is deleted.
    ForEver,
    /// So long. Unit: ms of the shard's clock.
    For(u64),
}

/// Why a change does not come about.
#[derive(Debug)]
pub enum Stop {
    /// It is refused: an outcome, the same on every replica.
    Refused(WireError),
    /// A row could not be read: this replica must not go on.
    Unreadable(StateError),
}

impl<'a> Draft<'a> {
    pub fn new(
        position: &'a Position,
        context: Context,
        depth: u8,
        before: Option<&'a Bytes>,
        version: u64,
        state: &'a dyn State,
    ) -> Self {
        Self {
            position,
            context,
            depth,
            before,
            version,
            id: RequestId::default(),
            kind: None,
            revision: 0,
            level: ApplyLevel::FIRST,
            schema: None,
            document: None,
            lasts: Lasts::AsBefore,
            sends: Vec::new(),
            broadcasts: Vec::new(),
            links_old_child: false,
            floors: Floors::default(),
            is_handler: false,
            is_run: false,
            has_effect: false,
            reinstates: None,
            spent: Vec::new(),
            opened: Vec::new(),
            timers: Vec::new(),
            rows: BTreeMap::new(),
            pairs: Vec::new(),
            parked: Vec::new(),
            state,
        }
    }

    /// An entity's rows, to be looked at only.
    pub(crate) fn to_read(position: &'a Position, state: &'a dyn State) -> Self {
        let nowhen = Context {
            shard: ShardId(0),
            order: Default::default(),
            wall_ms: 0,
            shard_time_ms: 0,
            change_at: 0,
            is_relinking: false,
        };
        Self::new(position, nowhen, 0, None, 0, state)
    }

    /// Sets a timer of the entity, or takes it away.
    pub(crate) fn set_timer(&mut self, what: Bytes, due_ms: Option<u64>) {
        self.timers.push((what, due_ms));
    }

    /// [`refuse`] by the rules of this change's level.
    pub(crate) fn refuse<T>(&self, code: Code, text: impl Into<String>) -> Result<T, Stop> {
        if self.level.trims_refusals() {
            return refuse(code, text);
        }
        // `WireError::new` removes some phrases, and a schema's reason may contain them.
        Err(Stop::Refused(WireError {
            text: text.into(),
            ..WireError::new(code, "")
        }))
    }

    /// The document as it will be.
    pub fn after(&self) -> Option<&Bytes> {
        match &self.document {
            Some(document) => document.as_ref(),
            None => self.before,
        }
    }

    /// Records a message. Where several bring the same, the same body is given to all of them: it is written once.
    pub fn send(&mut self, to: Position, body: impl Into<Arc<Body>>) {
        self.has_effect = true;
        self.send_derived(to, body);
    }

    /// The same for a message that an undo can take back, because it only keeps an index, a link or a child up to date.
    pub(crate) fn send_derived(&mut self, to: Position, body: impl Into<Arc<Body>>) {
        self.sends.push(Outgoing {
            to,
            body: body.into(),
            returns: false,
        });
    }

    /// One of the entity's rows, as it will be.
    pub fn row(&self, kind: RowKind, rest: &[u8]) -> Result<Option<Bytes>, StateError> {
        let row = row_key(self.position, kind, rest);
        match self.rows.get(&row) {
            Some(value) => Ok(value.clone()),
            None => self.state.get(&row),
        }
    }

    /// Sets or removes one of the entity's rows; not its head, nor what the protocol of messages keeps.
    pub fn set_row(&mut self, kind: RowKind, rest: &[u8], value: Option<Bytes>) {
        // A schema must not reach the entity's versions, nor what is known of messages.
        assert!(
            matches!(kind, RowKind::Relation | RowKind::Tentative),
            "{} would change one of its rows of kind {kind:?}",
            self.position
        );
        self.rows.insert(row_key(self.position, kind, rest), value);
    }

    /// Visits the entity's rows of a kind whose rest begins with `prefix`, as they will be, in order.
    pub fn scan(
        &self,
        kind: RowKind,
        prefix: &[u8],
        visit: &mut dyn FnMut(&[u8], &Bytes) -> ControlFlow<()>,
    ) -> Result<(), StateError> {
        let start = row_key(self.position, kind, prefix);
        let skip = start.len() - prefix.len();
        let end = past(&start);
        let mut changed = self.rows.range(start.clone()..end.clone()).peekable();
        let mut stopped = false;
        self.state.scan(&start, &end, &mut |row, value| {
            while let Some((changed_row, changed_value)) = changed.next_if(|(changed_row, _)| *changed_row < row) {
                if let Some(value) = changed_value
                    && visit(&changed_row[skip..], value).is_break()
                {
                    stopped = true;
                    return ControlFlow::Break(());
                }
            }
            let value = match changed.next_if(|(changed_row, _)| *changed_row == row) {
                Some((_, Some(changed_value))) => changed_value,
                Some((_, None)) => return ControlFlow::Continue(()),
                None => value,
            };
            stopped = visit(&row[skip..], value).is_break();
            if stopped {
                ControlFlow::Break(())
            } else {
                ControlFlow::Continue(())
            }
        })?;
        for (row, value) in changed.filter(|_| !stopped) {
            if let Some(value) = value
                && visit(&row[skip..], value).is_break()
            {
                break;
            }
        }
        Ok(())
    }
}

impl From<StateError> for Stop {
    fn from(error: StateError) -> Self {
        Stop::Unreadable(error)
    }
}

impl From<WireError> for Stop {
    fn from(error: WireError) -> Self {
        Stop::Refused(error)
    }
}

/// A refusal with its words. Code that level 0 can reach uses [`Draft::refuse`].
pub fn refuse<T>(code: Code, text: impl Into<String>) -> Result<T, Stop> {
    Err(Stop::Refused(WireError::new(code, text)))
}

/// Separates refusals from what this replica can't go on with.
pub(crate) fn outcome<T>(result: Result<T, Stop>) -> Result<Result<T, WireError>, StateError> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(Stop::Refused(error)) => Ok(Err(error)),
        Err(Stop::Unreadable(error)) => Err(error),
    }
}

/// The document that a merge patch makes.
pub fn patched(draft: &Draft<'_>, before: &[u8], patch: &[u8]) -> Result<Bytes, WireError> {
    let position = draft.position;
    let bad = |why| WireError::new(Code::BadDocument, format!("the patch for {position}: {why}"));
    let document = json::merge_patch_at(before, patch, draft.level).map_err(bad)?;
    if document.len() > DOCUMENT_BYTES_MAX {
        let text = format!("{position} would have {} bytes", document.len());
        return Err(WireError::new(Code::TooLarge, text));
    }
    Ok(document)
}

/// The first key behind all that begin with `prefix`.
fn past(prefix: &[u8]) -> Bytes {
    let mut end = prefix.to_vec();
    while end.last() == Some(&0xff) {
        end.pop();
    }
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    end.into()
}
