//! Clients that read, write and list the hot entities. They record each answer for S1 LIN, S2 NOFAIL, S3 ONCE and S9 VER.
use bytes::Bytes;

use super::task::{Kind, Task};
use super::{Client, Next, Turn, unexpected};
use crate::check::{Asked, Moment, Outcome, Property, Record, Violation, What};
use isx_protocol::error::{Code, Proof, WireError};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::message::Role;
use isx_protocol::request::{Change, Condition, ListContent, ListItem, Request, Response, Write, Written};

impl Client {
    pub(super) fn start_entities(&mut self, turn: &mut Turn<'_>) {
        if self.uses_map && (self.map.shards().next().is_none() || self.rng.u32(..200) == 0) {
            return self.begin(turn, Kind::Map, super::WHOLE_MAP, Role::Writer);
        }
        let (service, keys) = &turn.stage.keys[self.rng.usize(..turn.stage.keys.len())];
        // One key in two is among the first three: hot among the hot.
        let count = if self.rng.bool() { keys.len().min(3) } else { keys.len() };
        let entity = (service.clone(), keys[self.rng.usize(..count)].clone());
        let version = self.known.get(&entity).copied();
        let tag = format!("c{}-{}", self.number, self.next_number);
        let if_version = match version {
            Some(version) if self.rng.u32(..8) == 0 => {
                Condition::IfVersion(version.saturating_sub(self.rng.u64(..2)).max(1))
            }
            Some(version) => Condition::IfVersion(version),
            None => Condition::Always,
        };
        let (condition, change) = match self.rng.u32(..100) {
            0..=39 => {
                let (service, key) = entity;
                return self.begin(turn, Kind::Read, Request::Get { service, key }, Role::Viewer);
            }
            40..=43 => {
                let to = Position::end_of(service);
                let request = list(
                    Position::new(service, ""),
                    to.clone(),
                    self.rng.bool(),
                    self.rng.u32(2..50),
                );
                let kind = Kind::List {
                    service: service.clone(),
                    to,
                };
                return self.begin(turn, kind, request, Role::Viewer);
            }
            44 => {
                if let Some(mut write) = self.last_written.take() {
                    self.restart_ids();
                    let other = self.document(&format!("never-{tag}"));
                    write.change = match write.change {
                        Change::Post(_) => Change::Post(other),
                        _ => Change::Put(other),
                    };
                    return self.begin(turn, Kind::Reuse, Request::write(write, None), Role::Writer);
                }
                (Condition::Always, Change::Put(self.document(&tag)))
            }
            45..=46 => {
                let change = Change::Put(self.document(&tag));
                let (record, request) = self.write(entity, tag, Condition::Always, change, turn.moment);
                // Whatever it is told, it must never take effect.
                self.records[record].outcome = Outcome::Fail;
                if let Some(id) = self.records[record].id {
                    self.ids.answered(id);
                }
                return self.begin(turn, Kind::Forbidden, request, Role::Viewer);
            }
            47..=66 => (Condition::Always, Change::Put(self.document(&tag))),
            67..=71 => (Condition::IfAbsent, Change::Put(self.document(&tag))),
            72..=77 => (if_version, Change::Put(self.document(&tag))),
            78..=89 => (Condition::Always, Change::Patch(self.patch(&tag))),
            90..=92 => (if_version, Change::Patch(self.patch(&tag))),
            93..=95 => (Condition::Always, Change::Delete),
            96 => (if_version, Change::Delete),
            _ => (Condition::Always, Change::Post(self.document(&tag))),
        };
        let (record, request) = self.write(entity, tag, condition, change, turn.moment);
        self.begin(turn, Kind::Write(record), request, Role::Writer);
    }

