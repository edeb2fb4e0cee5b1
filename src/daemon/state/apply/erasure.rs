//! Applies one step of an [erasure](isx_protocol::erasure), and answers with the cursor of the next.
use bytes::Bytes;

use super::Applier;
use crate::directory::DirectoryCommand;
use crate::entity::document::subject::{Subject, next_version};
use crate::erasure::{self, own_rows, partners};
use crate::history::row;
use crate::rows::StateError;
use crate::shape::refusals;
use isx_protocol::backup::DirectoryStep;
use isx_protocol::codec;
use isx_protocol::erasure::{Cursor, Erasure, Step, Walk};
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::EntryId;
use isx_protocol::history::wire::{HistoryResponse, KEY_SPACE};
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::request::Response;

/// How long a step waits for messages that are under way, such as those of the delete before it. Unit: ms.
const PATIENCE_MS: u64 = 3_000;
const RETRY_AFTER_MS: u32 = 50;

impl Applier<'_, '_, '_> {
    pub(super) fn take_erasure_step(
        &mut self,
        name: &Position,
        cursor: &Cursor,
        request: (RequestId, &str),
    ) -> Result<Response, StateError> {
        let wall_ms = self.entry.payload.wall_ms;
        let mut next = Cursor {
            issued_ms: wall_ms,
            row: Bytes::new(),
            ..cursor.clone()
        };
        let position = match &cursor.step {
            Step::Record => return self.record_erasure(name, next),
            Step::Check(Walk::At(position)) | Step::Blank(Walk::At(position)) => position.clone(),
            _ => self.shard.order().place(name.clone()),
        };
        let refusal = match cursor.step {
            // It changes nothing.
            Step::Check(_) => refusals::stale_route(&self.shard.shard, &position).map(Response::Error),
            _ => self.refuse_erasure_at(&position),
        };
        if let Some(refusal) = refusal {
            return Ok(refusal);
        }
        let (others, end, mut entries) = (self.host.others, self.shard.shard.range.end.clone(), 0);
        match &cursor.step {
            Step::Settle => match own_rows::blocker(&position, self.rows)? {
                Some(why) if cursor.issued_ms > 0 => return Ok(blocked(name, &format!("it {why}"), cursor, wall_ms)),
                Some(_) => {}
                None => {
                    let (floors, place) = (self.shard.floors(), self.shard.history);
                    let head = Subject::load_to_read(position, floors, self.rows)?.head;
                    next.kept_entry = EntryId::of_version(head.version);
                    next.kept_entry.place = place + 1;
                    next.kept_from = if head.exists {
                        head.version
                    } else {
                        next_version(head.version, place, floors)
                    };
                    next.step = Step::Check(Walk::After(None));
                }
            },
            Step::Check(_) => match partners::check(name, (&position, &cursor.row, &end), self.rows)? {
                Ok(rest) => next.step = Step::Check(continue_at(rest, &end, &mut next.row)),
                Err(why) => return Ok(blocked(name, &why, cursor, wall_ms)),
            },
            Step::Purge if cursor.row.first() != Some(&KEY_SPACE) => {
                let rest = match others.hold(&position) {
                    true => None,
                    false => own_rows::purge(&position, cursor, self.rows)?,
                };
                next.row = rest.unwrap_or_else(|| row::start(&position));
            }
            Step::Purge => {
                let range = (row::start(&position), row::entry_key(&position, cursor.kept_entry));
                let resume = if cursor.row == range.0 {
                    &Bytes::new()
                } else {
                    &cursor.row
                };
                let erased = self.erase_history(&position, range, resume, request)?;
                entries = erased.entries;
                match erased.resume {
                    Some(row) => next.row = row,
                    None => next.step = Step::Record,
                }
            }
            Step::Blank(_) => {
                let is_held = |entity: &Position| others.hold(entity);
                let (rest, freed) = partners::blank(
                    name,
                    (&position, &cursor.row, &end),
                    cursor.issued_ms,
                    is_held,
                    self.rows,
                )?;
                if freed > 0 {
                    self.shard.edit_history(|history| {
                        history.revision += 1;
                        history.bytes = history.bytes.saturating_sub(freed);
                    });
                }
                next.step = Step::Blank(continue_at(rest, &end, &mut next.row));
            }
            Step::Record => unreachable!("it has returned"),
        }
        Ok(answer(entries, &next))
    }

    fn record_erasure(&mut self, name: &Position, mut next: Cursor) -> Result<Response, StateError> {
        let (service, key) = name.parts();
        let erasure = Erasure {
            service: service.to_owned(),
            digest: erasure::digest(service, key.unwrap_or_default()),
            kept_from: next.kept_from,
            wall_ms: next.issued_ms,
        };
        let step = DirectoryStep::AddErasures(vec![erasure]);
        next.step = Step::Blank(Walk::After(None));
        Ok(
            match self.change_directory(None, &DirectoryCommand::Backup(Box::new(step)))? {
                refusal @ Response::Error(_) => refusal,
                _ => answer(0, &next),
            },
        )
    }
}

/// Where a walk continues: at the `rest` of this shard's rows, or else behind the shard's `end`.
fn continue_at(rest: Option<(Position, Bytes)>, end: &Position, row: &mut Bytes) -> Walk {
    match (rest, end.parts()) {
        (Some((entity, key)), _) => {
            *row = key;
            Walk::At(entity)
        }
        (None, (_, Some(_))) => Walk::At(end.clone()),
        (None, (service, None)) => Walk::After(Some(service.to_owned())),
    }
}

fn answer(entries: u64, next: &Cursor) -> Response {
    let resume = Some(codec::encode(next));
    HistoryResponse::Erased { entries, resume }.into()
}

/// Asks the caller to retry for a while, and then refuses.
fn blocked(name: &Position, why: &str, cursor: &Cursor, wall_ms: u64) -> Response {
    let text = format!("{name} cannot be erased yet: {why}; nothing was changed");
    let mut error = WireError::new(Code::UnsafeOp, text);
    if wall_ms.abs_diff(cursor.issued_ms) < PATIENCE_MS {
        (error.code, error.retry_after_ms) = (Code::Busy, RETRY_AFTER_MS);
    }
    Response::Error(error)
}
