//! The receiver's half: each message takes effect once, in the entry that also moves the mark.
use std::ops::Range;

use super::index_updates;
use super::message::*;
use super::outbox;
use super::receive::{origin, take};
use super::tickets::{Tickets, screen};
use crate::entity::document::subject::Subject;
use crate::entity::handlers::arrival::{self, Arrival};
use crate::entity::timers;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::effects::Rules;
use crate::history::recorder;
use crate::knobs;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::parcel::{Content, Parcel, Receipt};
use isx_protocol::reclaim::Floors;

/// What a parcel's delivery led to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivered {
    /// For the sender.
    pub receipt: Receipt,
    /// Numbers of the messages that took effect now.
    pub applied: Range<u64>,
    /// Those of them that were refused.
    pub refused: Vec<u64>,
    /// How long each was on its way, by the two leaders' wall clocks. Unit: ms.
    pub lags_ms: Vec<u64>,
}

impl Delivered {
    pub(super) fn without_effect(receipt: Receipt) -> Self {
        Self {
            receipt,
            applied: 0..0,
            refused: Vec::new(),
            lags_ms: Vec::new(),
        }
    }
}

/// The receipt of a parcel that can't change anything, from the rows as they are: for a leader, who need not trouble the
/// log with it.
pub fn inspect(parcel: &Parcel, state: &dyn State) -> Result<Option<Receipt>, StateError> {
    inspect_with(parcel, Floors::default(), Tickets::Entity, state)
}

/// The same by the floors and tickets of a shard.
pub fn inspect_in(parcel: &Parcel, shard: &ShardState, state: &dyn State) -> Result<Option<Receipt>, StateError> {
    inspect_with(
        parcel,
        shard.floors(),
        Tickets::new(shard.ticket_floor(), shard.history),
        state,
    )
}

fn inspect_with(
    parcel: &Parcel,
    floors: Floors,
    tickets: Tickets,
    state: &dyn State,
) -> Result<Option<Receipt>, StateError> {
    if let Content::Update { .. } = parcel.content {
        // Only the log may answer: a deposed leader could find the same content in an outdated entry.
        return Ok(None);
    }
    let mark = read_row(&source_row(&parcel.to, &parcel.from), state)?;
    screen(parcel, mark, tickets, || {
        Ok(Subject::load_to_read(parcel.to.clone(), floors, state)?.head.closed)
    })
}

/// Whether a parcel has to wait while the disk is full. Cascades and their index updates do not, because they free space.
pub fn adds_data(parcel: &Parcel) -> bool {
    let Content::Letters { letters, .. } = &parcel.content else {
        return puts_entry(parcel);
    };
    let mut bodies = letters
        .iter()
        .map(|letter| codec::decode::<Letter>(split_trace(letter).1).map(|letter| letter.body));
    !bodies.any(|body| {
        matches!(
            body,
            Ok(Body::Delete | Body::Leave { .. } | Body::Detach { .. } | Body::Cancel { .. })
        )
    })
}

/// Whether a parcel has to wait while its receiver's service is over its quota. Answers, sums and settlements do not: they finish
/// work that was admitted. Nor does anything that an open run needs: its signals, its calls and its children.
pub fn adds_work(parcel: &Parcel, is_for_run: bool) -> bool {
    let Content::Letters { letters, .. } = &parcel.content else {
        return puts_entry(parcel);
    };
    let is_new_work = |letter: Letter| match letter.body {
        Body::Call { action, params } => !is_for_run || isx_protocol::workflow::adds_run(&action, &params),
        body => matches!(body, Body::Put { .. } | Body::Merge { .. }),
    };
    let mut letters = letters
        .iter()
        .flat_map(|letter| codec::decode::<Letter>(split_trace(letter).1));
    letters.any(is_new_work)
}

fn puts_entry(parcel: &Parcel) -> bool {
    matches!(&parcel.content, Content::Update { update, .. } if update.document.is_some())
}

