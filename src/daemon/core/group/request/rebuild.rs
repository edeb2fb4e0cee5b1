//! Answers `Request::Rebuild`: finds what a [rebuild](isx_protocol::schema::rebuild) has to do in one shard.
use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::serve::Reader;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{
    Position, RowKind, check_entity_key, check_key, split_partner_rest, split_row_key, work_start,
};
use isx_protocol::request::Response;
use isx_protocol::schema::rebuild::{Derived, Pass, RebuildStep, RebuildTask, TASKS_MAX, TaskKind};
use isx_protocol::schema::{Document, Schema, index};
use isx_protocol::text::RESUME_BYTES_MAX;
use isx_state::entity::document::packing;
use isx_state::entity::messages::index_updates::{self, PairRow};
use isx_state::entity::messages::message::outbox_row;
use isx_state::entity::schemas::derived;
use isx_state::entity::schemas::schema::ChildRow;
use isx_state::entity::timers::{declared, schedule};
use isx_state::entity::write::effects::Rules;
use isx_state::entity::write::machine;
use isx_state::rows::{State, StateError};
use isx_state::rules::judge_to_read;

/// A rebuild pauses while a shard has this many messages outstanding.
const BACKLOG_MAX: u64 = 20_000;

struct Survey<'s> {
    reader: &'s Reader<'s>,
    schema: Option<&'s Schema>,
    source: &'s str,
    target: &'s str,
    /// The rebuild gives entities their schema's timers. That sends no messages, so it needs only one pass.
    sets_timers: bool,
    tasks: Vec<RebuildTask>,
    /// The work so far: one unit for each message or derived row.
    work: usize,
}

impl Reader<'_> {
    pub(super) fn rebuild(&self, step: &RebuildStep) -> Result<Response, StateError> {
        let shard = self.replica.shard.id;
        let sets_timers = matches!(step.name, Derived::Timers(_));
        let has_level = self.replica.has_served_level() && self.replica.level() >= step.level;
        if !has_level || self.replica.schema.revision < step.revision {
            let text = format!("{shard} does not have the newest schema yet");
            return Ok(Response::Error(WireError::new(Code::SchemaBehind, text)));
        }
        if self.messages.outstanding(shard).0 >= BACKLOG_MAX {
            let text = format!("{shard} has at least {BACKLOG_MAX} messages outstanding");
            return Ok(Response::Error(WireError::new(Code::Busy, text)));
        }
        let rules = judge_to_read(self.replica, self.config.tells_messages)?;
        let (source, target) = (step.name.source(), step.name.target());
        let mut survey = Survey {
            reader: self,
            schema: rules.ruleset().map(|rules| &*rules.own.schema),
            source,
            target,
            sets_timers,
            tasks: Vec::new(),
            work: 0,
        };
        let mut next = None;
        if step.tasks.is_empty() && (!sets_timers || step.cursor.pass == Pass::Resend) {
            next = survey.walk(step.cursor.pass, step.position())?;
        }
        for task in &step.tasks {
            let kind = survey.remainder(task)?;
            survey
                .tasks
                .extend(kind.map(|kind| RebuildTask { kind, ..task.clone() }));
        }
        Ok(Response::Rebuild {
            tasks: survey.tasks,
            next,
        })
    }
}

