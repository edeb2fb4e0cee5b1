//! Clients that make entities send messages to one another. `check/mail.rs` judges the result.
use super::task::Kind;
use super::{Client, Turn, unexpected};
use crate::check::Violation;
use isx_protocol::activity::Body;
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::message::Role;
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use isx_state::entity::write::effects::Relay;

impl Client {
    pub(super) fn start_messages(&mut self, turn: &mut Turn<'_>) {
        if self.uses_map && (self.map.shards().next().is_none() || self.rng.u32(..200) == 0) {
            return self.begin(turn, Kind::Map, super::WHOLE_MAP, Role::Writer);
        }
        let value = self.number as u64 * 1_000_000 + self.next_number;
        let (service, key) = self.mail_entity();
        // Among the receivers is the sender itself, and turn.now and then one that never exists.
        let (to_service, to_key) = match self.rng.u32(..20) {
            0 => ("profile".to_owned(), "nobody~".to_owned()),
            _ => self.mail_entity(),
        };
        let to = Position::new(&to_service, &to_key);
        let (condition, change) = match self.rng.u32(..100) {
            0..=9 => (Condition::IfAbsent, Change::Put(format!(r#"{{"w":{value}}}"#).into())),
            10..=84 => {
                // Each sender has a field of its own: the last write to it decides its value.
                let patch = format!(r#"{{"{service}/{key}":{value}}}"#).into();
                let body = Box::new(Body::Merge { patch });
                (Condition::Always, Change::Send { to: vec![to], body })
            }
            _ => {
                let count = self.rng.usize(..20);
                let next = (0..count).map(|_| self.mail_entity()).collect();
                let field = format!("r{value}");
                let body = Box::new(Relay { field, value, next }.body());
                (Condition::Always, Change::Send { to: vec![to], body })
            }
        };
        let id = self.request_id();
        let write = Write {
            service,
            key,
            id,
            condition,
            change,
        };
        self.begin(turn, Kind::Mail, Request::write(write, None), Role::Writer);
    }

    pub(super) fn take_mail(&mut self, request: &Request, response: Response) -> Result<(), Violation> {
        match (response, request) {
            (
                Response::Written(written),
                Request::Write {
                    write, dry_run: false, ..
                },
            ) => {
                let from = Position::new(&write.service, &write.key);
                self.sent.push((from, written.sent));
                Ok(())
            }
            (Response::Error(error), _) if REFUSED.contains(&error.code) => Ok(()),
            (response, _) => Err(unexpected(request, &response)),
        }
    }

    pub(super) fn mail_entity(&mut self) -> (String, String) {
        let (service, keys) = MAIL_KEYS[self.rng.usize(..MAIL_KEYS.len())];
        (service.to_owned(), keys[self.rng.usize(..keys.len())].to_owned())
    }
}

const REFUSED: [Code; 4] = [Code::NotFound, Code::Exists, Code::DiskFull, Code::OutboxFull];

/// The entities that have messages for one another.
pub const MAIL_KEYS: [(&str, [&str; 4]); 2] = [
    ("campaign", ["d~1", "k~2", "q~3", "y~4"]),
    ("profile", ["a~1", "g~2", "n~3", "w~4"]),
];
