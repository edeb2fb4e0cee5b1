//! Clients that ask for one write again and again under one request id: through other nodes, before they have heard what became
//! of it, and long after. They lose answers on purpose. Each write has a field of its own, which nothing takes away again: in the
//! end the document tells which of them took effect, and none that was answered as not done may be there.
use std::collections::{BTreeMap, BTreeSet};

use super::{Act, Client, Turn};
use crate::check::{Property, Violation};
use isx_protocol::error::{Code, Proof, WireError};
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use isx_state::time::Span;

/// The entities that such clients patch. No other client changes them.
pub const HEDGED: [(&str, &str); 4] = [
    ("campaign", "f~h"),
    ("campaign", "s~h"),
    ("profile", "c~h"),
    ("profile", "p~h"),
];

/// What such a client remembers.
#[derive(Debug, Default)]
pub(super) struct Hedger {
    /// Which of its writes an attempt is of, and whether its outcome was known before.
    attempts: BTreeMap<u64, (usize, bool)>,
    /// Its writes, the oldest first.
    pub(super) writes: Vec<Hedged>,
}

/// One write and what its attempts were told.
#[derive(Debug)]
pub struct Hedged {
    /// The write.
    pub write: Write,
    /// The field that tells whether it took effect.
    pub field: String,
    /// Attempts that may have taken effect, or may still do: sent, and not told that they have done nothing.
    open: BTreeSet<u64>,
    verdict: Option<Verdict>,
    /// What happened, for a message about it.
    story: Vec<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    /// It took effect and made this version.
    Done(u64),
    /// No attempt ever did or will.
    Never,
}

/// What an answer says of the write.
enum Claim {
    /// Neither this attempt nor any other one ever took effect or will.
    Never,
    /// This attempt has not taken effect and will not.
    NotThis,
    /// Nothing.
    Unknown,
}

fn claim(error: &WireError) -> Claim {
    match error.code.proof() {
        Proof::Never => Claim::Never,
        Proof::ThisAttempt => Claim::NotThis,
        Proof::None => Claim::Unknown,
    }
}

/// Whether a leader that answers this has looked first for what it did with the request before.
fn follows_a_look(code: Code) -> bool {
    matches!(code, Code::DiskFull | Code::ShardHeld | Code::ShardOutboxFull)
}

impl Hedged {
    /// What it must have come to: `None` where that is open.
    pub fn happened(&self) -> Option<bool> {
        match self.verdict {
            Some(Verdict::Done(_)) => Some(true),
            Some(Verdict::Never) => Some(false),
            None if self.open.is_empty() => Some(false),
            None => None,
        }
    }

    /// All its attempts and what they were told.
    pub fn story(&self) -> String {
        let (id, service, key) = (self.write.id, &self.write.service, &self.write.key);
        format!("{id} to {service}/{key}: {}", self.story.join("; "))
    }
}

impl Client {
    /// Its writes and what they were told.
    pub fn hedged(&self) -> &[Hedged] {
        &self.hedger.writes
    }

    pub(super) fn start_hedge(&mut self, turn: &mut Turn<'_>) {
        let count = self.hedger.writes.len();
        let which = match self.rng.u32(..100) {
            0..=49 if count > 0 => count - 1 - self.rng.usize(..count.min(REPEATED)),
            _ => self.new_hedged(),
        };
        // Now and then two copies of one attempt are under way at once.
        for _ in 0..self.rng.u32(1..3) {
            self.hedge(which, turn);
        }
        let pause = Span::millis(self.rng.u64(5..180));
        self.wake_after(turn, pause);
    }