    /// An answer to a read, a write or a listing.
    pub(super) fn take_entity(
        &mut self,
        task: Task,
        asked_at: Moment,
        response: Response,
        turn: &mut Turn<'_>,
    ) -> Result<Next, Violation> {
        let moment = turn.moment;
        match (&task.kind, response) {
            (Kind::Read, Response::Entity(entity)) => {
                if let Request::Get { service, key } = task.request {
                    let seen = entity.map(|entity| (entity.version, Some(entity.document)));
                    self.saw((service, key), asked_at, moment, seen);
                }
            }
            (&Kind::Write(record), Response::Written(written)) => {
                self.written(record, &written, turn)?;
                if let Request::Write {
                    write, dry_run: false, ..
                } = task.request
                    && let Some(before) = self.last_written.replace(write)
                {
                    // It is not used again, whatever is still on its way.
                    self.ids.answered(before.id);
                }
            }
            (&Kind::Write(record), Response::Error(error)) => {
                let Some(outcome) = self.refusal(record, &error, task.is_open) else {
                    return Err(unexpected(&task.request, &Response::Error(error)));
                };
                let record = &mut self.records[record];
                let is_known = outcome != Outcome::Unknown;
                record.to = is_known.then_some(moment);
                record.outcome = outcome;
                match record.id {
                    Some(id) if is_known => self.ids.answered(id),
                    Some(id) => self.ids.left_open(id, || self.rng.u64(..)),
                    None => {}
                }
            }
            (Kind::Forbidden, Response::Error(error)) if error.code == Code::Forbidden => {}
            (Kind::Reuse, Response::Error(error)) if error.code == Code::RequestIdReused => {}
            (Kind::Reuse, answer) => {
                let text = format!(
                    "{:?} reuses a request id and was answered with {answer:?}",
                    task.request
                );
                return Err(Violation::new(Property::Once, text));
            }
            (&Kind::Show(record), Response::Request(answer)) => {
                if let Some(written) = answer {
                    self.written(record, &written, turn)?;
                }
            }
            // It was refused, and that is remembered.
            (&Kind::Show(record), Response::Error(error)) => {
                let Some(outcome) = self.refusal(record, &error, false) else {
                    return Err(unexpected(&task.request, &Response::Error(error)));
                };
                self.records[record].to = Some(moment);
                self.records[record].outcome = outcome;
            }
            (Kind::List { service, to }, Response::Listed { items, next }) => {
                let Request::List { from, .. } = &task.request else {
                    return Ok(Next::Done);
                };
                let until = next.as_ref().unwrap_or(to);
                self.listed(&task.request, until, (asked_at, moment), &items)?;
                match next {
                    Some(next) if next <= *from => {
                        let text = format!("a listing from {from} goes on at {next}");
                        return Err(Violation::new(Property::Calm, text));
                    }
                    Some(next) if next < *to => {
                        let (service, to) = (service.clone(), to.clone());
                        let request = list(next, to.clone(), self.rng.bool(), self.rng.u32(2..50));
                        return Ok(Next::Then(Kind::List { service, to }, request));
                    }
                    _ => {}
                }
            }
            (_, response) => return Err(unexpected(&task.request, &response)),
        }
        Ok(Next::Done)
    }

    /// A write took effect, or had before.
    fn written(&mut self, record: usize, written: &Written, turn: &mut Turn<'_>) -> Result<(), Violation> {
        let record = &mut self.records[record];
        if let Some(id) = record.id {
            turn.once.written(id, written)?;
        }
        if written.key != record.entity.1 {
            let text = format!("a write to `{}` was answered for `{}`", record.entity.1, written.key);
            return Err(Violation::new(Property::Calm, text));
        }
        record.to = Some(turn.moment);
        record.outcome = Outcome::Ok(written.version);
        self.known.insert(record.entity.clone(), written.version);
        Ok(())
    }

    /// What a refusal of a write says; `None` where it should not have come.
    fn refusal(&self, record: usize, error: &WireError, is_open: bool) -> Option<Outcome> {
        let Asked::Write { condition, change } = &self.records[record].asked else {
            return None;
        };
        match (error.code, condition, change) {
            (Code::VersionConflict, Condition::IfVersion(asked), _) => Some(Outcome::Refused(What::Conflict {
                asked: *asked,
                found: error.version,
            })),
            (Code::Exists, Condition::IfAbsent, _) | (Code::Exists, _, Change::Post(_)) => {
                Some(Outcome::Refused(What::Exists { found: error.version }))
            }
            (Code::NotFound, _, Change::Patch(_) | Change::Delete) => Some(Outcome::Refused(What::NotFound)),
            // It speaks of this attempt: an earlier one may still take effect.
            (Code::DiskFull, _, _) if error.code.proof() == Proof::ThisAttempt && is_open => Some(Outcome::Unknown),
            (Code::DiskFull, _, _) => Some(Outcome::Fail),
            _ => None,
        }
    }

