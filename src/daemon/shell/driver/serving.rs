//! Requests on their way into the core: they wait by principal, and each round takes some of them in fair turns.
use std::sync::Arc;

use super::Driver;
use crate::shell::clients::accounts::Account;
use crate::shell::clients::queue::{Lane, Party};
use crate::shell::clients::session::{Session, answers_unread};
use crate::shell::os::clock;
use crate::shell::peers::link::{response_bytes, size_of as message_bytes};
use crate::shell::telemetry::count;
use isx_core::effect::Effect;
use isx_core::input::Input;
use isx_core::shares::{Held, SHARE_RETRY_MS, share_of};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::inbox::InboxQuery;
use isx_protocol::message::{Message, Role};
use isx_protocol::request::{Request, RequestFrame, Response};
use isx_protocol::target::Target;
use isx_state::time::{Clock, Span, Time};

/// Requests that one round hands to the core at most. Unit: requests.
const ROUND_REQUESTS_MAX: usize = 512;
/// ... and what they and their answers come to. Unit: bytes.
const ROUND_BYTES_MAX: usize = 4 << 20;
/// ... and for how long: peers, disk and clock wait for it.
const ROUND_MAX: Span = Span::millis(1);
/// What a request costs beside what is measured: what becomes of it later. Unit: ns of the core's thread.
const COST_MIN_NS: u64 = 2_000;
/// What a listing weighs among the requests in the core: its answer may be as large as many others together.
const WEIGHT_OF_LISTINGS: u32 = 64;
/// The core answers a request that was handed on within this after its time.
const HANDED_ON_FOR: Span = Span::secs(5);
/// Tells peers from streams among the lanes of the queue.
const PEER_STREAM: u64 = 1 << 63;

/// A request that waits for its turn.
pub(super) struct Ask {
    pub(super) from: Asker,
    /// Since when.
    pub(super) at: Time,
    pub(super) bytes: usize,
}

/// Who waits for the answer, and the request.
pub(super) enum Asker {
    Caller(Arc<Session>, RequestFrame, Target),
    /// A caller of another node.
    Peer {
        from: NodeId,
        id: u64,
        account: Arc<Account>,
        message: Message,
    },
}

impl Ask {
    /// Whether a caller still reads the answer.
    fn may_go_on(&self) -> bool {
        match &self.from {
            Asker::Caller(session, ..) => session.may_go_on(),
            Asker::Peer { .. } => true,
        }
    }
}

/// A request of another node's caller, in the core.
pub(super) struct HandedOn {
    account: Arc<Account>,
    /// What it holds of the account until it is answered. Unit: bytes.
    bytes: usize,
    weight: u32,
    until: Time,
}

impl Driver {
    /// Hands requests to the core, in fair turns: as many as keep a round short. Whatever else happens waits for no more.
    pub(super) fn serve(&mut self, clock: Clock) {
        self.queue.mark(clock.now);
        let (mut before, mut served, mut bytes) = (clock::monotonic(), 0, 0);
        let until = before + ROUND_MAX;
        while served < ROUND_REQUESTS_MAX && bytes < ROUND_BYTES_MAX && before < until {
            let Some((party, ask)) = self.queue.next(Ask::may_go_on) else {
                break;
            };
            let made = self.effects.len();
            let asked_bytes = ask.bytes;
            self.serve_one(clock, party, ask);
            let answer = self.effects[made.min(self.effects.len())..]
                .last()
                .map_or(0, answer_bytes);
            served += 1;
            bytes += asked_bytes + answer;
            // The next one begins where this one ends: one look at the clock for both.
            let now = clock::monotonic();
            let cost = now.since(before).0 + (asked_bytes + answer) as u64 + COST_MIN_NS;
            self.queue.charge(party, cost);
            before = now;
        }
    }

    fn serve_one(&mut self, clock: Clock, party: Party, ask: Ask) {
        let waited = clock.now.since(ask.at).as_millis();
        match ask.from {
            Asker::Caller(session, mut frame, target) => {
                session.unread.sub(ask.bytes);
                self.begins(&session, &frame, target, (ask.at, ask.bytes));
                let is_late = waited > 0 && waited >= u64::from(frame.timeout_ms);
                // No caller hears the answer of one that is closed.
                if is_late || session.is_closed() {
                    count(&self.shared.counters.requests_too_late);
                    session.account.give(Held::RequestBytes, ask.bytes);
                    let error = waited_too_long(waited);
                    if is_late {
                        session.account.note_throttled(&error);
                    }
                    return self.send(session.id, frame.tag, Response::Error(error), None);
                }
                frame.timeout_ms -= waited as u32;
                let weight = weight(&frame.request);
                if weight > 1 && session.account.is_over(Held::AnswerBytes) {
                    // The answer would be made only to be thrown away.
                    count(&self.shared.counters.requests_refused_busy);
                    session.account.give(Held::RequestBytes, ask.bytes);
                    return self.send(session.id, frame.tag, Response::Error(answers_unread()), None);
                }
                if weight != 1 {
                    self.heavy.insert((session.id, frame.tag), weight);
                }
                self.queue.entered(party, weight);
                if let Some(open) = self.sessions.get_mut(&session.id) {
                    open.in_core += weight;
                    open.bytes += ask.bytes;
                    open.party = Some(party);
                }
                self.ask(clock, &session, frame, ask.bytes as u32);
            }
            Asker::Peer {
                from,
                id,
                account,
                mut message,
            } => {
                let Message::Forward {
                    timeout_ms, request, ..
                } = &mut message
                else {
                    return;
                };
                if waited > 0 && waited >= u64::from(*timeout_ms) {
                    count(&self.shared.counters.requests_too_late);
                    account.give(Held::Requests, 1);
                    account.give(Held::RequestBytes, ask.bytes);
                    return self.answer_peer(from, id, waited_too_long(waited));
                }
                *timeout_ms -= waited as u32;
                self.note_survey(super::Recipient::Peer(from, id), request);
                let handed = HandedOn {
                    weight: weight(request),
                    until: clock.now + Span::millis((*timeout_ms).into()) + HANDED_ON_FOR,
                    account,
                    bytes: ask.bytes,
                };
                self.queue.entered(party, handed.weight);
                if let Some(before) = self.handed_on.insert((from, id), handed) {
                    self.left_peer(before);
                }
                let messages = vec![message];
                self.step(clock, Input::Received { from, messages });
            }
        }
    }

