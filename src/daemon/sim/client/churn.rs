//! Clients whose entities come and go, and send each other messages in between. Each group of keys rests long enough to be reclaimed.
use isx_protocol::activity::Body;
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Condition, Request, Response, Write};

use super::task::Kind;
use super::{Client, Turn, unexpected};
use crate::check::{Property, Violation};
use isx_protocol::message::Role;

const GROUPS: u64 = 5;
/// How long clients use one group. Unit: ms.
const PHASE_MS: u64 = 800;

impl Client {
    pub(super) fn start_churn(&mut self, turn: &mut Turn<'_>) {
        let now_ms = turn.now.0 / 1_000_000;
        let [(service, key), (to_service, to_key)] = [(); 2].map(|()| {
            let (service, letter) = [("campaign", 'c'), ("campaign", 't'), ("profile", 'j')][self.rng.usize(..3)];
            (service, format!("{letter}~churn{}", now_ms / PHASE_MS % GROUPS))
        });
        let document = format!(r#"{{"w":{}}}"#, self.next_number).into();
        let send = |body| Change::Send {
            to: vec![Position::new(to_service, &to_key)],
            body: Box::new(body),
        };
        // A sender's request is remembered for minutes. A receiver that refuses also sends, and can be reclaimed at once.
        let change = match self.rng.u32(..10) {
            _ if now_ms % PHASE_MS > PHASE_MS / 2 => Change::Delete,
            4..=7 if service == "profile" => send(Body::Merge { patch: "{}".into() }),
            8 if service == "profile" => send(Body::Put { document }),
            0 | 9 => Change::Delete,
            _ => Change::Put(document),
        };
        let id = self.ids.begin(|| self.rng.u64(..));
        let write = Write {
            service: service.to_owned(),
            key,
            id,
            condition: Condition::Always,
            change,
        };
        self.begin(turn, Kind::Churn, Request::write(write, None), Role::Writer);
    }

    /// S9 VER: each write of a key gets a higher version than this client's last one.
    pub(super) fn take_churn(&mut self, request: &Request, response: Response) -> Result<(), Violation> {
        let Request::Write {
            write, dry_run: false, ..
        } = request
        else {
            return Err(unexpected(request, &response));
        };
        self.ids.answered(write.id);
        match response {
            Response::Written(written) => {
                let entity = Position::new(&write.service, &write.key);
                let before = self
                    .known
                    .insert((write.service.clone(), write.key.clone()), written.version);
                if before >= Some(written.version) {
                    return Err(Violation::new(
                        Property::Ver,
                        format!("{entity} went from version {before:?} to {}", written.version),
                    ));
                }
                self.sent.push((entity, written.sent));
                Ok(())
            }
            Response::Error(error) if matches!(error.code, Code::NotFound | Code::DiskFull) => Ok(()),
            response => Err(unexpected(request, &response)),
        }
    }
}
