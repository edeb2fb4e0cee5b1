//! Runs `Client::split` as an operation, because only nodes may send the steps of a split.
use crate::error::{Code, WireError};
use crate::id::{Epoch, RequestId, ShardId};
use crate::key::Position;
use crate::op::{Goal, OpState};
use crate::request::{Request, Response};
use crate::shard_map::ShardMap;

const POLL_MS: u32 = 200;

/// A split that its caller retries until it has finished. Each retry attaches to the same operation by its request id.
#[derive(Debug)]
pub struct Split {
    pub shard: ShardId,
    pub epoch: Epoch,
    pub at: Position,
    pub id: RequestId,
}

impl Split {
    /// The request that starts the operation or attaches to it.
    pub fn request(&self, map: &ShardMap) -> Result<Request, WireError> {
        let Some(shard) = map.shard(self.shard) else {
            return Err(WireError::new(
                Code::NoSuchShard,
                format!("{} is not known", self.shard),
            ));
        };
        let (service, key) = self.at.parts();
        let Some(key) = key.filter(|_| service == shard.range.service()) else {
            let text = format!("the split point is not inside {} {}", shard.id, shard.range);
            return Err(WireError::new(Code::BadSplit, text));
        };
        Ok(Request::StartOp {
            goal: Goal::Split {
                shard: shard.id,
                at: vec![key.to_owned()],
            },
            pace: None,
            protect_p99_us: None,
            because: String::new(),
            // An earlier attempt may have raised the epoch itself. A configuration that never exists lets this one attach, but not start.
            at: (shard.epoch > self.epoch).then_some(u64::MAX),
            undoes: None,
            id: self.id,
        })
    }

    /// Translates the directory's answer. The result is [`Code::OutcomeUnknown`] until `map` shows both halves.
    pub fn answer(&self, response: Response, map: &ShardMap) -> Response {
        let error = match response {
            Response::Op(op) if !matches!(op.goal, Goal::Split { shard, .. } if shard == self.shard) => {
                WireError::new(Code::RequestIdReused, format!("{} already started {}", self.id, op.id))
            }
            Response::Op(op) => match (op.state.is_over(), self.halves(map)) {
                (true, Some(halves)) => return halves,
                (true, None) if op.state != OpState::Done => WireError::new(
                    Code::OpIsOver,
                    format!("{} did not split the shard: {}", op.id, op.result),
                ),
                _ => WireError {
                    retry_after_ms: POLL_MS,
                    ..WireError::new(Code::OutcomeUnknown, format!("the split runs as {}", op.id))
                },
            },
            Response::Error(error) if error.code == Code::StalePlan => WireError::new(
                Code::StaleEpoch,
                format!("{} is no longer at epoch {}", self.shard, self.epoch.0),
            ),
            other => return other,
        };
        Response::Error(error)
    }

    fn halves(&self, map: &ShardMap) -> Option<Response> {
        let left = map.shard(self.shard)?;
        let cut = left.range.cut(self.at.parts().1?);
        let right = map.find(&cut)?;
        (left.range.end <= cut && right.range.start == cut).then(|| Response::Split {
            left: Box::new(left.clone()),
            right: Box::new(right.clone()),
        })
    }
}
