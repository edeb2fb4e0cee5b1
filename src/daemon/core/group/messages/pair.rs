//! How a sending entity stands with one receiver, as the leader of its shard knows it.
use super::tickets::Bound;
use isx_protocol::key::Position;
use isx_protocol::parcel::Content;
use isx_state::entity::messages::index_updates::{self, is_entry};
use isx_state::entity::messages::message::{Partner, read_filed};
use isx_state::rows::{State, StateError};
use isx_state::time::Time;

/// Sender and receiver.
pub(crate) type Pair = (Position, Position);

pub(super) fn is_for_index((_, to): &Pair) -> bool {
    is_entry(to)
}

/// What a pair adds to its shard's outstanding messages. One update of an index entry stands for all earlier ones.
pub(super) fn backlog(pair: &Pair, partner: &Partner) -> u64 {
    match partner.outstanding() {
        2.. if is_for_index(pair) => 1,
        count => count,
    }
}

/// How one pair stands.
#[derive(Debug, Default)]
pub(super) struct Standing {
    pub(super) partner: Partner,
    /// The receiver has applied all up to this number; the rows may not say so yet.
    pub(super) done: u64,
    pub(super) ticket: Option<u64>,
    pub(super) bound: Bound,
    /// It has sent an update of an index entry, so it has no session to close.
    pub(super) is_update: bool,
    pub(super) stage: Stage,
    /// When the sender looks at it again.
    pub(super) alarm: Option<Time>,
    /// When anything last happened.
    pub(super) active: Time,
    /// Since when the first message that is outstanding has been the first.
    pub(super) waits_since: Time,
    pub(super) attempts: u32,
    /// How often the current attempt has paused for a route lookup.
    pub(super) route_waits: u32,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    /// Nothing to do before something happens, or its alarm.
    #[default]
    Resting,
    /// To be sent, or waiting for a batch to come back.
    Ready,
    /// A parcel is under way in this batch.
    Sent(u64),
    /// A ticket waits for a majority.
    Confirming,
}

impl Standing {
    /// Nothing was sent in this session.
    pub(super) fn new(session: u64) -> Self {
        Self {
            partner: Partner {
                session,
                next: 1,
                ..Partner::default()
            },
            ..Self::default()
        }
    }

    /// The pair's row is now like this. `again`: an operator wants it to be tried at once.
    pub(super) fn learn(&mut self, partner: Partner, again: bool, now: Time) {
        if partner.session != self.partner.session {
            self.ticket = None;
            self.bound.note_new_session();
            self.done = 0;
            self.attempts = 0;
            if matches!(self.stage, Stage::Sent(_) | Stage::Confirming) {
                // What is under way speaks of the session before.
                self.stage = Stage::Resting;
            }
        }
        if partner.closing && !self.partner.closing && matches!(self.stage, Stage::Sent(_)) {
            // A ticket in answer to an earlier parcel must not be taken for the bound.
            self.stage = Stage::Resting;
        }
        let done_before = self.done;
        self.done = self.done.max(partner.acked);
        self.active = now;
        if partner.acked != self.partner.acked || self.partner.outstanding() == 0 {
            self.waits_since = now;
        }
        let was_held = self.partner.held.is_some();
        // A new leader may try to send messages whose acknowledgement is still in its log.
        let has_progressed = partner.acked > done_before;
        self.partner = partner;
        if again || has_progressed || (was_held && self.partner.held.is_none()) {
            self.attempts = 0;
        }
    }

    /// Whether there is something to be sent.
    pub(super) fn has_more(&self) -> bool {
        self.partner.closing || self.done + 1 < self.partner.next
    }

    /// What the next parcel brings; `None` if there is nothing.
    pub(super) fn content(
        &mut self,
        pair: &Pair,
        cached_ticket: impl FnOnce() -> Option<u64>,
        state: &dyn State,
    ) -> Result<Option<Content>, StateError> {
        let partner = &self.partner;
        if partner.closing {
            return Ok(Some(self.bound.closing()));
        }
        let first = self.done.max(partner.acked) + 1;
        if first >= partner.next {
            return Ok(None);
        }
        if is_for_index(pair)
            && let Some(pending) = index_updates::pending(&pair.0, &pair.1, first, state)?
        {
            self.is_update = true;
            let (number, update) = (partner.next - 1, Box::new(pending.update));
            return Ok(Some(Content::Update { number, update }));
        }
        let mut letters = Vec::new();
        // Before the first message of a session the receiver is asked whether it knows the session.
        // Ticket 0 needs no question, because a receiver that has never closed a session cannot have forgotten this one. Most
        // index entries that get a put are new.
        let ticket = match first {
            1 if is_for_index(pair) => self.ticket.or(Some(0)),
            1 => self.ticket.max(cached_ticket()),
            _ => None,
        };
        if let Some(ticket) = ticket {
            self.bound.note_sent(ticket);
        }
        let knocks = first == 1 && ticket.is_none();
        if !knocks {
            let mut bytes = 0;
            for number in first..partner.next {
                let Some(filed) = read_filed(&pair.0, &pair.1, number, state)? else {
                    break;
                };
                bytes += filed.size();
                if !letters.is_empty() && (bytes > PARCEL_BYTES_MAX || letters.len() >= PARCEL_LETTERS_MAX) {
                    break;
                }
                letters.push(filed.letter());
            }
        }
        Ok(Some(Content::Letters { ticket, first, letters }))
    }
}

/// Messages of one pair in one parcel. Unit: bytes.
const PARCEL_BYTES_MAX: usize = 256 << 10;
const _: () = assert!(PARCEL_BYTES_MAX <= isx_protocol::request::DOCUMENT_BYTES_MAX);
/// The same. Unit: messages.
const PARCEL_LETTERS_MAX: usize = 1_000;
