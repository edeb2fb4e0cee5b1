//! Answers the reads of a [job](isx_protocol::job): its scans, and the dry runs of its batches.
use bytes::Bytes;

use super::serve::Reader;
use isx_protocol::error::{Code, WireError};
use isx_protocol::job::{Batch, Found, JobResponse, Judged, Match, PassKind, Scan, Task};
use isx_protocol::key::KeyRange;
use isx_protocol::request::Response;
use isx_state::entity::write::context::Delta;
use isx_state::entity::write::effects::Rules;
use isx_state::job::Step;
use isx_state::job::scan::{self, Outboxes};
use isx_state::rows::StateError;
use isx_state::rules::judge_to_read;
use isx_state::sketch::Sketch;

impl Reader<'_> {
    pub(super) fn scan_for_job(&self, scan: &Scan) -> Result<Response, StateError> {
        let shard = &self.replica.shard.range;
        if let Err(error) = shard.check_bound(&scan.from).and(shard.check_bound(&scan.to)) {
            return Ok(Response::Error(error));
        }
        let range = KeyRange {
            start: scan.from.clone(),
            end: scan.to.clone().min(shard.end.clone()),
        };
        let (rules, mut found) = (
            judge_to_read(self.replica, self.config.tells_messages)?,
            Found::default(),
        );
        let stop = match (scan.kind, &scan.task, rules.schema()) {
            (PassKind::Settle, _, None) => None,
            (PassKind::Settle, _, Some(schema)) => {
                match scan::outboxes(
                    (&range.start, &range.end),
                    schema,
                    (scan.sent_by_ms, true),
                    &|| self.rows.is_spent(),
                    self.rows,
                )? {
                    Outboxes::Settled => None,
                    Outboxes::Continue(next) => Some(next),
                    Outboxes::Waiting(..) => {
                        let text = format!(
                            "waiting for the messages between {} and its parents or children",
                            shard.service()
                        );
                        return Ok(Response::Error(WireError::new(Code::Busy, text)));
                    }
                }
            }
            (_, Task::Undo(selected), schema) => return scan::history(scan, selected, schema, &self.retained()),
            (_, task, _) => self.replica.walk_heads(
                range.clone(),
                false,
                self.clock.wall_ms,
                self.rows,
                &mut |entity, head| {
                    let Some(key) = entity
                        .parts()
                        .1
                        .filter(|key| head.exists && key.starts_with(&scan.prefix))
                    else {
                        return true;
                    };
                    if found.keys.len() >= scan.limit as usize {
                        return false;
                    }
                    let is_selected = match task {
                        Task::Count(matches) | Task::Change(matches, _) => {
                            head.lineage.verdict_of(scan.started_ms).is_some()
                                || Match::all_hold(matches, &head.document)
                        }
                        _ => true,
                    };
                    found.scanned += 1;
                    found.keys.extend(is_selected.then(|| key.to_owned()));
                    true
                },
            )?,
        };
        found.next = Some((stop.unwrap_or(range.end), Bytes::new())).filter(|(next, _)| *next < scan.to);
        Ok(JobResponse::Found(found).into())
    }

    pub(super) fn try_batch(&self, batch: &Batch) -> Result<Response, StateError> {
        let rules = judge_to_read(self.replica, self.config.tells_messages)?;
        let (mut sketch, mut all) = (Sketch::over(self.rows), Vec::new());
        let mut step = Step::new(batch, &rules, &sketch);
        for item in &batch.items {
            let entity = self.replica.order().place(item.entity.clone());
            let context = self.replica.read_context(&entity, self.clock.wall_ms);
            all.push(
                match self.replica.shard.range.contains(&entity) && !self.rows.is_spent() {
                    true => step.judge(item, entity, context, &mut sketch, &mut Delta::default())?,
                    false => Judged::Later,
                },
            );
        }
        Ok(JobResponse::Judged(all).into())
    }
}
