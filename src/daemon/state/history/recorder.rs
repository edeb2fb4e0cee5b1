//! Writes the history rows of one command. While history is off it builds nothing and writes nothing.
use std::ops::ControlFlow;

use bytes::Bytes;

use super::events;
use super::row::Reversal;
use super::row::{self, EntryRow, Replaced, Times};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::cancel;
use crate::entity::messages::message::{Letter, Outgoing};
use crate::entity::pools::tentative::{Sums, sums_rest};
use crate::entity::timers::schedule;
use crate::entity::write::context::{Context, Delta};
use crate::rows::{State, StateError};
use isx_protocol::activity::Sent;
use isx_protocol::codec;
use isx_protocol::history::wire::Removed;
use isx_protocol::history::{EntryId, Event, EventSource, Excerpt, SENT_MAX, SentMessage};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::Origin;
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::schema::index;

/// An entity takes no further message in a command once that has retained so much of it. A stream never divides the versions of one
/// place, so they must fit an answer. Unit: bytes.
const PLACE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recorder {
    pub(crate) is_on: bool,
    /// The command's caller, if the log names one.
    pub(crate) user: Option<String>,
    /// What the next commit is.
    described: Option<Box<Event>>,
    /// The size of all rows that were written.
    pub(crate) bytes: u64,
    /// The latest place, and the number and size of its rows.
    place: (u64, u32, usize),
}

/// An entry between the start and the end of its commit.
pub(crate) struct Pending {
    event: Event,
    replaced: Option<Replaced>,
    /// The data of the first outgoing messages.
    data: Vec<Option<Excerpt>>,
    reversal: Option<Reversal>,
}

impl Recorder {
    /// Names the event of the next commit. A commit that makes a version must have one.
    pub(crate) fn describe(&mut self, event: Event) {
        self.described = Some(Box::new(event));
    }

    pub(crate) fn request(&self, id: RequestId) -> EventSource {
        let user = self.user.clone();
        EventSource::Request { id, user }
    }

    /// Whether the entity at this place has to leave its further messages for another command.
    pub(crate) fn is_full(&self, context: Context) -> bool {
        self.place.0 == context.change_at && self.place.2 >= PLACE_BYTES_MAX
    }

    /// Notes what a commit is about to replace. `document` is the commit's, as in a draft.
    pub(crate) fn begin<'a>(
        &mut self,
        subject: &Subject,
        document: &Option<Option<Bytes>>,
        sends: impl Iterator<Item = &'a Outgoing>,
        state: &dyn State,
    ) -> Result<Option<Box<Pending>>, StateError> {
        let Some(event) = self.described.take() else {
            assert!(
                !self.is_on || document.is_none(),
                "a version of {} has no event",
                subject.position
            );
            return Ok(None);
        };
        let mut replaced = document.as_ref().map(|_| Replaced::of(&subject.head));
        if let (Some(replaced), Some(None)) = (&mut replaced, document) {
            replaced.removed = Some(removed_by_delete(&subject.position, &event, state)?);
        }
        let listed = sends
            .filter(|sent| index::parts(sent.to.parts().0).is_none())
            .take(SENT_MAX);
        Ok(Some(Box::new(Pending {
            event: *event,
            replaced,
            reversal: None,
            data: listed.map(|sent| events::data_of(&sent.body)).collect(),
        })))
    }

    /// Keeps the name of a call's user until its handler runs. The row expires like any other.
    pub(crate) fn note_call(&mut self, entity: &Position, request: RequestId, context: Context, state: &mut dyn State) {
        if let Some(user) = self.user.as_ref().filter(|_| self.is_on) {
            let value = codec::encode(&(times(context), user));
            self.put(row::call_key(entity, request), value, context, state);
        }
    }

    fn put(&mut self, key: Bytes, value: Bytes, context: Context, state: &mut dyn State) {
        let bytes = key.len() + value.len();
        self.enter(context);
        self.bytes += bytes as u64;
        self.place = (context.change_at, self.place.1 + 1, self.place.2 + bytes);
        state.put(key, Some(value));
    }

    /// Ordinals count within a place, so that they do not depend on other entities.
    fn enter(&mut self, context: Context) {
        if self.place.0 != context.change_at {
            self.place = (context.change_at, 0, 0);
        }
    }
}