    /// Takes the requests of callers out of what a peer sent: they wait for their principals' turns, and nothing else waits
    /// for them.
    pub(super) fn queue_handed_on(&mut self, clock: Clock, from: NodeId, mut messages: Vec<Message>) -> Vec<Message> {
        let is_callers = |message: &mut Message| match message {
            Message::Forward { principal, .. } => principal.role < Role::Node,
            _ => false,
        };
        let callers: Vec<Message> = messages.extract_if(.., is_callers).collect();
        for message in callers {
            let bytes = message_bytes(&message);
            let Message::Forward {
                id, principal, request, ..
            } = &message
            else {
                continue;
            };
            let (id, lane) = (*id, lane(from.0 | PEER_STREAM, &request.target()));
            let account = self.shared.accounts.of(&share_of(principal));
            let taken = account.take(Held::Requests, 1).and_then(|()| {
                let taken = account.take(Held::RequestBytes, bytes);
                taken.inspect_err(|_| account.give(Held::Requests, 1))
            });
            if let Err(error) = taken {
                count(&self.shared.counters.requests_refused_busy);
                self.answer_peer(from, id, error);
                continue;
            }
            let party = self.queue.party(clock.now, &account.who);
            let ask = Ask {
                from: Asker::Peer {
                    from,
                    id,
                    account,
                    message,
                },
                at: clock.now,
                bytes,
            };
            self.queue.push(clock.now, party, lane, ask);
        }
        messages
    }

    /// Answers a request that a peer handed on and that the core has not seen.
    fn answer_peer(&mut self, to: NodeId, id: u64, error: WireError) {
        let message = Message::ForwardReply {
            id,
            response: Response::Error(error),
            hint: None,
        };
        self.sends.entry(to).or_default().push(message);
    }

    /// A request that a peer handed on has left the core.
    pub(super) fn left_peer(&mut self, handed: HandedOn) {
        self.queue.left_of(&handed.account.who, handed.weight);
        handed.account.give(Held::Requests, 1);
        handed.account.give(Held::RequestBytes, handed.bytes);
    }

    /// The core answers everything but what it has seen before.
    pub(super) fn sweep_handed_on(&mut self, now: Time) {
        let late: Vec<HandedOn> = self
            .handed_on
            .extract_if(|_, handed| handed.until <= now)
            .map(|(_, handed)| handed)
            .collect();
        for handed in late {
            self.left_peer(handed);
        }
        // The core answers a survey at once, or drops it as a duplicate.
        self.surveys.retain(
            |to, _| !matches!(*to, super::Recipient::Peer(node, id) if !self.handed_on.contains_key(&(node, id))),
        );
        self.handed_on.shrink_to(1_024);
        self.heavy.shrink_to(1_024);
    }
}

/// Where a request waits.
pub(super) fn lane(stream: u64, target: &Target) -> Lane {
    let service = match target {
        Target::Position(position) => {
            let name = position.parts().0.as_bytes();
            // Any spread will do.
            name.iter()
                .fold(7u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(*byte))
                % LANES_OF_STREAM
        }
        Target::Shard(_) | Target::Any => LANES_OF_STREAM,
    };
    Lane { stream, service }
}

/// Services of one stream that take turns; more share a place. What is for no service has a place of its own.
const LANES_OF_STREAM: u8 = 16;
const _: () = assert!(
    LANES_OF_STREAM < u8::MAX,
    "the queue finds all lanes of a stream below that"
);

/// What a request counts for among those of its principal that are in the core.
fn weight(request: &Request) -> u32 {
    match request {
        // They wait as long as their caller likes, and have bounds of their own.
        Request::Changes { .. } | Request::VerifyShard { .. } => 0,
        // Calls that wait must not hold back the results of a worker with the same name.
        _ if request.wait_ms() > 0 => 0,
        Request::List { .. }
        | Request::ListInboxes { .. }
        | Request::Inbox {
            query: InboxQuery::Show { .. },
            ..
        }
        | Request::ListActivities { .. }
        | Request::Ledger { .. }
        | Request::Children { .. }
        | Request::Retained { .. }
        | Request::SearchHistory(_)
        | Request::BackupNode { .. } => WEIGHT_OF_LISTINGS,
        _ => 1,
    }
}

/// About what an answer comes to.
fn answer_bytes(effect: &Effect) -> usize {
    match effect {
        Effect::Reply { response, .. } => response_bytes(response),
        Effect::Send { message, .. } => message_bytes(message),
        _ => 0,
    }
}

fn waited_too_long(waited_ms: u64) -> WireError {
    let text = format!(
        "the request waited {waited_ms} ms behind others of the same certificate, longer than its caller waits, and was \
         not begun. Ask for less at a time"
    );
    let mut error = WireError::new(Code::Busy, text);
    error.retry_after_ms = SHARE_RETRY_MS;
    error
}
