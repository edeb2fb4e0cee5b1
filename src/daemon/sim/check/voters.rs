//! S12 REPL: each new set of voters has a live, caught-up majority, and no member's replica is destroyed. It breaks if lost replicas
//! count as healthy (mutant `CountsTheLost`), or if a node destroys a replica without proof from the directory (`DestroysUnheard`).
use std::collections::{BTreeMap, BTreeSet};

use super::{Property, Replica, Violation};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ReplicaId, ShardId};
use isx_protocol::shard_map::{ReplicaRole, ShardDescriptor};

/// Which changes of voters have been judged.
#[derive(Debug, Default)]
pub struct Voters {
    voters: BTreeMap<ShardId, (Epoch, Vec<ReplicaId>)>,
}

impl Voters {
    /// Whether a leader has just come to have other voters.
    pub fn is_change(&mut self, replica: &Replica<'_>) -> bool {
        let shard = replica.shard;
        let known = self.voters.entry(shard.id).or_default();
        if !replica.is_leader || known.0 >= shard.epoch {
            return false;
        }
        let voters: Vec<ReplicaId> = shard.replicas.iter().filter(|r| r.role.votes()).map(|r| r.id).collect();
        let is_first = known.1.is_empty();
        let changed = known.1 != voters;
        *known = (shard.epoch, voters);
        changed && !is_first
    }

    /// Neither side of a configuration has two voters on one host, and the directory is in lane 0. An only voter that changes its lane
    /// is excepted, because it needs a second one to hand over to.
    pub fn judge_hosts(shard: &ShardDescriptor) -> Result<(), Violation> {
        let shares_a_host = |side: ReplicaRole| {
            let voters = shard
                .replicas
                .iter()
                .filter(|replica| [ReplicaRole::Voter, side].contains(&replica.role));
            let hosts = Vec::from_iter(voters.map(|voter| voter.node.host()));
            hosts.len() > 2 && BTreeSet::from_iter(&hosts).len() < hosts.len()
        };
        let is_astray = shard.id == DIRECTORY_SHARD && shard.replicas.iter().any(|replica| replica.node.lane() > 0);
        match is_astray || shares_a_host(ReplicaRole::Incoming) || shares_a_host(ReplicaRole::Outgoing) {
            true => Err(Violation::new(
                Property::Repl,
                format!("voters in the wrong lanes: {shard:?}"),
            )),
            false => Ok(()),
        }
    }

    /// Judges the voters of a new configuration; `is_fit` says which are caught up, or have an excuse.
    pub fn judge(
        shard: &ShardDescriptor,
        is_fit: impl Fn(&isx_protocol::shard_map::ReplicaDescriptor) -> bool,
    ) -> Result<(), Violation> {
        let voters: Vec<_> = shard.replicas.iter().filter(|r| r.role.votes()).collect();
        let fit = voters.iter().filter(|replica| is_fit(replica)).count();
        if fit > voters.len() / 2 {
            return Ok(());
        }
        let text = format!(
            "{fit} of {} voters of {} {} are caught up",
            voters.len(),
            shard.id,
            shard.epoch
        );
        Err(Violation::new(Property::Repl, text))
    }
}
