//! Follows up on `isxd accept-loss`: records the decision, reports it, and has the cluster refuse the voters that it gave up.
use super::ShardGroup;
use super::recovery::REPORTED_FOR;
use crate::effect::Effects;
use crate::turn::turn;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::message::Principal;
use isx_protocol::shard_map::Membership;
use isx_protocol::waits::some_of;
use isx_state::local::MissingVoters;
use isx_state::time::Span;

/// How long a node that knows the missing voters waits for the directory to refuse the voters, before its other shards continue anyway.
const WAIT_FOR_REFUSAL: Span = Span::secs(5);
/// A node that has not recorded the missing voters takes those that are silent for this long after its start.
const WAIT_FOR_VOTERS: Span = Span::secs(10);

impl ShardGroup {
    fn uptime(&self) -> Span {
        self.clock.now.since(self.cluster.life.started())
    }

    fn accepted_missing(&self) -> Option<&MissingVoters> {
        self.recovery.accepted()?.missing.as_ref()
    }

    /// The voters that were given up and are still members, each with whether the cluster refuses it.
    fn given_up_members(&self) -> impl Iterator<Item = (NodeId, bool)> {
        let nodes = self.accepted_missing().into_iter().flat_map(|missing| &missing.nodes);
        nodes.filter_map(|&node| match self.cluster.map.nodes.get(&node) {
            Some(info) if info.membership == Membership::Gone => None,
            info => Some((node, info.is_some_and(|info| info.is_given_up()))),
        })
    }

    /// The voters that the directory has yet to refuse.
    pub(crate) fn voters_to_give_up(&self) -> Vec<NodeId> {
        let admitted = self.given_up_members().filter(|&(_, is_refused)| !is_refused);
        admitted.map(|(node, _)| node).collect()
    }

    /// Whether a shard must not elect a leader yet, because that leader would still admit a voter that was given up.
    pub(crate) fn awaits_refusal(&self, shard: ShardId) -> bool {
        let Some(accepted) = self.recovery.accepted().filter(|_| shard != DIRECTORY_SHARD) else {
            return false;
        };
        let is_early = self
            .clock
            .now
            .since(self.recovery.named_at.max(self.cluster.life.started()))
            < WAIT_FOR_REFUSAL;
        accepted.missing.is_none() || is_early && !self.voters_to_give_up().is_empty()
    }

    pub(crate) fn tend_accepted_loss(&mut self, effects: &mut Effects) {
        let Some(mut accepted) = self.recovery.accepted().cloned() else {
            return;
        };
        let is_silent = |node: NodeId| node != self.config.node && self.cluster.peers.heard_at(node).is_none();
        if accepted.missing.is_none() {
            let mut missing = MissingVoters::default();
            for shard in self.shards.replicas.values().map(|replica| &replica.shard) {
                for voter in shard
                    .replicas
                    .iter()
                    .filter(|voter| voter.role.votes() && is_silent(voter.node))
                {
                    missing.nodes.insert(voter.node);
                    missing.shards.insert(shard.id);
                }
            }
            if missing.nodes.is_empty() || self.uptime() >= WAIT_FOR_VOTERS {
                (accepted.missing, self.recovery.named_at) = (Some(missing), self.clock.now);
            }
        }
        let Some(missing) = &mut accepted.missing else { return };
        // A voter that was admitted has nothing left to protect.
        missing.nodes.retain(|&node| is_silent(node));
        if !std::mem::replace(&mut accepted.is_announced, true) {
            let about = format!("{} {}", self.config.name, decision(missing));
            self.requests
                .trail
                .note(&Principal::isx(), "AcceptLoss", about, None, &mut turn!(self, effects));
        }
        let is_over = self.uptime() >= REPORTED_FOR && self.given_up_members().next().is_none();
        self.recovery.set_accepted((!is_over).then_some(accepted));
    }

    pub(crate) fn accepted_loss_finding(&self) -> Option<String> {
        let Some(missing) = &self.recovery.accepted()?.missing else {
            return Some(format!(
                "LOSS_ACCEPTED {}; it waits a few seconds for the other voters",
                decision(&MissingVoters::default())
            ));
        };
        let decision = decision(missing);
        let (refused, admitted): (Vec<_>, Vec<_>) = self.given_up_members().partition(|&(_, is_refused)| is_refused);
        let names = |nodes: Vec<(NodeId, bool)>| some_of(nodes.into_iter().map(|(node, _)| node));
        let voters = match (admitted.is_empty(), refused.is_empty()) {
            (false, _) => format!(
                "; they may be on {}, which the cluster does not refuse yet: export them before any start",
                names(admitted)
            ),
            (true, false) => format!("; the cluster refuses {}, which may hold them", names(refused)),
            (true, true) => String::new(),
        };
        Some(format!("LOSS_ACCEPTED {decision}{voters}"))
    }
}

fn decision(missing: &MissingVoters) -> String {
    let shards = match missing.shards.is_empty() {
        true => "its shards".to_owned(),
        false => some_of(&missing.shards),
    };
    format!("was told to vote with a log that may lack acknowledged writes to {shards}")
}
