//! Applies one batch of a job.
use super::Applier;
use crate::entity::write::context::Delta;
use crate::job::Step;
use crate::rows::StateError;
use isx_protocol::job::{Batch, JobResponse, Judged};
use isx_protocol::level;
use isx_protocol::request::Response;

impl Applier<'_, '_, '_> {
    pub(super) fn apply_batch(&mut self, batch: &Batch) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_sealed().or_else(|| self.refuse_if_frozen()) {
            return Ok(refusal);
        } else if !self.level().runs_jobs() {
            return Ok(Response::Error(level::not_finalized("a job")));
        }
        let (rules, mut delta, mut all) = (self.judge()?, Delta::default(), Vec::with_capacity(batch.items.len()));
        let mut step = Step::new(batch, &rules, self.rows);
        (delta.history.is_on, delta.history.user) = (self.shard.keeps_history(), Some(batch.user.clone()));
        for item in &batch.items {
            let entity = self.shard.order().place(item.entity.clone());
            let is_own = self.shard.shard.range.contains(&entity);
            // Each entity takes a place, whatever its rows say. In a replay, a half that was split off later has newer ones.
            let context = is_own.then(|| self.shard.context(&entity, self.entry.payload.wall_ms));
            all.push(
                match context.filter(|_| !self.is_full() && !self.host.others.hold(&entity)) {
                    Some(context) => step.judge(item, entity, context, self.rows, &mut delta)?,
                    None => Judged::Later,
                },
            );
        }
        self.record(delta);
        Ok(JobResponse::Judged(all).into())
    }
}
