//! Drives the directory's [rebuilds](isx_protocol::schema::rebuild), one page at a time.
//!
//! The cursor moves past a page only when all its tasks are done. A task whose request fails or gets no answer returns to the queue.
//! A new leader of the directory continues from the last checkpoint.
use std::collections::BTreeMap;

use super::{ASK_TIMEOUT, Asks, Conductor, RETRY_AFTER, Seen};
use crate::waiting::Waiter;
use isx_protocol::id::RequestId;
use isx_protocol::job::{Batch, ITEMS_MAX, Item, JobResponse, Judged, Task};
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use isx_protocol::schema::bundle::Bundle;
use isx_protocol::schema::index;
use isx_protocol::schema::rebuild::{Cursor, Derived, Pass, RebuildStep, RebuildTask, Renewal, TaskKind};
use isx_state::directory::{Directory, DirectoryCommand};
use isx_state::time::{Span, Time};

/// Rebuilds that run at the same time.
const RUNNING_MAX: usize = 8;
/// Writes that all rebuilds together have under way.
const WRITES_MAX: usize = 512;
const CHECKPOINT_EVERY: Span = Span::secs(2);

/// A running rebuild.
#[derive(Debug, Default)]
pub(super) struct Run {
    number: u64,
    /// The catalog's revision when `revisions` was computed.
    planned_at: Option<u64>,
    level: u32,
    /// The services to walk, each with the schema revision that its shards must have.
    revisions: BTreeMap<String, u64>,
    /// Where the next page starts, or `None` after the last.
    cursor: Option<Cursor>,
    queue: Vec<RebuildTask>,
    /// Unanswered requests by token, with their deadlines. One without tasks reads the next page.
    open: BTreeMap<u64, (Time, Vec<RebuildTask>)>,
    paused_until: Time,
    next_checkpoint: Time,
}

impl Conductor {
    pub(crate) fn take_page_answer(&mut self) -> bool {
        std::mem::take(&mut self.has_page_answer)
    }

    pub(crate) fn tend_rebuilds(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let (wanted, now) = (&see.directory.rebuilds, see.now());
        self.rebuilds
            .retain(|name, run| wanted.get(name).is_some_and(|rebuild| rebuild.number == run.number));
        for (name, rebuild) in wanted {
            // No query waits for an upgrade, so upgrades leave half of the places to others.
            let places = if rebuild.is_upgrade {
                RUNNING_MAX / 2
            } else {
                RUNNING_MAX
            };
            if self.rebuilds.len() < places {
                self.rebuilds.entry(name.clone()).or_insert_with(|| Run {
                    number: rebuild.number,
                    cursor: Some(rebuild.cursor.clone()),
                    next_checkpoint: now + CHECKPOINT_EVERY,
                    ..Run::default()
                });
            }
        }
        let writes = WRITES_MAX / self.rebuilds.len().max(1);
        for (name, run) in &mut self.rebuilds {
            run.plan(name, see.directory);
            let expired = run.open.extract_if(.., |_, (deadline, _)| *deadline <= now);
            run.queue.extend(expired.flat_map(|(_, (_, tasks))| tasks));
            if !run.open.is_empty() || now < run.paused_until {
                continue;
            }
            for tasks in run.next_batches(name, writes, see, out) {
                let token = self.next_token;
                self.next_token += 1;
                // Entities remember refusals, so each attempt needs its own id.
                let id = RequestId::timed(
                    see.clock.wall_ms,
                    see.config.node.0 << 48 ^ (see.clock.wall_ms % 1_000) << 38 ^ token,
                );
                out.request(Waiter::Conductor { token }, run.request(name, &tasks, id));
                run.open.insert(token, (now + ASK_TIMEOUT, tasks));
            }
        }
    }

    pub(super) fn rebuild_answered(&mut self, now: Time, token: u64, response: Response) {
        let mut runs = self.rebuilds.values_mut();
        let Some(((_, asked), run)) = runs.find_map(|run| Some((run.open.remove(&token)?, run))) else {
            return;
        };
        match response {
            Response::Written(_) => {}
            Response::Job(ref answer) if let JobResponse::Judged(all) = &**answer => {
                let count = asked.len();
                let left = Vec::from_iter(
                    asked
                        .into_iter()
                        .zip(all)
                        .filter(|(_, judged)| **judged == Judged::Later)
                        .map(|(task, _)| task),
                );
                if left.len() == count {
                    run.paused_until = now + RETRY_AFTER;
                }
                run.queue.extend(left);
            }
            Response::Rebuild { tasks, next } => {
                run.queue.extend(tasks);
                match (&mut run.cursor, next) {
                    _ if !asked.is_empty() => {}
                    (Some(cursor), Some(row)) => cursor.row = row,
                    _ => run.end_pass(),
                }
            }
            _ => {
                run.queue.extend(asked);
                run.paused_until = now + RETRY_AFTER;
            }
        }
    }
}

