//! What a shard does for a [job](isx_protocol::job): it finds candidates, and judges and changes them one by one.
//!
//! A dry run takes the same code over a sketch of the rows.
mod index;
pub mod scan;
mod undo;

use crate::entity::document::subject::Subject;
use crate::entity::handlers::arrival;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::outcome;
use crate::entity::write::effects::Rules;
use crate::entity::write::machine;
use crate::knobs;
use crate::rows::{State, StateError};
use isx_protocol::error::{Code, WireError};
use isx_protocol::job::Fact;
use isx_protocol::job::{Batch, Item, Judged, Match, Task, Verdict};
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Write};

/// A batch writes about this much at most, so that other writers do not wait long behind it. Unit: bytes.
const MADE_BYTES_MAX: usize = 1 << 20;

/// One batch at one shard.
pub struct Step<'a> {
    batch: &'a Batch,
    rules: &'a dyn Rules,
    /// Only its key differs between items.
    write: Write,
    /// The rows and bytes that have been read.
    read: (usize, usize),
    made_before: usize,
}

impl<'a> Step<'a> {
    pub fn new(batch: &'a Batch, rules: &'a dyn Rules, state: &dyn State) -> Self {
        Self {
            batch,
            rules,
            write: batch.sample(),
            read: (0, 0),
            made_before: state.made(),
        }
    }

    fn note_read(&mut self, bytes: usize) {
        self.read = (self.read.0 + 1, self.read.1 + bytes);
    }

    fn has_read_enough(&self) -> bool {
        self.read.0 >= knobs::look_rows_max() || self.read.1 >= knobs::look_bytes_max()
    }

    /// `entity` is the item's place in its shard.
    pub fn judge(
        &mut self,
        item: &Item,
        entity: Position,
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) -> Result<Judged, StateError> {
        if self.has_read_enough() || state.made() >= self.made_before + MADE_BYTES_MAX {
            return Ok(Judged::Later);
        }
        let mut subject = Subject::load(entity, self.rules, state)?;
        self.note_read(subject.head.document.len());
        subject
            .position
            .parts()
            .1
            .unwrap_or_default()
            .clone_into(&mut self.write.key);
        // The log is being applied again over newer rows.
        if subject.head.changed_at > context.change_at {
            return Ok(Judged::Later);
        }
        let (batch, lineage) = (self.batch, &subject.head.lineage);
        let earlier = lineage.verdict_of(batch.started_ms);
        let judged = match &batch.task {
            Task::Count(_) => Judged::done(None, ""),
            Task::Change(..) if earlier.is_some() => Judged::done(earlier, ""),
            Task::Change(matches, _) if !subject.head.exists || !Match::all_hold(matches, &subject.head.document) => {
                Judged::done(None, "")
            }
            Task::Change(..) if (1..=lineage.forgotten_job).contains(&batch.started_ms) => Judged::done(
                Verdict::ChangedSince,
                "so many later jobs have changed it that it may have this change already",
            ),
            Task::Change(..) => self.change(&mut subject, context, state, delta)?,
            Task::Undo(selected) => self.undo(selected, item, &mut subject, context, state, delta)?,
            Task::Index {
                name,
                is_declared,
                mends,
            } => self.compare((name, *is_declared, *mends), item, &mut subject, context, state, delta)?,
            Task::Renew(field) => {
                self.write.change = Change::Reindex {
                    field: field.clone(),
                    indexed: true,
                    stale: Vec::from_iter(item.stale.clone()),
                };
                match outcome(machine::perform(
                    &self.write,
                    &mut subject,
                    context,
                    self.rules,
                    state,
                    delta,
                ))? {
                    Ok(_) => Judged::done(Verdict::Same, ""),
                    Err(_) => Judged::Later,
                }
            }
        };
        let judged = match judged {
            Judged::Done {
                verdict: Some(verdict),
                detail,
                fact,
                ..
            } if verdict.is_write() => {
                if earlier.is_none() {
                    subject.head_mut().lineage.note_job(batch.started_ms, verdict);
                }
                Judged::Done {
                    verdict: Some(verdict),
                    detail,
                    is_repeat: earlier.is_some(),
                    fact: Box::new(Fact {
                        changed_ms: Some(subject.head.updated_ms),
                        ..*fact
                    }),
                }
            }
            other => other,
        };
        subject.store(state, delta);
        Ok(judged)
    }

    fn change(
        &mut self,
        subject: &mut Subject,
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) -> Result<Judged, StateError> {
        if arrival::delay(&self.write, &subject.position, context, self.rules, state)?.is_some() {
            return Ok(Judged::Later);
        }
        Ok(
            match outcome(machine::perform(
                &self.write,
                subject,
                context,
                self.rules,
                state,
                delta,
            ))? {
                Ok(_) if subject.head.exists => Judged::done(Verdict::Changed, ""),
                Ok(_) => Judged::done(Verdict::Deleted, ""),
                Err(error) => refused(error),
            },
        )
    }
}

fn refused(error: WireError) -> Judged {
    match error.code {
        // The text names a child, which may lie outside the caller's scope.
        Code::HasChildren => Judged::done(
            Verdict::Refused,
            "it has children, and its schema does not let it leave them behind",
        ),
        _ => Judged::done(Verdict::Refused, error.text),
    }
}
