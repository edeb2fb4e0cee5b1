//! Holds or cuts many shards for one request. Each shard's step takes the usual way, with the caller's rights.
use std::collections::BTreeMap;

use super::ShardGroup;
use crate::effect::Effects;
use crate::group::request::Asked;
use crate::shares::SHARE_RETRY_MS;
use crate::waiting::{Waiter, Waiting};
use crate::waits::Reasons;
use isx_protocol::backup::{BATCH_SHARDS_MAX, BackupResponse, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::{Request, Response};
use isx_protocol::waits::WaitCode;
use isx_state::rows::State;
use isx_state::time::{Span, Time};

/// Bounds the steps that callers can keep open on one lane.
const OPEN_MAX: usize = 32;
/// A batch is answered this long before its caller gives up, even if some shards have not answered.
const ANSWER_MARGIN: Span = Span::millis(300);

#[derive(Debug, Default)]
pub(crate) struct BackupBatches {
    open: BTreeMap<u64, Batch>,
    last_number: u64,
}

#[derive(Debug)]
struct Batch {
    waiting: Waiting,
    answer_at: Time,
    response: BackupResponse,
    left: usize,
}

impl BackupBatches {
    /// Takes one shard's answer. Returns the batch's own answer if that was the last one.
    pub(super) fn answered(&mut self, number: u64, slot: usize, response: Response) -> Option<(Waiting, Response)> {
        let batch = self.open.get_mut(&number)?;
        if let Response::Backup(response) = response {
            match (&mut batch.response, *response) {
                (BackupResponse::AllHeld(tokens), BackupResponse::Held(token)) => tokens[slot] = Some(token),
                (BackupResponse::AllCut(states), BackupResponse::Shard(state)) => states[slot] = Some(state),
                _ => {}
            }
        }
        batch.left -= 1;
        let batch = (batch.left == 0).then(|| self.open.remove(&number))??;
        Some((batch.waiting, batch.response.into()))
    }

    pub(super) fn list_waits(&self, reasons: &mut Reasons) {
        for batch in self.open.values() {
            let reason = reasons.add_own(WaitCode::BackupStep).progress(batch.waiting.deadline.0);
            reason
                .holding([&batch.waiting])
                .detail(format!("{} shards have yet to answer a backup", batch.left));
        }
    }

    pub(super) fn take_overdue(&mut self, now: Time) -> Vec<(Waiting, Response)> {
        let overdue = self.open.extract_if(.., |_, batch| batch.answer_at <= now);
        overdue
            .map(|(_, batch)| (batch.waiting, batch.response.into()))
            .collect()
    }
}

pub(super) fn is_batch(request: &Request) -> bool {
    matches!(
        request,
        Request::BackupShard {
            step: ShardStep::HoldAll { .. } | ShardStep::CutAll { .. },
            ..
        }
    )
}

/// The single steps of a batch, and its answer while none of them has succeeded.
fn unpack(request: Request) -> Option<(Vec<Request>, BackupResponse)> {
    let Request::BackupShard { step, .. } = request else {
        return None;
    };
    let single = |at, epoch, step| Request::BackupShard { at, epoch, step };
    let (steps, response) = match step {
        ShardStep::HoldAll { cut, for_ms, shards } if shards.len() <= BATCH_SHARDS_MAX => {
            let response = BackupResponse::AllHeld(vec![None; shards.len()]);
            let hold = |(at, epoch)| single(at, epoch, ShardStep::Hold { cut, for_ms });
            (Vec::from_iter(shards.into_iter().map(hold)), response)
        }
        ShardStep::CutAll { cut, shards } if shards.len() <= BATCH_SHARDS_MAX => {
            let response = BackupResponse::AllCut(vec![None; shards.len()]);
            let take = |(at, epoch, token)| single(at, epoch, ShardStep::Cut { cut, token });
            (Vec::from_iter(shards.into_iter().map(take)), response)
        }
        _ => return None,
    };
    (!steps.is_empty()).then_some((steps, response))
}

impl ShardGroup {
    pub(super) fn begin_backup_batch(
        &mut self,
        asked: Asked,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> Result<(), WireError> {
        let Some((steps, response)) = unpack(asked.request) else {
            let text = format!("a batch has 1 to {BATCH_SHARDS_MAX} shards; nothing was done");
            return Err(WireError::new(Code::BadRequest, text));
        };
        let (batches, now) = (&mut self.backups.batches, self.clock.now);
        if batches.open.len() >= OPEN_MAX {
            let mut error = WireError::new(Code::Busy, "too many steps of backups are under way; nothing was done");
            error.retry_after_ms = SHARE_RETRY_MS;
            return Err(error);
        }
        batches.last_number += 1;
        let (number, time) = (batches.last_number, asked.waiting.deadline.since(now));
        let batch = Batch {
            waiting: asked.waiting,
            answer_at: now + Span(time.0 - ANSWER_MARGIN.0.min(time.0 / 2)),
            response,
            left: steps.len(),
        };
        batches.open.insert(number, batch);
        for (slot, step) in steps.into_iter().enumerate() {
            let waiting = Waiting {
                waiter: Waiter::BackupBatch { number, slot },
                ..asked.waiting
            };
            // With no hops yet, each step gets the checks of a caller's own request.
            self.asked(waiting, asked.principal.clone(), step, 0, state, effects);
        }
        Ok(())
    }
}
