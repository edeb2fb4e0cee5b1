//! The sender's half: messages recorded with the change that causes them, and kept until they are known to be applied.
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;

use super::broadcast;
use super::ending;
use super::index_updates::{self, PairRow, takes_updates};
use super::message::*;
use crate::entity::document::subject::Subject;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Stop};
use crate::entity::write::effects::Rules;
use crate::limits::{ENTRY_BYTES_MAX, MADE_BYTES_MAX, MESSAGE_DEPTH_MAX, OUTBOX_ENTITY_BYTES_MAX, OUTBOX_ENTITY_MAX};
use crate::rows::{State, StateError};
use isx_protocol::activity::{ActivityAction, Body, SENT_AGAIN_MAX, Sent};
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::key::{Position, RowKind, partner_rest, row_key};
use isx_protocol::released::ApplyLevel;
use isx_protocol::schema::index;

/// Refuses a change that would send too much, or at the end of too long a chain. What is sent learns what is to become of
/// it if it is refused.
pub(crate) fn check(rules: &dyn Rules, draft: &mut Draft<'_>, state: &dyn State) -> Result<(), Stop> {
    if draft.sends.is_empty() && draft.broadcasts.is_empty() {
        return Ok(());
    }
    for sent in draft
        .sends
        .iter_mut()
        .chain(draft.broadcasts.iter_mut().map(|(_, sent)| sent))
    {
        sent.returns = rules.parks(&sent.to, &sent.body);
    }
    broadcast::check(draft, state)?;
    check_bounds(draft, state)
}

pub(crate) fn check_bounds(draft: &Draft<'_>, state: &dyn State) -> Result<(), Stop> {
    let from = draft.position;
    let (kept, made) = (kept_by(draft), made_by(draft));
    if draft.level.exceeds(made, MADE_BYTES_MAX as u64) {
        let text = format!(
            "{from} would write {made} bytes with {} messages; one change may write {MADE_BYTES_MAX}",
            draft.sends.len()
        );
        return draft.refuse(Code::TooLarge, text);
    }
    if draft.depth >= MESSAGE_DEPTH_MAX {
        let text = format!("{from} would send at the end of {MESSAGE_DEPTH_MAX} messages that caused one another");
        return draft.refuse(Code::TooDeep, text);
    }
    let tally = bounded_tally(from, draft.level, state)?;
    let (allowed, allowed_bytes) = match draft.depth {
        0 if !draft.is_handler => (OUTBOX_ENTITY_MAX, OUTBOX_ENTITY_BYTES_MAX),
        _ => (2 * OUTBOX_ENTITY_MAX, 2 * OUTBOX_ENTITY_BYTES_MAX),
    };
    let Tally {
        outstanding,
        parked,
        bytes,
        ..
    } = tally;
    let more = draft.sends.len() as u64;
    if draft.level.exceeds(bytes + kept, allowed_bytes) {
        let text = format!(
            "{from} has {bytes} bytes of messages outstanding or parked and would add {kept}; {allowed_bytes} are allowed"
        );
        return draft.refuse(Code::OutboxFull, text);
    }
    if outstanding + parked + more > allowed {
        let parked = match parked {
            0 => String::new(),
            _ => format!(", {parked} parked that were refused,"),
        };
        let text = format!(
            "{from} has {outstanding} messages outstanding{parked} and would send {more}; {allowed} are allowed"
        );
        return draft.refuse(Code::OutboxFull, text);
    }
    Ok(())
}

/// Whether an entity has so much on its way, refusals of others' messages included, that nothing may be added.
pub(crate) fn is_choked(entity: &Position, level: ApplyLevel, state: &dyn State) -> Result<bool, StateError> {
    let tally = bounded_tally(entity, level, state)?;
    Ok(level.exceeds(tally.outstanding, 4 * OUTBOX_ENTITY_MAX)
        || level.exceeds(tally.bytes, 4 * OUTBOX_ENTITY_BYTES_MAX))
}

/// The part of an entity's tally that counts towards its limits.
pub(super) fn bounded_tally(entity: &Position, level: ApplyLevel, state: &dyn State) -> Result<Tally, StateError> {
    let mut tally: Tally = read_row(&tally_row(entity), state)?.unwrap_or_default();
    if level.parks_refusals() {
        (tally.parked, tally.bytes) = (0, outstanding_bytes(tally.outstanding, tally.bytes));
    }
    Ok(tally)
}