/// Applies a parcel.
pub fn deliver(
    parcel: &Parcel,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Delivered, StateError> {
    if let Content::Update { number, update } = &parcel.content {
        return index_updates::deliver(parcel, (*number, update), context, rules, state, delta);
    }
    let nothing = Delivered::without_effect;
    let row = source_row(&parcel.to, &parcel.from);
    let known: Option<Source> = read_row(&row, state)?;
    let tickets = Tickets::new(rules.ticket_floor(), context.change_at.saturating_sub(1));
    let load = |state: &dyn State| Subject::load(parcel.to.clone(), rules, state);
    let mut loaded = None;
    if let Some(receipt) = screen(parcel, known, tickets, || Ok(loaded.insert(load(state)?).head.closed))? {
        return Ok(nothing(receipt));
    }
    let Content::Letters { first, letters, .. } = &parcel.content else {
        if tickets == Tickets::Entity {
            let mut subject = load(state)?;
            subject.head_mut().closed += 1;
            subject.store(state, delta);
        }
        state.put(row, None);
        delta.residue.sources -= 1;
        return Ok(nothing(Receipt::Closed));
    };
    let mut subject = loaded.map_or_else(|| load(state), Ok)?;
    let last = known
        .filter(|known| known.session == parcel.session)
        .map_or(0, |known| known.last);
    // Messages take effect once and in order, in one session after the other.
    assert!(
        *first <= last + 1 && known.is_none_or(|known| known.session <= parcel.session),
        "messages of session {} from {first} on come to {} from {}, which was at {known:?}",
        parcel.session,
        parcel.to,
        parcel.from
    );
    let skip = (last + 1 - first) as usize;
    let (mut number, mut refused, mut lags_ms) = (last, Vec::new(), Vec::new());
    for letter in &letters[skip..] {
        let (trace, letter) = split_trace(letter);
        let mut letter: Option<Letter> = codec::decode(letter).ok();
        let sender = letter
            .as_mut()
            .and_then(timers::messages::unwrap)
            .unwrap_or_else(|| origin(parcel, number + 1));
        // The rest stays with its sender: one entry writes only so much, and an entity whose own messages get nowhere takes
        // nothing that may cause more of them.
        if number > last && state.is_spent()
            || rules.level().exceeds(state.made(), knobs::made_bytes_max())
            || delta.history.is_full(context)
            || letter.as_ref().is_some_and(may_cause) && outbox::is_choked(&parcel.to, rules.level(), state)?
        {
            break;
        }
        delta.spans.begin_message(trace, parcel, number + 1, letter.as_ref());
        let decided = letter
            .as_mut()
            .and_then(|letter| super::ending::unwrap(letter, &subject.head.lineage));
        let arrival = match (decided, &letter) {
            (Some(arrival), _) => arrival,
            (None, Some(letter)) => arrival::arrive(&subject, (sender.clone(), letter), context, rules, state, delta)?,
            (None, None) => Arrival::Apply,
        };
        if matches!(arrival, Arrival::Later) {
            delta.spans.abandon();
            break;
        }
        number += 1;
        lags_ms.extend(
            letter
                .as_ref()
                .map(|letter| context.wall_ms.saturating_sub(letter.wall_ms)),
        );
        if let (Arrival::Refused(error), Some(letter)) = (&arrival, &letter)
            && timers::messages::park(
                &mut subject,
                (&sender, &letter.body),
                (error.code, &error.text),
                context,
                rules,
                state,
                delta,
            )?
        {
            recorder::record_refusal(&subject, (&sender, letter), &error.text, context, state, delta);
            delta.spans.end(false);
            continue;
        }
        let is_taken = take(
            &mut subject,
            parcel,
            number,
            (&sender, letter, arrival),
            context,
            rules,
            state,
            delta,
        )?;
        delta.spans.end(is_taken);
        if !is_taken {
            refused.push(number);
        }
    }
    if number == last {
        return Ok(nothing(Receipt::Later));
    }
    let source = Source {
        session: parcel.session,
        last: number,
        version: subject.head.version,
    };
    subject.store(state, delta);
    state.put(row, Some(codec::encode(&source)));
    delta.residue.sources += i64::from(known.is_none());
    Ok(Delivered {
        receipt: Receipt::Applied { last: number },
        applied: last + 1..number + 1,
        refused,
        lags_ms,
    })
}

/// Whether a message may lead to others. What only tells an entity what became of its own is always taken: or two entities that
/// are full of messages for each other would wait for ever.
fn may_cause(letter: &Letter) -> bool {
    match letter.body {
        Body::Put { .. }
        | Body::Merge { .. }
        | Body::Delete
        | Body::Detach { .. }
        | Body::Call { .. }
        | Body::Timer { .. }
        | Body::Ask { .. }
        | Body::Attach { .. }
        | Body::Reserve { .. } => true,
        Body::Leave { .. }
        | Body::Confirm { .. }
        | Body::Cancel { .. }
        | Body::Decided { .. }
        | Body::Reply { .. }
        | Body::Answer { .. }
        | Body::Settlement(_)
        | Body::Refused { .. }
        | Body::Withdrawn { .. }
        | Body::ReplyTo { .. }
        | Body::Retract { .. }
        | Body::Cancelled { .. } => false,
    }
}