impl Run {
    /// Leaves out the services that were dropped, and an index that no schema declares any more.
    fn plan(&mut self, name: &Derived, directory: &Directory) {
        self.level = directory.level();
        let revision = directory.catalog.revision();
        if self.planned_at.replace(revision) == Some(revision) {
            return;
        }
        let (source, target) = (name.source(), name.target());
        let schemas = &directory.map.schemas;
        let schema = schemas.get(source).and_then(|text| text.parse().ok());
        let is_declared = schema.is_some_and(|schema| match index::parts(target) {
            Some((_, field)) => schema.index(field).is_some(),
            None => schema.parent_field(target).is_some(),
        });
        self.revisions.clear();
        for service in [source, target] {
            let bundle = Bundle::of(service, schemas);
            if is_declared || service == target && bundle.is_some() {
                self.revisions
                    .insert(service.to_owned(), bundle.map_or(0, |bundle| bundle.revision));
            }
        }
    }

    /// Returns the tasks of each request to send. Between pages it proposes a checkpoint or the end.
    fn next_batches(&mut self, name: &Derived, writes: usize, see: &Seen<'_>, out: &mut Asks) -> Vec<Vec<RebuildTask>> {
        self.queue
            .retain(|task| self.revisions.contains_key(task.entity.parts().0));
        if self.queue.is_empty() {
            while self.cursor.is_some() && !self.revisions.contains_key(self.step(name, &[]).position().parts().0) {
                self.end_pass();
            }
            if self.cursor.is_none() || see.now() >= self.next_checkpoint {
                self.next_checkpoint = see.now() + CHECKPOINT_EVERY;
                out.propose(DirectoryCommand::Rebuilt {
                    name: name.clone(),
                    number: self.number,
                    cursor: self.cursor.clone(),
                });
            }
            if self.cursor.is_some() {
                return vec![Vec::new()];
            }
            self.paused_until = self.next_checkpoint;
        }
        let (mut batches, mut groups, mut written) = (Vec::new(), BTreeMap::<_, Vec<RebuildTask>>::new(), 0);
        for task in std::mem::take(&mut self.queue) {
            written += usize::from(!is_read(&task));
            if !is_read(&task) && written > writes {
                self.queue.push(task);
            } else if is_read(&task) || ApplyLevel::of(self.level).runs_jobs() {
                let group = (
                    see.map.find(&task.entity).map(|shard| shard.id),
                    is_read(&task),
                    task.kind == TaskKind::Unlink,
                );
                groups.entry(group).or_default().push(task);
            } else {
                batches.push(vec![task]);
            }
        }
        for group in groups.into_values() {
            let size = if is_read(&group[0]) { group.len() } else { ITEMS_MAX };
            batches.extend(group.chunks(size).map(<[_]>::to_vec));
        }
        batches
    }

    fn end_pass(&mut self) {
        let pass = self.cursor.take().and_then(|cursor| match cursor.pass {
            Pass::Settle => Some(Pass::Prune),
            Pass::Prune => Some(Pass::Resend),
            Pass::Resend => Some(Pass::Deliver),
            Pass::Deliver => None,
        });
        self.cursor = pass.map(|pass| Cursor {
            pass,
            ..Cursor::default()
        });
    }

    fn step(&self, name: &Derived, tasks: &[RebuildTask]) -> RebuildStep {
        let mut step = RebuildStep {
            name: name.clone(),
            revision: 0,
            cursor: self.cursor.clone().unwrap_or_default(),
            tasks: tasks.to_vec(),
            level: self.level,
        };
        step.revision = self.revisions.get(step.position().parts().0).copied().unwrap_or(0);
        step
    }

    fn request(&self, name: &Derived, tasks: &[RebuildTask], id: RequestId) -> Request {
        let Some(task) = tasks.first().filter(|task| !is_read(task)) else {
            return Request::Rebuild(Box::new(self.step(name, tasks)));
        };
        let field = match name {
            Derived::Links { .. } if task.kind == TaskKind::Unlink => Renewal::Children,
            Derived::Links { parent, .. } => Renewal::Parent(parent.clone()),
            Derived::Timers(_) => Renewal::Timers,
            Derived::Index(name) => Renewal::Entries(index::parts(name).unwrap_or_default().1.to_owned()),
        };
        let stale_of = |task: &RebuildTask| (task.kind != TaskKind::Resend).then(|| task.other.clone());
        if ApplyLevel::of(self.level).runs_jobs() {
            let items = Vec::from_iter(tasks.iter().map(|task| Item {
                stale: stale_of(task),
                ..Item::new(task.entity.clone())
            }));
            return Request::JobBatch(Box::new(Batch {
                task: Task::Renew(field),
                items,
                id,
                user: String::new(),
                started_ms: 0,
                is_dry_run: false,
            }));
        }
        let stale = Vec::from_iter(stale_of(task));
        let (service, key) = task.entity.parts();
        Request::write(
            Write {
                service: service.to_owned(),
                key: key.unwrap_or_default().to_owned(),
                id,
                condition: Condition::Always,
                change: Change::Reindex {
                    field,
                    indexed: true,
                    stale,
                },
            },
            None,
        )
    }
}

fn is_read(task: &RebuildTask) -> bool {
    matches!(task.kind, TaskKind::Await(_) | TaskKind::Check)
}