impl Pending {
    pub(crate) fn note_reversal(&mut self, reversal: Reversal) {
        self.reversal = Some(reversal);
    }
    /// Writes the entry, after the commit has made its version and sent its messages.
    pub(crate) fn finish(
        mut self,
        subject: &Subject,
        sent: &[Sent],
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) {
        let listed = sent.iter().zip(self.data);
        self.event.sent = listed.map(|(sent, data)| SentMessage::new(sent, data)).collect();
        self.event.sent_total = sent.len() as u32;
        write(
            subject,
            self.event,
            (self.replaced, self.reversal),
            context,
            state,
            delta,
        );
    }
}

/// Records an event that has no commit.
pub(crate) fn record(subject: &Subject, event: Event, context: Context, state: &mut dyn State, delta: &mut Delta) {
    write(subject, event, (None, None), context, state, delta);
}

/// Records that the entity has refused a message without a handler.
pub(crate) fn record_refusal(
    subject: &Subject,
    (origin, letter): (&Origin, &Letter),
    reason: &str,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) {
    if delta.history.is_on {
        let mut event = events::of_letter(origin, letter);
        event.outcome = events::refusal(reason);
        record(subject, event, context, state, delta);
    }
}

fn write(
    subject: &Subject,
    mut event: Event,
    (replaced, reversal): (Option<Replaced>, Option<Reversal>),
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) {
    let mut id = EntryId::of_version(subject.head.version);
    if replaced.is_none() {
        delta.history.enter(context);
        (id.place, id.ordinal) = (context.change_at, delta.history.place.1);
    }
    event.trace = event.trace.or(delta.spans.current().map(|parent| parent.trace));
    let document = replaced.as_ref().and_then(|old| old.revision.document.as_ref());
    let (bytes, times) = (document.map_or(0, Bytes::len) + 128, times(context));
    let value = codec::encode_about(
        &EntryRow {
            times,
            event,
            replaced,
            reversal,
        },
        bytes,
    );
    let key = row::entry_key(&subject.position, id);
    delta.history.put(key, value, context, state);
}

fn times(context: Context) -> Times {
    Times {
        shard_ms: context.shard_time_ms,
        wall_ms: context.wall_ms,
    }
}

/// The source of a message in an inbox.
pub(crate) fn source_of(entity: &Position, origin: &Origin, state: &dyn State) -> Result<EventSource, StateError> {
    let mut source = events::source_of(origin);
    if let EventSource::Request { id, user } = &mut source {
        let key = row::call_key(entity, *id);
        let noted = state.get(&key)?.map(|value| row::decode(&key, &value));
        *user = noted.transpose()?.map(|(_, user): (Times, String)| user);
    }
    Ok(source)
}

fn removed_by_delete(entity: &Position, event: &Event, state: &dyn State) -> Result<Removed, StateError> {
    let start = row_key(entity, RowKind::Tentative, &sums_rest(""));
    let (end, mut pools) = ([&start[..], &[0xff]].concat(), Vec::new());
    state.scan(&start, &end, &mut |key, value| {
        pools.push((key.clone(), value.clone()));
        ControlFlow::Continue(())
    })?;
    let mut spent = Vec::new();
    for (key, value) in pools {
        let confirmed = row::decode::<Sums>(&key, &value)?.confirmed;
        let pool = String::from_utf8_lossy(&key[start.len()..]).into_owned();
        spent.extend((confirmed > 0).then_some((pool, confirmed)));
    }
    let timers = state.get(&schedule::list_row(entity))?;
    // A handler's own message is still in the inbox. The undo of a handler's result needs `--force` anyway.
    let has_timer_message = !event.is_handler && !cancel::timer_messages(entity, state)?.is_empty();
    Ok(Removed {
        spent,
        timers,
        has_timer_message,
    })
}
