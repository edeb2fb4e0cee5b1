//! The checkers' own requests, which take the same way through the nodes as a client's.
use super::World;
use super::ending::BACK;
use crate::check::{Property, Violation};
use isx_core::input::{Input, SessionId};
use isx_protocol::error::Class;
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Request, Response};
use isx_state::time::{Span, Time};

/// Clients' sessions count from 1.
pub(super) const LOOKER: SessionId = SessionId(0);
const ATTEMPT: Span = Span::millis(300);

impl World {
    /// The answer of a cluster that is well.
    pub(super) fn look(&mut self, request: &Request) -> Result<Response, Violation> {
        let answer = self.look_until(request, self.schedule.now() + BACK)?;
        answer.ok_or_else(|| {
            Violation::new(
                Property::Back,
                format!("no answer to {request:?}: {:?}\n{}", self.looked.1, self.describe()),
            )
        })
    }

    /// Asks one running node after the other, until an answer is final or the time is up.
    pub(super) fn look_until(&mut self, request: &Request, until: Time) -> Result<Option<Response>, Violation> {
        while self.schedule.now() < until {
            let running: Vec<usize> = (0..self.machines.len())
                .filter(|&machine| self.machines[machine].process.is_some() && !self.is_lost(machine))
                .collect();
            let answer = match running.get(self.looked.0 as usize % running.len().max(1)) {
                Some(&machine) => self.look_at(machine, request)?,
                None => None,
            };
            let is_final = |answer: &Response| !matches!(answer, Response::Error(error) if matches!(error.class(), Class::Retry | Class::Unknown));
            if answer.as_ref().is_some_and(is_final) {
                return Ok(answer);
            }
            self.run_to(self.schedule.now() + Span::millis(20))?;
        }
        Ok(None)
    }

    /// One attempt at one node.
    pub(super) fn look_at(&mut self, machine: usize, request: &Request) -> Result<Option<Response>, Violation> {
        let now = self.schedule.now();
        self.send_as_checker(machine, request);
        while self.looked.1.is_none() && self.schedule.now() < now + ATTEMPT {
            self.step()?;
        }
        Ok(self.looked.1.clone())
    }

    /// Sends a request without waiting for its answer.
    pub(super) fn send_as_checker(&mut self, machine: usize, request: &Request) {
        let (tag, now) = (self.looked.0 + 1, self.schedule.now());
        self.looked = (tag, None);
        self.judges.operators.asked((LOOKER.0, tag), request, now);
        let principal = Principal {
            name: "checker".to_owned(),
            role: Role::Writer.max(request.role()),
            from: None,
        };
        self.input(
            machine,
            Input::Asked {
                session: LOOKER,
                tag,
                timeout_ms: ATTEMPT.as_millis() as u32,
                principal,
                request: request.clone(),
                bytes: 0,
            },
        );
    }
}