    /// Writes down one read.
    fn saw(&mut self, entity: (String, String), from: Moment, to: Moment, seen: Option<(u64, Option<Bytes>)>) {
        if entity.1.contains('~') {
            // It changes by messages, too; others judge it.
            return;
        }
        match &seen {
            Some((version, _)) => self.known.insert(entity.clone(), *version),
            None => self.known.remove(&entity),
        };
        self.heard_of.insert(entity.clone());
        let number = self.records.len();
        self.records.push(Record {
            entity,
            tag: format!("read-{}-{number}", self.number),
            id: None,
            from,
            to: Some(to),
            asked: Asked::Read,
            outcome: Outcome::Saw(seen),
        });
    }

    /// Writes down a page of a listing, up to `to`, as one read of each entity in it, and of each hot one that is not.
    fn listed(
        &mut self,
        request: &Request,
        to: &Position,
        (asked_at, moment): (Moment, Moment),
        items: &[ListItem],
    ) -> Result<(), Violation> {
        let Request::List { from, content, .. } = request else {
            return Ok(());
        };
        let documents = &(*content == isx_protocol::request::ListContent::Documents);
        let service = from.parts().0;
        let bad = |text: String| Err(Violation::new(Property::Calm, format!("{request:?}: {text}")));
        // An answer is of one shard, and a hashed service has two at least.
        let (start, end) = (from.clone(), to.clone());
        let order = KeyRange { start, end }.order();
        let mut last = None;
        for item in items {
            let position = order.position(service, &item.key);
            if position < *from || position >= *to {
                return bad(format!("`{}` is outside {from} .. {to}", item.key));
            }
            if let Some(last) = last.replace(position.clone()).filter(|last| *last >= position) {
                return bad(format!("`{}` comes after {last}", item.key));
            }
        }
        let heard_of = self.heard_of.iter().filter(|(of, key)| {
            let position = order.position(of, key);
            *from <= position && position < *to
        });
        let is_missing = |key: &str| items.iter().all(|item| item.key != key);
        let absent: Vec<String> = heard_of
            .map(|(_, key)| key.clone())
            .filter(|key| is_missing(key))
            .collect();
        for key in absent {
            self.saw((service.to_owned(), key), asked_at, moment, None);
        }
        for item in items {
            let document = documents.then(|| item.document.clone());
            let entity = (service.to_owned(), item.key.clone());
            self.saw(entity, asked_at, moment, Some((item.version, document)));
        }
        Ok(())
    }

    /// Writes down a write that is about to be asked for.
    fn write(
        &mut self,
        entity: (String, String),
        tag: String,
        condition: Condition,
        change: Change,
        moment: Moment,
    ) -> (usize, Request) {
        let id = self.ids.begin(|| self.rng.u64(..));
        let (service, mut key) = entity;
        let entity_key = if matches!(change, Change::Post(_)) {
            key = String::new();
            id.entity_key()
        } else {
            key.clone()
        };
        self.heard_of.insert((service.clone(), entity_key.clone()));
        self.records.push(Record {
            entity: (service.clone(), entity_key),
            tag,
            id: Some(id),
            from: moment,
            to: None,
            asked: Asked::Write {
                condition,
                change: change.clone(),
            },
            outcome: Outcome::Unknown,
        });
        let write = Write {
            service,
            key,
            id,
            condition,
            change,
        };
        (self.records.len() - 1, Request::write(write, None))
    }

    fn document(&mut self, tag: &str) -> Bytes {
        let size = match self.rng.u32(..40) {
            0 => self.rng.usize(..20_000),
            _ => self.rng.usize(..120),
        };
        Bytes::from(format!(r#"{{"w":"{tag}","fill":"{}"}}"#, "x".repeat(size)))
    }

    /// Each client patches a field of its own, so that a lost patch is missed.
    fn patch(&mut self, tag: &str) -> Bytes {
        let more = if self.rng.bool() { r#","fill":null"# } else { "" };
        Bytes::from(format!(r#"{{"p{}":"{tag}"{more}}}"#, self.number))
    }
}

/// The entities that every client wants.
pub const HOT_KEYS: [(&str, [&str; 6]); 2] = [
    ("campaign", ["a1", "h2", "p3", "c4", "m5", "z6"]),
    ("profile", ["k1", "b2", "t3", "e4", "r5", "x6"]),
];

pub(super) fn list(from: Position, to: Position, documents: bool, limit: u32) -> Request {
    Request::List {
        from,
        to,
        limit,
        content: ListContent::with_documents(documents),
    }
}