/// An upper bound for the bytes of `outstanding` messages. A tally's `bytes` also include messages that were parked below level 3.
pub fn outstanding_bytes(outstanding: u64, bytes: u64) -> u64 {
    bytes.min(outstanding.saturating_mul(ENTRY_BYTES_MAX as u64))
}

/// What a draft's messages add to what the entity keeps of messages, and what all of it writes, at the most. Unit: bytes. It
/// follows from the draft alone, so it is the same on every replica.
fn kept_by(draft: &Draft<'_>) -> u64 {
    let from = draft.position.0.len();
    let mut shared = Shared::among(&draft.sends, draft.level);
    let rows = draft.sends.iter().map(|sent| {
        let body = match shared.take(&sent.body) {
            Some((_, true)) | None => sent.body.size(),
            Some((_, false)) => 0,
        };
        (from + sent.to.0.len() + ROW_BYTES + body) as u64
    });
    rows.sum()
}

fn made_by(draft: &Draft<'_>) -> u64 {
    let from = draft.position.0.len();
    // The row of the pair, and a line in what is remembered of the request.
    let beside = |sent: &Outgoing| from + 2 * sent.to.0.len() + sent.body.action().len() + 2 * ROW_BYTES;
    let beside: usize = draft.sends.iter().map(beside).sum();
    let rows = draft.rows.iter();
    let rows: usize = rows
        .map(|(row, value)| row.len() + value.as_ref().map_or(0, Bytes::len))
        .sum();
    let document = draft.after().map_or(0, Bytes::len);
    kept_by(draft) + (beside + rows + document) as u64
}

/// Which of some messages share a body: those that were made with the same one, where it is long enough to be worth a row.
struct Shared {
    /// By the body's address: how many messages hold it, and its place among those that are shared.
    places: BTreeMap<usize, (u64, Option<usize>)>,
    next: usize,
}

impl Shared {
    fn among(sends: &[Outgoing], level: ApplyLevel) -> Self {
        let mut places: BTreeMap<usize, (u64, Option<usize>)> = BTreeMap::new();
        for sent in sends.iter().filter(|_| level.shares_bodies()) {
            places.entry(Arc::as_ptr(&sent.body).addr()).or_default().0 += 1;
        }
        // Nothing is read in the order of addresses, which is not the same everywhere.
        Self { places, next: 0 }
    }

    /// How many hold this body.
    fn count(&self, body: &Arc<Body>) -> u64 {
        self.places.get(&Arc::as_ptr(body).addr()).map_or(0, |known| known.0)
    }

    /// The place of a body that is shared, in the order of the messages, and whether this message is the first that has it.
    fn take(&mut self, body: &Arc<Body>) -> Option<(usize, bool)> {
        let (count, place) = self.places.get_mut(&Arc::as_ptr(body).addr())?;
        if *count < 2 || body.size() < SHARED_BODY_BYTES_MIN {
            return None;
        }
        let is_first = place.is_none();
        let place = *place.get_or_insert(self.next);
        self.next += usize::from(is_first);
        Some((place, is_first))
    }
}

