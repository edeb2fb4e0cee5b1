//! A client that calls handlers, and competes with them by direct writes. `check/work.rs` judges the result.
use isx_protocol::commit::Commit;
use isx_protocol::error::Code;
use isx_protocol::inbox::{CANCELLED, CallState, DEADLINE_PASSED, InboxQuery, InboxResponse, InboxWrite};
use isx_protocol::message::Role;
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use serde_json::json;

use super::task::Kind;
use super::{Client, Next, Turn, unexpected};
use crate::check::{Via, Violation};

/// The service that has the handlers.
pub const SERVICE: &str = "campaign";
/// The entities that have a log. They are never deleted.
pub const LASTING: [&str; 6] = ["b~work", "e~work", "i~work", "m~work", "r~work", "w~work"];
/// Entities that `flip` creates and deletes. Each rests long enough to be reclaimed.
pub const FLEETING: [&str; 4] = ["c~flip", "k~flip", "t~flip", "y~flip"];
/// The handlers of [`SCHEMA`].
pub const HANDLERS: [&str; 7] = ["start", "loose", "step", "flip", "ring", "replied", "declined"];

/// Clients call `start` and `loose`, handlers send `step`, `flip` and the declarative `note`, and timers become `ring` or `note`.
pub const SCHEMA: &str = r#"
service = "campaign"
fields.log = { type = "list", items = { type = "integer" } }

[handler]
start = { create = true, timeout = "600ms", attempts = 4, backoff = "5ms", reply.run = { type = "integer" } }
loose = { create = true, timeout = "600ms", attempts = 2, backoff = "5ms", parked = "pass" }
step = { from = ["campaign"], clients = false, timeout = "600ms", attempts = 4, backoff = "5ms" }
flip = { create = true, clients = false, timeout = "300ms", attempts = 3, backoff = "5ms" }
ring = { clients = false, timeout = "300ms", attempts = 3, backoff = "150ms" }
replied = { on_reply = "campaign.step", timeout = "600ms", attempts = 3, backoff = "5ms" }
declined = { on_refusal = "campaign.step", timeout = "600ms", attempts = 3, backoff = "5ms" }

[[accept]]
call = "note"
from = "campaign"
ops = [{ op = "append", path = "log", param = "job" }]
"#;

/// A chain that is longer than declarative messages may form.
const LONG_CHAIN: u32 = 19;

impl Client {
    pub(super) fn start_call(&mut self, turn: &mut Turn<'_>) {
        if !turn.stage.is_in_effect {
            return self.start_family(turn);
        }
        if turn.stage.has_workflow && self.rng.u32(..5) > 0 {
            return self.start_run_request(turn);
        }
        let key = LASTING[self.rng.usize(..LASTING.len())];
        let job = turn.work.add_job(key, Via::Client, None);
        let change = if self.rng.u32(..3) == 0 {
            let commit = json!({"initial": {}, "ops": [{"op": "append", "path": "log", "value": job}]});
            Change::Commit(Commit::from_json(commit.to_string().as_bytes()).expect("a valid commit"))
        } else {
            let known = turn.work.job(job);
            known.is_poison = self.rng.u32(..25) == 0;
            known.hops = match self.rng.u32(..50) {
                0 => LONG_CHAIN,
                draw => draw.saturating_sub(15) / 14,
            };
            let deadline_ms = (self.rng.u32(..12) == 0).then(|| self.rng.u64(1..600));
            known.allowed_reasons.extend(deadline_ms.map(|_| DEADLINE_PASSED));
            Change::from(InboxWrite::call(
                if self.rng.u32(..4) == 0 { "loose" } else { "start" }.to_owned(),
                json!({"job": job}).to_string().into(),
                [0, 0, 50, 400][self.rng.usize(..4)],
                deadline_ms,
            ))
        };
        let request = self.write_to(key, change);
        self.begin(turn, Kind::Call(job), request, Role::Writer);
    }

    pub(super) fn write_to(&mut self, key: &str, change: Change) -> Request {
        Request::write(
            Write {
                service: SERVICE.to_owned(),
                key: key.to_owned(),
                id: self.request_id(),
                condition: Condition::Always,
                change,
            },
            None,
        )
    }

    pub(super) fn take_call(
        &mut self,
        job: u64,
        request: &Request,
        response: Response,
        turn: &mut Turn<'_>,
    ) -> Result<Next, Violation> {
        match &response {
            Response::Written(_) => turn.work.accepted(job),
            Response::Inbox(answer) if let InboxResponse::Call(state) = &**answer => {
                turn.work.told(job, state)?;
                if let Request::Write {
                    write, dry_run: false, ..
                } = request
                    && matches!(&write.change, Change::Inbox(change) if change.as_call().is_some())
                    && self.rng.u32(..if *state == CallState::Queued { 2 } else { 10 }) == 0
                {
                    if self.rng.u32(..6) == 0 {
                        turn.work.job(job).allowed_reasons.push(CANCELLED);
                        let cancel = self.write_to(&write.key, InboxWrite::Cancel { request: write.id }.into());
                        return Ok(Next::Then(Kind::Call(job), cancel));
                    }
                    let (request, wait_ms) = (write.id, self.rng.u32(..200));
                    let fetch = query(&write.key, InboxQuery::Reply { request, wait_ms });
                    return Ok(Next::Then(Kind::Call(job), fetch));
                }
            }
            Response::Error(error) if error.code == Code::DiskFull => {}
            _ => return Err(unexpected(request, &response)),
        }
        Ok(Next::Done)
    }
}

/// A request about the inbox of this entity.
pub fn query(key: &str, query: InboxQuery) -> Request {
    Request::Inbox {
        service: SERVICE.to_owned(),
        key: key.to_owned(),
        query,
    }
}