impl Survey<'_> {
    /// Collects the tasks of some rows. Returns the next row, or `None` at the end of the service.
    fn walk(&mut self, pass: Pass, from: Position) -> Result<Option<Bytes>, StateError> {
        let (rows, range) = (self.reader.rows, &self.reader.replica.shard.range);
        let from = from.clamp(range.start.clone(), range.end.clone());
        let (start, end) = match pass {
            Pass::Settle | Pass::Deliver => (work_start(&from), work_start(&range.end)),
            Pass::Prune | Pass::Resend => (from.0.clone(), range.end.0.clone()),
        };
        let mut next = Ok(range.end.parts().1.map(|_| range.end.0.clone()));
        rows.scan_with_removed(&start, &end, &mut |row, value| {
            if (rows.is_spent() || self.work >= TASKS_MAX) && row.len() <= RESUME_BYTES_MAX {
                next = Ok(Some(row.slice(start.len() - from.0.len()..)));
            } else if let Some(Err(error)) = value.map(|value| self.visit(pass, row, value)) {
                next = Err(error);
            } else {
                return ControlFlow::Continue(());
            }
            ControlFlow::Break(())
        })?;
        next
    }

    fn visit(&mut self, pass: Pass, row: &Bytes, value: &Bytes) -> Result<(), StateError> {
        let Some((position, kind, rest)) = split_row_key(row) else {
            return Ok(());
        };
        let key = position.parts().1.unwrap_or_default();
        let is = |wanted: RowKind| kind == wanted as u8;
        match pass {
            Pass::Settle | Pass::Deliver if is(RowKind::Outbox) => {
                if let Some((to, number)) = split_partner_rest(&rest)
                    && let ((service, Some(other)), Some(number)) = (to.parts(), number.first_chunk())
                    && service == self.target
                {
                    self.add(position.name(), other, TaskKind::Await(u64::from_be_bytes(*number)), 1);
                }
            }
            Pass::Settle | Pass::Deliver if is(RowKind::Partner) => {
                if let Some((to, _)) = split_partner_rest(&rest)
                    && let (service, Some(other)) = to.parts()
                    && service == self.target
                    && let PairRow {
                        partner,
                        pending: Some(_),
                    } = PairRow::decode(value)?
                {
                    self.add(position.name(), other, TaskKind::Await(partner.next - 1), 1);
                }
            }
            Pass::Prune if is(RowKind::Head) && index::parts(self.target).is_some() => {
                if let (true, Some(entity)) = (packing::decode_current(row, value)?.exists, index::entity_of(key)) {
                    self.add(Position::new(self.source, entity), key, TaskKind::Check, 1);
                }
            }
            Pass::Prune if is(RowKind::Relation) => {
                let rest = String::from_utf8_lossy(&rest);
                let (Some((relation, child)), Some(schema)) = (rest.split_once('\0'), self.schema) else {
                    return Ok(());
                };
                // A child that has not attached yet will attach or refuse.
                let is_attached = codec::decode::<ChildRow>(value).is_ok_and(|row| row.attached);
                match schema.child_relation(relation) {
                    None => self.add(position.name(), &format!("{relation} {child}"), TaskKind::Unlink, 1),
                    Some(relation) if relation.service == self.source && is_attached => {
                        self.add(Position::new(self.source, child), key, TaskKind::Check, 1);
                    }
                    Some(_) => {}
                }
            }
            Pass::Resend if is(RowKind::Head) && self.sets_timers => {
                let head = packing::decode_current(row, value)?;
                if let (Some(schema), true, Ok(document)) = (self.schema, head.exists, Document::parse(&head.document))
                {
                    let known = schedule::list(&position, self.reader.rows)?;
                    if declared::wanted(&known, schema, &document, 0) != known {
                        self.add(position.name(), "", TaskKind::Resend, 1);
                    }
                }
            }
            Pass::Resend if is(RowKind::Head) => {
                let count = self
                    .derived_keys(key, &packing::decode_current(row, value)?.document)
                    .len();
                if count > 0 {
                    self.add(position.name(), "", TaskKind::Resend, count);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn add(&mut self, entity: Position, other: &str, kind: TaskKind, work: usize) {
        // A document can name a parent by a text that is no key. Every request about it would be refused, and the rebuild never end.
        let is_valid = check_entity_key(entity.parts().1.unwrap_or_default()).is_ok()
            && (kind == TaskKind::Resend || check_key(other, index::ENTRY_KEY_BYTES_MAX).is_ok());
        if !is_valid {
            return;
        }
        let other = other.to_owned();
        self.tasks.push(RebuildTask { entity, other, kind });
        self.work += work;
    }

    fn derived_keys(&self, key: &str, document: &[u8]) -> BTreeSet<String> {
        let keys = |schema| derived::keys(schema, self.target, key, document, self.reader.replica.apply_level());
        self.schema.map(keys).unwrap_or_default()
    }

    /// What is left of a task after a look at its entity.
    fn remainder(&mut self, task: &RebuildTask) -> Result<Option<TaskKind>, StateError> {
        let Reader { replica, rows, .. } = *self.reader;
        let entity = replica.order().place(task.entity.clone());
        if rows.is_spent() || self.work >= 16 * TASKS_MAX || !replica.shard.range.contains(&entity) {
            return Ok(Some(task.kind));
        }
        Ok(match task.kind {
            TaskKind::Await(number) => {
                let to = Position::new(self.target, &task.other);
                let is_outstanding = rows.get(&outbox_row(&entity, &to, number))?.is_some()
                    || index_updates::pending(&entity, &to, number, rows)?.is_some();
                is_outstanding.then_some(task.kind)
            }
            TaskKind::Check => {
                let document = machine::read(&entity, rows)?.unwrap_or_default().document;
                let keys = self.derived_keys(entity.parts().1.unwrap_or_default(), &document);
                self.work += keys.len();
                (!keys.contains(&task.other)).then_some(TaskKind::Withdraw)
            }
            write => Some(write),
        })
    }
}