/// Records messages.
pub(crate) fn send(
    subject: &mut Subject,
    all: Vec<Outgoing>,
    depth: u8,
    context: Context,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<Vec<Sent>, StateError> {
    let mut sends = Vec::new();
    for sent in all {
        let is_update = takes_updates(&sent.to, subject.level)
            && index_updates::record(subject, (&sent.to, &sent.body), context.wall_ms, state, delta)?;
        sends.extend((!is_update).then_some(sent));
    }
    if sends.is_empty() {
        return Ok(Vec::new());
    }
    let from = subject.position.clone();
    let mut tally: Tally = read_row(&tally_row(&from), state)?.unwrap_or_default();
    let mut sent = Vec::with_capacity(sends.len());
    let mut shared = Shared::among(&sends, subject.level);
    // Number and bytes of each body that is shared.
    let mut bodies: Vec<(u64, Bytes)> = Vec::new();
    for Outgoing { to, body, returns } in sends {
        let row = partner_row(&from, &to);
        let mut partner = open_session(subject, &row, state)?;
        let number = partner.next;
        partner.next += 1;
        tally.outstanding += 1;
        if subject.head.lineage.lacks_boundary(partner.session, number) {
            subject.head_mut().lineage.note_boundary(partner.session, number);
        }
        let (action, operation) = (body.action().to_owned(), body.reservation());
        let (depth, wall_ms) = (depth.saturating_add(1).min(DEPTH_WRITTEN_MAX), context.wall_ms);
        let place = shared.take(&body);
        if let Some((_, true)) = place {
            tally.bodies += 1;
            let (number, uses) = (tally.bodies, shared.count(&body));
            let encoded = codec::encode(&*body);
            keep(body_row(&from, number), encoded.clone(), &mut tally, state);
            keep(body_uses_row(&from, number), codec::encode(&uses), &mut tally, state);
            bodies.push((number, encoded));
        }
        let (letter, body_number) = match place {
            Some((at, _)) => {
                let (number, body) = &bodies[at];
                (Filed::sharing(depth, wall_ms, returns, body.clone()), Some(*number))
            }
            None => {
                let body = Arc::unwrap_or_clone(body);
                let letter = Letter {
                    depth,
                    wall_ms,
                    returns,
                    body,
                };
                (Filed::alone(&letter), None)
            }
        };
        let letter = letter.traced(delta.spans.current());
        keep(
            outbox_row(&from, &to, number),
            letter.row(body_number),
            &mut tally,
            state,
        );
        state.put(row, Some(codec::encode(&partner)));
        // Index entries do not concern the client that writes.
        if index::parts(to.parts().0).is_none() {
            sent.push(Sent {
                to: to.clone(),
                session: partner.session,
                number,
                action,
                operation,
            });
        }
        delta.pairs.push(PairNews {
            from: from.clone(),
            to,
            partner: Some(partner),
            letter: Some(letter),
            again: false,
        });
    }
    put_tally(&from, tally, state, delta);
    Ok(sent)
}

/// Writes a row that counts among an entity's messages.
fn keep(row: Bytes, value: Bytes, tally: &mut Tally, state: &mut dyn State) {
    tally.bytes += (row.len() + value.len()) as u64;
    state.put(row, Some(value));
}

/// What an entity keeps for messages has changed by a row that was written as such.
pub(crate) fn note_kept(from: &Position, state: &dyn State, delta: &mut Delta) -> Result<(), StateError> {
    let tally: Tally = read_row(&tally_row(from), state)?.unwrap_or_default();
    delta.kept.push((from.clone(), tally.bytes));
    Ok(())
}

fn put_tally(from: &Position, tally: Tally, state: &mut dyn State, delta: &mut Delta) {
    let row = tally.row();
    delta.kept.push((from.clone(), row.as_ref().map_or(0, |_| tally.bytes)));
    state.put(tally_row(from), row);
}

/// A row as it is to be.
type Put = (Bytes, Option<Bytes>);

/// What goes with messages that are outstanding no longer: their rows, and bodies that no message refers to any more.
struct Release<'a> {
    from: &'a Position,
    rows: Vec<Bytes>,
    bytes: u64,
    /// References gone, by body.
    bodies: BTreeMap<u64, u64>,
}

impl<'a> Release<'a> {
    fn new(from: &'a Position) -> Self {
        Self {
            from,
            rows: Vec::new(),
            bytes: 0,
            bodies: BTreeMap::new(),
        }
    }

    /// A row goes.
    fn row(&mut self, row: Bytes, state: &dyn State) -> Result<(), StateError> {
        let Some(value) = state.get(&row)? else { return Ok(()) };
        self.bytes += (row.len() + value.len()) as u64;
        if let Some((number, _)) = shared_body(&value) {
            *self.bodies.entry(number).or_default() += 1;
        }
        self.rows.push(row);
        Ok(())
    }

    /// The rows as they are afterwards, and what was in them before. Unit: bytes.
    fn finish(mut self, state: &dyn State) -> Result<(Vec<Put>, u64), StateError> {
        let mut changed = Vec::with_capacity(self.rows.len());
        for (&number, &gone) in &self.bodies {
            let (body, uses) = (body_row(self.from, number), body_uses_row(self.from, number));
            let Some(known) = state.get(&uses)? else { continue };
            let left = codec::decode::<u64>(&known).unwrap_or(0).saturating_sub(gone);
            if left > 0 {
                let value = codec::encode(&left);
                self.bytes += (known.len() - value.len().min(known.len())) as u64;
                changed.push((uses, Some(value)));
                continue;
            }
            let length = state.get(&body)?.map_or(0, |body| body.len());
            self.bytes += (body.len() + length + uses.len() + known.len()) as u64;
            changed.extend([(body, None), (uses, None)]);
        }
        changed.extend(self.rows.into_iter().map(|row| (row, None)));
        Ok((changed, self.bytes))
    }
}

