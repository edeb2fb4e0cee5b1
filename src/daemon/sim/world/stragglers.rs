//! Writes that arrive long after their client has moved on: attempts that were held up, and copies of writes that were done.
//!
//! An attempt that was refused is never copied. Its refusal speaks for that attempt only, and no transport of isx repeats one.
use std::collections::BTreeMap;

use super::{Event, World};
use isx_protocol::client_record::ClientRecords;
use isx_protocol::message::{Message, Principal};
use isx_protocol::request::{Change, Request, Response, Write};
use isx_state::stored::LogSeq;
use isx_state::time::Span;

/// Copies that arrive after months have passed. Unit: writes.
const AFTER_A_LEAP: usize = 40;

/// Writes that may come again.
#[derive(Default)]
pub(super) struct Stragglers {
    /// Attempts without an answer, by client and tag.
    asked: BTreeMap<(usize, u64), Attempt>,
    done: Vec<Attempt>,
    /// What the writes of each entity have told its shard about answered requests.
    told: BTreeMap<(String, String), ClientRecords>,
}

#[derive(Clone)]
struct Attempt {
    client: usize,
    principal: Principal,
    write: Write,
}

/// Writes whose history S1 LIN judges.
fn judged(request: &Request) -> Option<&Write> {
    let Request::Write {
        write, dry_run: false, ..
    } = request
    else {
        return None;
    };
    let is_plain = matches!(write.change, Change::Put(_) | Change::Patch(_) | Change::Delete);
    (is_plain && !write.key.contains('~')).then_some(write)
}

impl World {
    /// A client sends an attempt. Returns for how long it is held up, if it is.
    pub(super) fn holds_up(
        &mut self,
        client: usize,
        tag: u64,
        principal: &Principal,
        request: &Request,
    ) -> Option<Span> {
        let write = judged(request).filter(|_| self.plan.late_requests > 0)?.clone();
        let principal = principal.clone();
        self.stragglers.asked.insert(
            (client, tag),
            Attempt {
                client,
                principal,
                write,
            },
        );
        // Fewer than are copied: each makes its client wait.
        self.draws_delay(10_000)
    }

    /// The same for writes that a node hands on. Returns the messages that leave now.
    pub(super) fn hold_up_forwards(&mut self, from: usize, to: usize, mut messages: Vec<Message>) -> Vec<Message> {
        messages.retain(|message| {
            let is_write = matches!(message, Message::Forward { request, .. } if judged(request).is_some());
            let Some(delay) = is_write.then(|| self.draws_delay(10_000)).flatten() else {
                return true;
            };
            let (messages, persisted) = (vec![message.clone()], LogSeq(0));
            self.schedule.after(
                delay,
                Event::Late(Box::new(Event::Frame {
                    to,
                    from,
                    persisted,
                    messages,
                })),
            );
            false
        });
        messages
    }

    /// A client has an answer. A write that was done may come again.
    pub(super) fn copy_later(&mut self, client: usize, tag: u64, response: &Response) {
        let attempt = self.stragglers.asked.remove(&(client, tag));
        let (Some(attempt), Response::Written(_)) = (attempt, response) else {
            return;
        };
        let Write { service, key, id, .. } = &attempt.write;
        self.stragglers
            .told
            .entry((service.clone(), key.clone()))
            .or_default()
            .note(*id, 0, 0, &mut Vec::new());
        if let Some(delay) = self.draws_delay(1_000) {
            self.ask_again(attempt.clone(), delay);
        }
        self.stragglers.done.push(attempt);
    }

    /// Months have passed, and no entity remembers a request. Only client records can stop these copies.
    pub(super) fn repeat_answered_writes(&mut self) {
        let Stragglers { asked, done, told } = &mut self.stragglers;
        asked.clear();
        let is_told =
            |Attempt { write, .. }: &&Attempt| told[&(write.service.clone(), write.key.clone())].has_answer(write.id);
        for attempt in self
            .hedge_rng
            .choose_multiple(done.iter().filter(is_told).cloned(), AFTER_A_LEAP)
        {
            let delay = Span::millis(self.hedge_rng.u64(1..4_000));
            self.ask_again(attempt, delay);
        }
    }

    fn draws_delay(&mut self, among: u32) -> Option<Span> {
        let (rng, late) = (&mut self.hedge_rng, self.plan.late_requests);
        (late > 0 && !self.is_healed && rng.u32(..among) < late).then(|| Span::millis(rng.u64(100..8_000)))
    }

    fn ask_again(&mut self, attempt: Attempt, delay: Span) {
        let asked = Event::Asked {
            machine: self.hedge_rng.usize(..self.machines.len()),
            client: attempt.client,
            // No client waits for such a tag.
            tag: self.hedge_rng.u64(1 << 40..1 << 47),
            timeout_ms: 1_000,
            principal: attempt.principal,
            request: Box::new(Request::write(attempt.write, None)),
        };
        self.schedule.after(delay, Event::Late(Box::new(asked)));
    }
}
