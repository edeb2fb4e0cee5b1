//! One page of a job, as a pure state machine: a scan, and then batches until each entity that it found has a verdict.
use std::collections::{BTreeMap, BTreeSet};

use super::{
    Batch, Cursor, Fact, Found, Item, Job, JobResponse, Judged, Listed, PassKind, Plan, Report, Scan, Task, Verdict,
};
use crate::error::{Code, WireError};
use crate::id::RequestId;
use crate::key::Position;
use crate::request::{Request, Response};
use crate::schema::index;

/// The most entities in a batch. Applying one must not delay the shard's other writes for long.
pub const ITEMS_MAX: usize = 256;
/// The same for a dry run, which is a read and must end within its lease.
const TRIED_MAX: usize = 32;
/// A batch takes no further item once it has this many facts and fields.
const DETAILS_MAX: usize = 1_024;
/// A chain of parents is no longer than a chain of messages. Deeper lookups go round in a circle.
const DEPTH_MAX: usize = 18;
/// The longest reason in a job's list. Unit: bytes.
const DETAIL_BYTES_MAX: usize = 300;

#[derive(Debug)]
pub struct Walk {
    cursor: Cursor,
    limit: u32,
    sent_by_ms: u64,
    /// The page's items that have no verdict yet, and then the lookups that each level needs. `None` before the scan.
    levels: Option<Vec<Vec<Open>>>,
    facts: BTreeMap<Position, Fact>,
    /// How many items of the last level the last batch had.
    sent: usize,
    next: Option<(Position, bytes::Bytes)>,
    report: Report,
}

#[derive(Debug)]
struct Open {
    item: Item,
    needs: Vec<Position>,
}

impl Walk {
    /// The page at this cursor, with at most `limit` selected entities.
    pub fn new(cursor: Cursor, limit: u32, now_ms: u64) -> Self {
        Self {
            cursor,
            limit,
            sent_by_ms: now_ms,
            levels: None,
            facts: BTreeMap::new(),
            sent: 0,
            next: None,
            report: Report::default(),
        }
    }

    /// What the page has found so far.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// The next request, or `None` when the page is done. Without a `job` it is a dry run.
    pub fn request(&mut self, plan: &Plan, job: Option<&Job>) -> Option<Request> {
        let pass = plan.passes.get(self.cursor.pass as usize)?;
        let started_ms = job.map_or(0, |job| job.started_ms);
        let levels = match (&mut self.levels, pass.kind) {
            (Some(levels), _) => levels,
            (None, PassKind::Settle | PassKind::Rehearsal) if job.is_none() => return self.finish(plan),
            (None, PassKind::One) => self.levels.insert(vec![vec![open(
                Position::new(pass.range.service(), &pass.prefix),
                None,
            )]]),
            (None, kind) => {
                return Some(Request::JobScan(Box::new(Scan {
                    task: plan.task.clone(),
                    kind,
                    from: self.cursor.from.clone().unwrap_or_else(|| pass.range.start.clone()),
                    to: pass.range.end.clone(),
                    resume: self.cursor.resume.clone(),
                    prefix: pass.prefix.clone(),
                    limit: self.limit,
                    started_ms,
                    sent_by_ms: self.sent_by_ms,
                })));
            }
        };
        while levels.pop_if(|level| level.is_empty()).is_some() {}
        let depth = levels.len();
        let Some(level) = levels.last_mut() else {
            return self.finish(plan);
        };
        let (service, mut items, mut details) = (level[0].item.entity.parts().0.to_owned(), Vec::new(), 0);
        for Open { item, needs } in level.iter_mut().take(if job.is_some() { ITEMS_MAX } else { TRIED_MAX }) {
            if details >= DETAILS_MAX || item.entity.parts().0 != service {
                break;
            }
            item.facts.extend(needs.drain(..).map(|about| {
                let fact = self.facts.get(&about).cloned().unwrap_or_default();
                (about, fact)
            }));
            details += item.facts.iter().map(|(_, fact)| 1 + fact.windows.len()).sum::<usize>();
            details += item
                .examined
                .as_ref()
                .map_or(0, |examined| examined.fields.len() + examined.windows.len());
            items.push(item.clone());
        }
        self.sent = items.len();
        // Most entities need no repair, and a read costs less than a log entry.
        let only_looks = matches!(plan.task, Task::Index { mends, .. } if !mends || items[0].examined.is_none());
        Some(Request::JobBatch(Box::new(Batch {
            task: plan.task.clone(),
            items,
            id: job.map_or(RequestId(0), Job::write_id),
            user: job.map(|job| job.by.clone()).unwrap_or_default(),
            started_ms,
            is_dry_run: job.is_none() || depth > 1 || only_looks,
        })))
    }