/// Drafts what an operator does to a pair.
pub(crate) fn operate(
    draft: &mut Draft<'_>,
    to: &Position,
    action: ActivityAction,
    by: String,
    rules: &dyn Rules,
    state: &dyn State,
) -> Result<(), Stop> {
    let from = draft.position;
    let row = partner_row(from, to);
    let Some(PairRow { mut partner, pending }) = PairRow::read(&row, state)? else {
        return draft.refuse(Code::NoSuchMessage, format!("{from} has no session open with {to}"));
    };
    let wall_ms = draft.context.wall_ms;
    match action {
        ActivityAction::Retry => {
            let parked = match partner.parked {
                0 => Vec::new(),
                _ => all_parked(from, to, state)?,
            };
            for (session, number) in parked {
                unpark(draft, to, &mut partner, (session, number), Fate::SentAgain, state)?;
            }
        }
        ActivityAction::SendAgain { session, number } => {
            unpark(draft, to, &mut partner, (session, number), Fate::SentAgain, state)?;
        }
        ActivityAction::Drop { session, number } => {
            unpark(draft, to, &mut partner, (session, number), Fate::Dropped, state)?;
        }
        ActivityAction::Skip if partner.parked > 0 => {
            if let Some(first) = all_parked(from, to, state)?.first() {
                unpark(draft, to, &mut partner, *first, Fate::Dropped, state)?;
            }
        }
        ActivityAction::Park => partner.held = Some(Held { by, since_ms: wall_ms }),
        ActivityAction::Unpark => partner.held = None,
        ActivityAction::Cancel { .. } | ActivityAction::Skip | ActivityAction::SkipApplied { .. }
            if pending.is_some() =>
        {
            let text = format!("the update of {to} cannot be cancelled: the index would stay wrong");
            return draft.refuse(Code::BadRequest, text);
        }
        ActivityAction::Cancel { .. } | ActivityAction::Skip | ActivityAction::SkipApplied { .. } => {
            let first = partner.acked + 1;
            let number = match action {
                ActivityAction::SkipApplied { number } | ActivityAction::Cancel { number } => number,
                _ => first,
            };
            if number < first || number >= partner.next {
                let text = format!("{from} has no message {number} outstanding for {to}");
                return draft.refuse(Code::NoSuchMessage, text);
            }
            let mut letter = Letter {
                depth: 1,
                wall_ms,
                returns: false,
                body: Body::Cancelled { by: by.clone() },
            };
            if !matches!(action, ActivityAction::SkipApplied { .. })
                && draft.level.refuses_cancelled_messages()
                && let Some(sent) = read_letter(from, to, number, state)?
            {
                letter.body = ending::withdrawn(sent.body, to, by, rules).or_else(|why| {
                    draft.refuse(Code::NotAccepted, format!("message {number} of {from} to {to} {why}"))
                })?;
            }
            let row = outbox_row(from, to, number);
            let mut release = Release::new(from);
            release.row(row.clone(), state)?;
            let (changed, gone) = release.finish(state)?;
            draft.rows.extend(changed);
            let mut tally = tally_of(draft, state)?;
            let value = codec::encode(&letter);
            tally.bytes = tally.bytes.saturating_sub(gone) + (row.len() + value.len()) as u64;
            draft.rows.insert(row, Some(value));
            draft.rows.insert(tally_row(from), tally.row());
        }
    }
    let pair = PairRow { partner, pending };
    draft.rows.insert(row, Some(pair.encode()));
    draft.pairs.push(PairNews {
        from: from.clone(),
        to: to.clone(),
        partner: Some(pair.partner),
        letter: None,
        again: true,
    });
    Ok(())
}

