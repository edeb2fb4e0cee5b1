//! Answers on their way from the core to the callers.
//!
//! All lanes share a session and its principal's account. So a lane gathers a round's answers, and touches both once for all of them.
use std::collections::hash_map::Entry;

use super::survey::Recipient;
use super::{Driver, Open};
use crate::shell::clients::session::Appended;
use crate::shell::lanes::fold;
use crate::shell::pki::issuing::Issuing;
use crate::shell::pki::join::INTERNAL;
use crate::shell::telemetry::Counters;
use isx_core::input::SessionId;
use isx_core::shares::Held;
use isx_protocol::request::{Response, ResponseFrame, RouteHint};

/// What a round has gathered for one session.
#[derive(Default)]
pub(super) struct Gathered {
    answers: Vec<ResponseFrame>,
    /// What the answered requests still hold of the account.
    request_bytes: usize,
}

impl Open {
    /// Lists the session in `answered` at the first call of a round.
    fn gather(&mut self, answered: &mut Vec<SessionId>) -> &mut Gathered {
        self.gathered.get_or_insert_with(|| {
            answered.push(self.session.id);
            Gathered {
                answers: Vec::with_capacity(self.in_core.min(ANSWERS_EXPECTED_MAX) as usize),
                request_bytes: 0,
            }
        })
    }

    pub(super) fn hand_out(&mut self, counters: &Counters) {
        if let Some(Gathered { answers, request_bytes }) = self.gathered.take() {
            self.session.account.give(Held::RequestBytes, request_bytes);
            if self.session.answer(counters, &answers) == Appended::First {
                self.session.flush();
            }
        }
    }
}

const ANSWERS_EXPECTED_MAX: u32 = 256;

impl Driver {
    /// Ends a round's answering.
    pub(super) fn hand_out_answers(&mut self) {
        for session in self.answered.drain(..) {
            if let Some(open) = self.sessions.get_mut(&session) {
                open.hand_out(&self.shared.counters);
            }
        }
    }

    /// An answer has come, and what its request held is given back.
    pub(super) fn give_back(&mut self, session: SessionId, bytes: u32) {
        let bytes = bytes as usize;
        if let Some(open) = self.sessions.get_mut(&session) {
            open.bytes -= bytes;
            open.gather(&mut self.answered).request_bytes += bytes;
        } else if let Entry::Occupied(mut gone) = self.gone.entry(session) {
            let (account, held) = gone.get_mut();
            account.give(Held::RequestBytes, bytes);
            *held -= bytes;
            if *held == 0 {
                gone.remove();
            }
        }
    }

    pub(super) fn answer(
        &mut self,
        session: SessionId,
        tag: u64,
        response: Response,
        hint: Option<Box<RouteHint>>,
        bytes: u32,
    ) {
        self.give_back(session, bytes);
        let (session, tag, response) = if session == INTERNAL {
            let completed = match Issuing::is_ours(tag) {
                true => self.issuing.complete(&self.shared, tag, response),
                false => self.joins.complete(tag, response, self.node.map()),
            };
            match completed {
                Some(completed) => completed,
                None => return,
            }
        } else {
            (session, tag, response)
        };
        let weight = match self.heavy.is_empty() {
            true => 1,
            false => self.heavy.remove(&(session, tag)).unwrap_or(1),
        };
        if let Some(open) = self.sessions.get_mut(&session) {
            let weight = weight.min(open.in_core);
            open.in_core -= weight;
            // While some of its requests are in the core the party stays.
            if let Some(party) = open.party.filter(|_| weight > 0) {
                self.queue.left(party, weight);
            }
        }
        self.send(session, tag, response, hint);
    }

    /// Answers a request that the core has answered, or never had.
    pub(super) fn send(&mut self, session: SessionId, tag: u64, response: Response, hint: Option<Box<RouteHint>>) {
        let (timed, recipient) = (self.take_timed(session, tag), Recipient::Caller(session, tag));
        let survey = self.take_survey(recipient);
        let Some(session) = self.sessions.get(&session).map(|open| open.session.clone()) else {
            return;
        };
        if let Some(timed) = timed {
            self.ends(timed, &session, &response);
        }
        match survey {
            Some(survey) => self.survey(survey, response, recipient),
            None => self.deliver(session.id, tag, response, hint),
        }
    }

    /// Adds an answer to a session, if that is open in this lane.
    pub(super) fn deliver(
        &mut self,
        session: SessionId,
        tag: u64,
        mut response: Response,
        mut hint: Option<Box<RouteHint>>,
    ) {
        let Some(open) = self.sessions.get_mut(&session) else {
            return;
        };
        let session = &open.session;
        if let Some(scope) = self.node.access_list().scopes.get(&session.principal.name) {
            isx_core::redact(scope, &mut response);
        }
        fold::response(&mut response);
        hint.iter_mut().for_each(|hint| fold::hint(hint));
        let hint = session.pass_hint(hint);
        open.gather(&mut self.answered)
            .answers
            .push(ResponseFrame { tag, response, hint });
    }
}