    /// Takes the answer to the last request.
    ///
    /// # Errors
    /// A refusal. Unless it is final, the caller waits a moment and asks for the request again.
    pub fn answered(&mut self, plan: &Plan, response: Response) -> Result<(), WireError> {
        let service = plan
            .passes
            .get(self.cursor.pass as usize)
            .map_or("", |pass| pass.range.service());
        let is_child = matches!(&plan.task, Task::Undo(selected) if !selected.applies_to(service));
        match (response, self.levels.is_some()) {
            (Response::Error(error), false) if error.code == Code::NotRetained && is_child => {
                self.levels = Some(Vec::new());
                self.count(Position::new(service, "*"), Verdict::Incomplete, error.text);
                Ok(())
            }
            (Response::Error(error), _) => Err(error),
            (Response::Job(response), has_scanned) => match (*response, has_scanned) {
                (JobResponse::Found(found), false) => {
                    self.take_scan(plan, service, found);
                    Ok(())
                }
                (JobResponse::Judged(all), true) if all.len() == self.sent => self.take_verdicts(all),
                _ => Err(unexpected()),
            },
            _ => Err(unexpected()),
        }
    }

    fn take_scan(&mut self, plan: &Plan, service: &str, found: Found) {
        let (tally, mut level) = (&mut self.report.tally, Vec::new());
        match (&plan.task, index::parts(service)) {
            (Task::Count(_), _) => {
                tally.scanned = found.scanned;
                tally.counts.insert(Verdict::Same, found.keys.len() as u64);
            }
            (_, Some((owner, _))) => {
                tally.entries = found.scanned;
                let of_entry = |entry: String| Some(open(Position::new(owner, index::entity_of(&entry)?), Some(entry)));
                level.extend(found.keys.into_iter().filter_map(of_entry));
            }
            _ => {
                tally.scanned = found.scanned;
                level.extend(found.keys.iter().map(|key| open(Position::new(service, key), None)));
            }
        }
        (self.levels, self.next) = (Some(vec![level]), found.next);
    }

    fn take_verdicts(&mut self, all: Vec<Judged>) -> Result<(), WireError> {
        if all.iter().all(|judged| *judged == Judged::Later) {
            return Err(WireError::new(Code::Busy, "the shard has taken no entity of the batch"));
        }
        let mut levels = self.levels.take().unwrap_or_default();
        let mut level = levels.pop().unwrap_or_default();
        let (unsent, mut left, mut unknown) = (level.split_off(all.len()), Vec::new(), BTreeSet::new());
        for (mut open, judged) in level.into_iter().zip(all) {
            match judged {
                Judged::Done { fact, .. } if !levels.is_empty() => drop(self.facts.insert(open.item.entity, *fact)),
                Judged::Done { verdict: None, .. } => {}
                Judged::Done {
                    verdict: Some(verdict),
                    detail,
                    is_repeat,
                    fact,
                } => {
                    fact.changed_ms
                        .into_iter()
                        .for_each(|ms| self.report.tally.note_change(ms));
                    self.cursor.has_changed |= verdict.is_write() && !is_repeat;
                    self.count(open.item.entity, verdict, detail);
                }
                Judged::Continue(examined, needs) => {
                    // A fact about an index entry counts only if it is read after the entity.
                    needs
                        .iter()
                        .filter(|about| index::parts(about.parts().0).is_some())
                        .for_each(|entry| drop(self.facts.remove(entry)));
                    unknown.extend(needs.iter().filter(|about| !self.facts.contains_key(about)).cloned());
                    (open.item.examined, open.needs) = (Some(examined), needs);
                    left.push(open);
                }
                Judged::Later => left.push(open),
            }
        }
        left.extend(unsent);
        levels.push(left);
        if levels.len() < DEPTH_MAX {
            levels.push(Vec::from_iter(unknown.into_iter().map(|about| open(about, None))));
        }
        self.levels = Some(levels);
        Ok(())
    }

    fn count(&mut self, entity: Position, verdict: Verdict, mut detail: String) {
        *self.report.tally.counts.entry(verdict).or_default() += 1;
        if verdict.is_listed() {
            detail.truncate(detail.floor_char_boundary(DETAIL_BYTES_MAX));
            self.report.listed.push(Listed {
                entity,
                verdict,
                detail,
            });
        }
    }

    fn finish(&mut self, plan: &Plan) -> Option<Request> {
        let Cursor { pass, has_changed, .. } = self.cursor;
        let is_rehearsal = plan.passes[pass as usize].kind == PassKind::Rehearsal;
        if is_rehearsal {
            self.report = Report::default();
        }
        self.report.next = match self.next.clone() {
            Some((from, resume)) => Some(Cursor {
                pass,
                from: Some(from),
                resume,
                has_changed,
            }),
            None if is_rehearsal && has_changed => Some(Cursor {
                pass,
                ..Cursor::default()
            }),
            None => (pass as usize + 1 < plan.passes.len()).then(|| Cursor {
                pass: pass + 1,
                ..Cursor::default()
            }),
        };
        None
    }
}

fn open(entity: Position, stale: Option<String>) -> Open {
    Open {
        item: Item {
            stale,
            ..Item::new(entity)
        },
        needs: Vec::new(),
    }
}

fn unexpected() -> WireError {
    WireError::new(Code::Internal, "the answer does not fit the job's request")
}
