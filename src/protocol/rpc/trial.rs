//! Dry runs: a change goes through everything that the real one goes through, and its result is thrown away.
//!
//! A write is tried at its entity's leader ([`Request::TryWrite`]), a change of the directory at the directory's leader
//! ([`Request::TryChange`]), one of a shard as a whole at the shard's ([`Request::TryShard`]). Each is answered as the real
//! request would be, refusals included.
use serde::{Deserialize, Serialize};

use crate::id::{DIRECTORY_SHARD, Epoch, NodeId, OpId, RequestId, ShardId};
use crate::op::{Goal, NodeChange, OpAction, Pace, Settings};
use crate::operator::Order;
use crate::request::Request;
use crate::shard_map::ShardSizes;

/// A change of the directory that is tried. Each variant has the fields of the [`Request`] with its name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Trial {
    /// See [`Request::StartOp`].
    StartOp {
        /// What it is to reach.
        goal: Goal,
        /// How fast.
        pace: Option<Pace>,
        /// Limit of the write latency (p99) while copies are made. Unit: us.
        protect_p99_us: Option<u64>,
        /// Why.
        because: String,
        /// The configuration that its plan was made for.
        at: Option<u64>,
        /// The operation that this one takes back.
        undoes: Option<OpId>,
        /// The id of the real request: an operation that it has started already is found.
        request: RequestId,
    },
    /// See [`Request::ControlOp`].
    ControlOp {
        /// Which.
        op: OpId,
        /// What to do.
        action: OpAction,
    },
    /// See [`Request::ChangeNode`].
    ChangeNode {
        /// Which.
        node: NodeId,
        /// What.
        change: NodeChange,
    },
    /// See [`Request::SetSettings`].
    SetSettings(Settings),
    /// See [`Request::SetService`].
    SetService {
        /// The service.
        name: String,
        /// Copies wanted of each shard.
        replicas: u32,
        /// When shards are split and merged.
        sizes: ShardSizes,
    },
    /// See [`Request::Order`].
    Order(Order),
}

/// A change of one shard that is tried.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum ShardTrial {
    /// See [`Request::TransferLeader`].
    TransferLeader {
        /// The node that should lead it.
        to: NodeId,
    },
    /// See [`Request::HoldShard`].
    HoldShard {
        /// For how long; 0: the freeze ends. Unit: ms.
        for_ms: u64,
    },
    /// The step of a drop that closes an empty shard.
    Close,
}

impl ShardTrial {
    /// The request whose dry run it is.
    pub fn request(self, shard: ShardId) -> Request {
        let id = RequestId(0);
        match self {
            ShardTrial::TransferLeader { to } => Request::TransferLeader { shard, to },
            ShardTrial::HoldShard { for_ms } => Request::HoldShard { shard, for_ms, id },
            ShardTrial::Close => Request::FreezeShard {
                shard,
                epoch: Epoch(0),
                into: DIRECTORY_SHARD,
                left_epoch: Epoch(0),
                id,
            },
        }
    }
}

impl Trial {
    /// The request whose dry run it is.
    pub fn request(self) -> Request {
        let id = RequestId(0);
        match self {
            Trial::StartOp {
                goal,
                pace,
                protect_p99_us,
                because,
                at,
                undoes,
                request: id,
            } => Request::StartOp {
                goal,
                pace,
                protect_p99_us,
                because,
                at,
                undoes,
                id,
            },
            Trial::ControlOp { op, action } => Request::ControlOp { op, action, id },
            Trial::ChangeNode { node, change } => Request::ChangeNode { node, change, id },
            Trial::SetSettings(settings) => Request::SetSettings { settings, id },
            Trial::SetService { name, replicas, sizes } => Request::SetService {
                name,
                replicas,
                sizes,
                id,
            },
            Trial::Order(order) => Request::Order { order, id },
        }
    }
}

impl Request {
    /// Whether it is a dry run: it changes nothing, whichever role it requires.
    pub fn is_dry_run(&self) -> bool {
        matches!(
            self,
            Request::TryWrite(_)
                | Request::TryChange(_)
                | Request::TryShard { .. }
                | Request::CreateService { dry_run: true, .. }
                | Request::DropService { dry_run: true, .. }
                | Request::SetSchemas { dry_run: true, .. }
        )
    }

    /// The dry run of this request; a request that changes nothing is its own. `None`: it has no dry run, and must not be sent
    /// where only one is wanted.
    pub fn to_dry_run(mut self) -> Option<Request> {
        match &mut self {
            Request::CreateService { dry_run, .. }
            | Request::DropService { dry_run, .. }
            | Request::SetSchemas { dry_run, .. } => {
                *dry_run = true;
                return Some(self);
            }
            _ => {}
        }
        Some(match self {
            Request::Write(write) | Request::TracedWrite(write, _) | Request::ChosenIdWrite(write, _) => {
                Request::TryWrite(write)
            }
            Request::StartOp {
                goal,
                pace,
                protect_p99_us,
                because,
                at,
                undoes,
                id,
            } => Request::TryChange(Trial::StartOp {
                goal,
                pace,
                protect_p99_us,
                because,
                at,
                undoes,
                request: id,
            }),
            Request::ControlOp { op, action, .. } => Request::TryChange(Trial::ControlOp { op, action }),
            Request::ChangeNode { node, change, .. } => Request::TryChange(Trial::ChangeNode { node, change }),
            Request::SetSettings { settings, .. } => Request::TryChange(Trial::SetSettings(settings)),
            Request::SetService {
                name, replicas, sizes, ..
            } => Request::TryChange(Trial::SetService { name, replicas, sizes }),
            Request::Order { order, .. } => Request::TryChange(Trial::Order(order)),
            Request::TransferLeader { shard, to } => Request::TryShard {
                shard,
                trial: ShardTrial::TransferLeader { to },
            },
            Request::HoldShard { shard, for_ms, .. } => Request::TryShard {
                shard,
                trial: ShardTrial::HoldShard { for_ms },
            },
            request if request.may_change() => return None,
            request => request,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sampler;

    /// Whatever comes out changes nothing, and the real request can be made of it again.
    #[test]
    fn a_dry_run_is_the_real_request_without_its_effect() {
        let mut tried = 0;
        for sample in Sampler::new(3).variants::<Request>() {
            let request = sample.value;
            let Some(dry) = request.clone().to_dry_run() else {
                continue;
            };
            assert!(!dry.may_change() && dry.id().is_none(), "{}", sample.variant);
            assert_eq!(
                dry.role(),
                request.role(),
                "{}: who may do it may try it",
                sample.variant
            );
            assert_eq!(dry.target(), request.target(), "{}", sample.variant);
            let again = match &dry {
                Request::TryChange(trial) => trial.clone().request(),
                Request::TryShard { shard, trial } => trial.request(*shard),
                _ => continue,
            };
            if !request.is_dry_run() {
                assert_eq!(again.call(), request.call());
                tried += 1;
            }
        }
        assert!(tried >= 8, "{tried} kinds of changes were tried");
    }
}
