//! Carries requests from clients to nodes, and answers back.
use super::{Event, World};
use crate::check::Violation;
use crate::client::{Act, Client, Turn};
use crate::trace::BriefRequest;
use isx_core::input::SessionId;
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::{Response, RouteHint};
use isx_state::time::Time;

impl World {
    /// An answer leaves the process, unless it has grown too old under its lease.
    #[expect(clippy::too_many_arguments, reason = "the fields of one effect")]
    pub(super) fn hand_out(
        &mut self,
        machine: usize,
        boot: u64,
        session: SessionId,
        tag: u64,
        response: Box<Response>,
        hint: Option<Box<RouteHint>>,
        valid_until: Option<Time>,
    ) -> Result<(), Violation> {
        let now = self.schedule.now();
        let owner = &self.machines[machine];
        if owner.boot != boot || owner.process.is_none() {
            return Ok(());
        }
        if owner.stopped_until > now {
            let again = Event::HandOut {
                machine,
                boot,
                session,
                tag,
                response,
                hint,
                valid_until,
            };
            self.schedule.at(owner.stopped_until, again);
            return Ok(());
        }
        let clock = owner.clock.read(now);
        let response = if valid_until.is_some_and(|until| clock.now > until) {
            Box::new(Response::Error(WireError::new(
                Code::LeaderChanged,
                "the lease ended before the answer left",
            )))
        } else {
            response
        };
        if self.is_manual {
            // The answer is a line already; what it became on the way out is another.
            if let (Some(_), Response::Error(error)) = (valid_until, &*response) {
                self.trace
                    .line(now, || format!("{} takes back {}.{tag}: {error}", owner.id, session.0));
            }
            return Ok(());
        }
        self.judges.operators.answered((session.0, tag), &response, now)?;
        self.backups.hear(tag, &response);
        if let Some(own) = &mut self.in_place {
            own.judge.hear(&response)?;
        }
        if session == super::looking::LOOKER {
            if tag == self.looked.0 {
                self.looked.1 = Some(*response);
            }
            return Ok(());
        }
        let client = session.0 as usize - 1;
        self.asked.remove(&(client, tag));
        if let Some(audited) = self.audited.get_mut(&(client, tag)) {
            audited.is_done = !matches!(*response, Response::Error(_));
        }
        let client_place = self.machines.len() + client;
        // Cut off, the client finds out by itself that it hears nothing.
        if let Some(at) = self.network.stream(now, machine, client_place) {
            let answer = Event::Answer {
                client,
                tag,
                response,
                hint,
            };
            self.schedule.at(at, answer);
        }
        Ok(())
    }

    /// Carries out what a client wants.
    fn act(&mut self, client: usize, acts: Vec<Act>) {
        let now = self.schedule.now();
        for act in acts {
            match act {
                Act::Wake { at, token } => self.schedule.at(at, Event::ClientWake { client, token }),
                Act::Ask {
                    to,
                    tag,
                    timeout_ms,
                    principal,
                    request,
                } => {
                    self.trace.note(&[21, client as u64, tag, to.0]);
                    self.trace.line(now, || {
                        format!("c{} asks {to} {tag}: {}", client + 1, BriefRequest(&request))
                    });
                    let Some(machine) = self.machines.iter().position(|machine| machine.id == to) else {
                        continue;
                    };
                    let place = self.machines.len() + client;
                    if let Some(at) = self.network.stream(now, place, machine) {
                        let delay = self.holds_up(client, tag, &principal, &request);
                        let asked = Event::Asked {
                            machine,
                            client,
                            tag,
                            timeout_ms,
                            principal,
                            request,
                        };
                        match delay {
                            Some(delay) => self.schedule.at(at + delay, Event::Late(Box::new(asked))),
                            None => self.schedule.at(at, asked),
                        }
                    }
                }
            }
        }
    }

    /// The connection of an attempt broke, or could not be made.
    pub(super) fn lost(&mut self, client: usize, tag: u64, sent: bool) -> Result<(), Violation> {
        self.take_turn(client, |client, turn| client.lost(tag, sent, turn))
    }

    /// Gives a client its turn, and carries out what it wants.
    pub(super) fn take_turn<T>(&mut self, client: usize, take: impl FnOnce(&mut Client, &mut Turn<'_>) -> T) -> T {
        let mut acts = Vec::new();
        let mut turn = Turn {
            now: self.schedule.now(),
            moment: self.moment,
            stage: &self.stage,
            once: &mut self.judges.once,
            work: &mut self.judges.work,
            runs: &mut self.judges.runs,
            acts: &mut acts,
        };
        let taken = take(&mut self.clients[client], &mut turn);
        self.act(client, acts);
        taken
    }
}