    fn new_hedged(&mut self) -> usize {
        let (service, key) = HEDGED[self.rng.usize(..HEDGED.len())];
        let number = self.hedger.writes.len();
        let field = format!("h{}-{number}", self.number);
        let document = format!(r#"{{"{field}":{number}}}"#).into();
        let (condition, change) = match self.rng.u32(..20) {
            0..=1 => (Condition::IfAbsent, Change::Put(document)),
            2..=3 => {
                let version = self.known.get(&(service.to_owned(), key.to_owned())).copied();
                (Condition::IfVersion(version.unwrap_or(1)), Change::Patch(document))
            }
            _ => (Condition::Always, Change::Patch(document)),
        };
        let write = Write {
            service: service.to_owned(),
            key: key.to_owned(),
            id: self.request_id(),
            condition,
            change,
        };
        self.hedger.writes.push(Hedged {
            write,
            field,
            open: BTreeSet::new(),
            verdict: None,
            story: Vec::new(),
        });
        number
    }

    fn hedge(&mut self, which: usize, turn: &mut Turn<'_>) {
        let to = turn.stage.nodes[self.rng.usize(..turn.stage.nodes.len())];
        let timeout_ms = [40, 400, 8_000][self.rng.usize(..3)];
        let tag = self.next_tag;
        self.next_tag += 1;
        let hedged = &mut self.hedger.writes[which];
        hedged.open.insert(tag);
        hedged.story.push(format!("@{} {tag} to {to}", turn.moment));
        self.hedger.attempts.insert(tag, (which, hedged.verdict.is_some()));
        turn.acts.push(Act::Ask {
            to,
            tag,
            timeout_ms,
            principal: Principal {
                from: None,
                name: format!("client-{}", self.number),
                role: Role::Writer,
            },
            request: Box::new(Request::write(hedged.write.clone(), None)),
        });
    }

    /// The connection of an attempt broke; false where it is none of a hedged write.
    pub(super) fn hedge_lost(&mut self, tag: u64, sent: bool) -> bool {
        let Some(&(which, _)) = self.hedger.attempts.get(&tag) else {
            return false;
        };
        let hedged = &mut self.hedger.writes[which];
        hedged.story.push(format!("{tag} lost, sent: {sent}"));
        if !sent {
            hedged.open.remove(&tag);
        }
        true
    }

    /// An answer to an attempt of a hedged write; `None` where it is none.
    pub(super) fn hedge_answered(
        &mut self,
        tag: u64,
        response: &Response,
        turn: &mut Turn<'_>,
    ) -> Option<Result<(), Violation>> {
        let (which, was_known) = self.hedger.attempts.remove(&tag)?;
        if self.rng.u32(..4) == 0 {
            // It is lost on the last hop.
            self.hedger.writes[which]
                .story
                .push(format!("{tag} answered, not heard"));
            return Some(Ok(()));
        }
        Some(self.hedge_heard(which, was_known, tag, response, turn))
    }

    fn hedge_heard(
        &mut self,
        which: usize,
        was_known: bool,
        tag: u64,
        response: &Response,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        let moment = turn.moment;
        let hedged = &mut self.hedger.writes[which];
        let verdict = match response {
            Response::Written(written) => {
                turn.once.written(hedged.write.id, written)?;
                hedged
                    .story
                    .push(format!("@{moment} {tag}: version {}", written.version));
                let entity = (hedged.write.service.clone(), hedged.write.key.clone());
                self.known.insert(entity, written.version);
                // An earlier arrival has done it: there must be one that was not told that it had not.
                let others = hedged.open.iter().any(|&open| open != tag);
                if written.repeated && hedged.verdict.is_none() && !others {
                    let text = format!("done by an attempt that was answered as not done: {}", hedged.story());
                    return Err(Violation::new(Property::NoFail, text));
                }
                Verdict::Done(written.version)
            }
            Response::Error(error) => {
                hedged.story.push(format!("@{moment} {tag}: {error}"));
                if was_known && follows_a_look(error.code) {
                    let text = format!("what a request was answered is forgotten: {}", hedged.story());
                    return Err(Violation::new(Property::Once, text));
                }
                match claim(error) {
                    Claim::Never => Verdict::Never,
                    Claim::NotThis => {
                        hedged.open.remove(&tag);
                        return Ok(());
                    }
                    Claim::Unknown => return Ok(()),
                }
            }
            other => {
                let text = format!("{:?} was answered with {other:?}", hedged.write);
                return Err(Violation::new(Property::Calm, text));
            }
        };
        if *hedged.verdict.get_or_insert(verdict) != verdict {
            let text = format!("two answers to one request contradict each other: {}", hedged.story());
            return Err(Violation::new(Property::NoFail, text));
        }
        Ok(())
    }
}

/// A write is asked for again while it is among the latest few.
const REPEATED: usize = 12;