/// The first messages of a pair that are parked: session and number of each, in that order.
fn all_parked(from: &Position, to: &Position, state: &dyn State) -> Result<Vec<(u64, u64)>, StateError> {
    let start = row_key(from, RowKind::Parked, &partner_rest(to));
    let end = parked_row(from, to, u64::MAX, u64::MAX);
    let (mut found, mut bytes) = (Vec::new(), 0);
    state.scan(&start, &end, &mut |row, value| {
        bytes += value.len();
        if !found.is_empty() && bytes > SENT_AGAIN_BYTES_MAX {
            return ControlFlow::Break(());
        }
        found.extend(split_parked_rest(&row[start.len()..]));
        if found.len() < SENT_AGAIN_MAX {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    })?;
    Ok(found)
}

/// A message is parked no longer: it is recorded anew, or it is gone.
fn unpark(
    draft: &mut Draft<'_>,
    to: &Position,
    partner: &mut Partner,
    (session, number): (u64, u64),
    fate: Fate,
    state: &dyn State,
) -> Result<(), Stop> {
    let from = draft.position;
    let row = parked_row(from, to, session, number);
    let Some(parked) = read_row::<Parked>(&row, state)? else {
        let text = format!("{from} has no message {session}.{number} parked for {to}");
        return draft.refuse(Code::NoSuchMessage, text);
    };
    let length = row.len() + state.get(&row)?.map_or(0, |value| value.len());
    let mut tally = tally_of(draft, state)?;
    tally.parked = tally.parked.saturating_sub(1);
    tally.bytes = match draft.level.parks_refusals() {
        true => outstanding_bytes(tally.outstanding, tally.bytes),
        false => tally.bytes.saturating_sub(length as u64),
    };
    partner.parked = partner.parked.saturating_sub(1);
    draft.rows.insert(row, None);
    draft.rows.insert(tally_row(from), tally.row());
    if fate == Fate::SentAgain {
        draft.sends.push(Outgoing {
            to: to.clone(),
            body: Arc::new(parked.body.clone()),
            returns: true,
        });
    }
    draft.parked.push(ParkNews {
        from: from.clone(),
        to: to.clone(),
        session,
        number,
        fate,
        body: parked.body,
    });
    Ok(())
}

/// The entity's tally as it will be.
fn tally_of(draft: &Draft<'_>, state: &dyn State) -> Result<Tally, StateError> {
    let row = tally_row(draft.position);
    let tally = match draft.rows.get(&row) {
        Some(Some(value)) => codec::decode(value).ok(),
        Some(None) => None,
        None => read_row(&row, state)?,
    };
    Ok(tally.unwrap_or_default())
}

/// A message came back refused, to be parked. Its pair's row is there from then on until nothing of it is parked.
///
/// Session 0 stands for a message without a number, such as a timer's. It gets a free one here.
pub(crate) fn park(
    subject: &mut Subject,
    to: &Position,
    (session, mut number): (u64, u64),
    parked: Parked,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let from = subject.position.clone();
    if session == 0 {
        number = parked.wall_ms;
        while state.get(&parked_row(&from, to, session, number))?.is_some() {
            number += 1;
        }
    } else if subject.level.recovers_in_place() {
        // After a recovery, a refusal can arrive twice, and two messages can have one number.
        while let Some(other) = read_row::<Parked>(&parked_row(&from, to, session, number), state)? {
            if other.body == parked.body {
                return Ok(());
            }
            number += 1;
        }
    }
    let row = partner_row(&from, to);
    let mut partner = open_session(subject, &row, state)?;
    let mut tally: Tally = read_row(&tally_row(&from), state)?.unwrap_or_default();
    partner.parked += 1;
    tally.parked += 1;
    let (parked_at, value) = (parked_row(&from, to, session, number), codec::encode(&parked));
    match subject.level.parks_refusals() {
        true => state.put(parked_at, Some(value)),
        false => keep(parked_at, value, &mut tally, state),
    }
    state.put(row, Some(codec::encode(&partner)));
    put_tally(&from, tally, state, delta);
    delta.parked.push(ParkNews {
        from: from.clone(),
        to: to.clone(),
        session,
        number,
        fate: Fate::Parked,
        body: parked.body,
    });
    delta.pairs.push(PairNews {
        from,
        to: to.clone(),
        partner: Some(partner),
        letter: None,
        again: false,
    });
    Ok(())
}

/// Counts the tentative operations that a sender has open with a receiver: their session stays open for so long.
pub(crate) fn count_open(
    from: &Position,
    to: Position,
    more: i32,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let row = partner_row(from, &to);
    let Some(mut partner) = read_row::<Partner>(&row, state)? else {
        return Ok(());
    };
    partner.open = partner.open.saturating_add_signed(more);
    state.put(row, Some(codec::encode(&partner)));
    delta.pairs.push(PairNews {
        from: from.clone(),
        to,
        partner: Some(partner),
        letter: None,
        again: false,
    });
    Ok(())
}

/// Takes in what is known of a pair. What is late, or was heard before, changes nothing.
pub fn acknowledge(
    known: &Acknowledgement,
    level: ApplyLevel,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let (from, to) = (&known.from, &known.to);
    if let Known::Planted(last) = known.what {
        let mark = Source {
            session: known.session,
            last,
            version: 0,
        };
        state.put(source_row(from, to), Some(codec::encode(&mark)));
        return Ok(());
    }
    let row = partner_row(from, to);
    let Some(PairRow {
        mut partner,
        mut pending,
    }) = PairRow::read(&row, state)?
    else {
        return Ok(());
    };
    if partner.session != known.session {
        return Ok(());
    }
    if let Some(update) = &mut pending {
        if index_updates::acknowledge(&mut partner, update, known.what) {
            let left = (partner.outstanding() > 0).then_some(PairRow { partner, pending });
            state.put(row, left.as_ref().map(PairRow::encode));
            delta.pairs.push(PairNews {
                from: from.clone(),
                to: to.clone(),
                partner: left.map(|pair| pair.partner),
                letter: None,
                again: true,
            });
        }
        return Ok(());
    }
    match known.what {
        Known::Applied(last) => {
            // What is beyond the bound is acknowledged again before long.
            let mut last = last.min(partner.next - 1);
            if level.bounds_work() {
                last = last.min(partner.acked + ACKNOWLEDGED_AT_ONCE_MAX);
            }
            if last <= partner.acked {
                return Ok(());
            }
            let mut release = Release::new(from);
            for number in partner.acked + 1..=last {
                release.row(outbox_row(from, to, number), state)?;
            }
            let (changed, gone) = release.finish(state)?;
            for (row, value) in changed {
                state.put(row, value);
            }
            let mut tally: Tally = read_row(&tally_row(from), state)?.unwrap_or_default();
            tally.outstanding = tally.outstanding.saturating_sub(last - partner.acked);
            tally.bytes = tally.bytes.saturating_sub(gone);
            put_tally(from, tally, state, delta);
            partner.acked = last;
        }
        Known::Idle => {
            let is_at_rest = partner.outstanding() == 0 && !partner.is_kept();
            if !is_at_rest || partner.closing {
                return Ok(());
            }
            partner.closing = true;
        }
        Known::Forgotten => {
            if partner.closing && !(partner.held.is_some() && level.keeps_holds()) {
                state.put(row, None);
                delta.pairs.push(PairNews {
                    from: from.clone(),
                    to: to.clone(),
                    partner: None,
                    letter: None,
                    again: false,
                });
            }
            return Ok(());
        }
        Known::Planted(_) | Known::Superseded(_) => return Ok(()),
    }
    state.put(row, Some(codec::encode(&partner)));
    delta.pairs.push(PairNews {
        from: from.clone(),
        to: to.clone(),
        partner: Some(partner),
        letter: None,
        again: false,
    });
    Ok(())
}

/// The depth of a message is written up to this, far above `MESSAGE_DEPTH_MAX`: greater first bytes of its row mean something else.
const DEPTH_WRITTEN_MAX: u8 = 100;
const _: () = assert!(MESSAGE_DEPTH_MAX < DEPTH_WRITTEN_MAX && DEPTH_WRITTEN_MAX < TRACED && TRACED < SHARES);
/// What a row of a message takes beside the names in it and its body, at the most. Unit: bytes.
const ROW_BYTES: usize = 96;
/// A shorter body is written with each message that brings it. Unit: bytes.
const SHARED_BODY_BYTES_MIN: usize = 256;
/// Messages of one pair that one acknowledgement removes. Unit: messages.
const ACKNOWLEDGED_AT_ONCE_MAX: u64 = 2_000;
/// Bytes of messages that were refused and parked which one `Retry` sends again, if that is more than one.
const SENT_AGAIN_BYTES_MAX: usize = 4 << 20;
// Or a `Retry` would be refused each time.
const _: () = assert!(2 * SENT_AGAIN_BYTES_MAX <= MADE_BYTES_MAX && SENT_AGAIN_MAX as u64 <= OUTBOX_ENTITY_MAX);

/// The session with a partner, or a new one: the receiver may have forgotten a session that ends.
fn open_session(subject: &mut Subject, row: &[u8], state: &dyn State) -> Result<Partner, StateError> {
    Ok(match read_row::<Partner>(row, state)? {
        Some(partner) if !partner.closing => partner,
        Some(Partner { held, .. }) if subject.level.keeps_holds() => Partner {
            held,
            ..subject.open_session()
        },
        _ => subject.open_session(),
    })
}
