//! The checkers that watch a run while it lasts.
use std::collections::BTreeMap;

use super::{
    Commands, Cover, Family, Lead, Ledger, Log, Mail, Once, Operators, Parking, Promises, Property, Same, Still,
    Violation, Voters, Why, Work, replicas,
};
use isx_core::node::Node;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::stored::ReplicaMeta;

/// What they have seen so far.
#[derive(Debug, Default)]
pub struct Judges {
    /// S6 LEAD.
    pub lead: Lead,
    /// S7 LOG.
    pub log: Log,
    /// S5 COVER.
    pub cover: Cover,
    /// S8 SAME.
    pub same: Same,
    /// S12 REPL.
    pub voters: Voters,
    /// S3 ONCE of requests.
    pub once: Once,
    /// S3 ONCE and S4 WHOLE of messages.
    pub mail: Mail,
    /// S3 ONCE and S4 WHOLE of handlers and timers.
    pub work: Work,
    /// S3 ONCE of workflows.
    pub runs: super::Runs,
    /// S3 LEDGER.
    pub ledger: Ledger,
    /// S4 WHOLE of combined objects.
    pub family: Family,
    /// S4 WHOLE of what is refused and parked.
    pub parking: Parking,
    /// S20 STILL.
    pub still: Still,

    /// L8 WHY.
    pub why: Why,
    /// S18 LEASE, from the side of followers.
    pub promises: Promises,
    /// Commands about a shard's shape.
    pub commands: Commands,
    /// S21 FRESH, and S11 CMD of answers.
    pub operators: Operators,
    /// Copies that were destroyed in this round.
    destroyed: Vec<(ShardId, ReplicaId)>,
    /// The figures of each node's replicas after its last round. Most rounds change one replica or none.
    last: BTreeMap<NodeId, Vec<[u64; 9]>>,
}

/// What is new about a node's replicas.
#[derive(Debug, Default)]
pub struct News {
    /// Elections that they have won.
    pub elections: u64,
    /// Shards that have other voters, and the committed index that counts for these.
    pub voters: Vec<(ShardDescriptor, u64)>,
}

impl Judges {
    /// A node begins anew, and may be behind what it was.
    pub fn restarted(&mut self, id: NodeId) {
        self.last.remove(&id);
        self.still.restarted(id);
        self.commands.restarted(id);
        self.why.restarted(id);
    }

    /// Copies are about to be written off.
    pub fn destroy(&mut self, metas: &[ReplicaMeta]) {
        let dead = metas.iter().filter(|meta| meta.destroyed);
        self.destroyed.extend(dead.map(|meta| (meta.shard.id, meta.replica)));
    }

    /// S5 COVER, S6 LEAD, S7 LOG and S20 STILL of a node, after each of its rounds.
    pub fn see(&mut self, id: NodeId, node: &Node) -> Result<News, Violation> {
        for (name, dropped) in &node.map().dropped {
            self.cover.let_go(id, name, dropped.below)?;
        }
        let mut news = News::default();
        let mut result = Ok(());
        let last = self.last.entry(id).or_default();
        last.resize(node.replicas().count(), [0; 9]);
        let mut last = last.iter_mut();
        replicas(node, |replica| {
            let figures = replica.figures();
            if result.is_err()
                || last
                    .next()
                    .is_some_and(|last| std::mem::replace(last, figures) == figures)
            {
                return;
            }
            result = self.lead.see(id, replica).and_then(|is_new| {
                news.elections += u64::from(is_new);
                self.log.see(id, replica, is_new)?;
                if self.voters.is_change(replica) {
                    news.voters.push((replica.shard.clone(), replica.committed));
                }
                self.cover.see(id, replica)
            });
        });
        result?;
        self.still.see(id, node)?;
        Ok(news)
    }

    /// S12 REPL of the copies that a node has destroyed in this round.
    pub fn judge_destroyed(&mut self, id: NodeId) -> Result<(), Violation> {
        for (shard, replica) in std::mem::take(&mut self.destroyed) {
            let newest = self.cover.shard(shard);
            if newest.is_some_and(|newest| newest.replica(replica).is_some()) {
                let text = format!("{id} destroys {replica} of {shard}, which is a member: {newest:?}");
                return Err(Violation::new(Property::Repl, text));
            }
        }
        Ok(())
    }
}
