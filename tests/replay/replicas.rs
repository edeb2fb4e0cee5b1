//! The replicas of one node or lane, reduced to what apply needs.
use std::collections::BTreeMap;

use isx_protocol::id::{DIRECTORY_SHARD, NodeId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::operator::SkippedEntry;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{NodeInfo, ShardDescriptor, ShardMap};
use isx_state::apply::{
    Committed, Consequence, Entry, Host, OtherReplicas, Routing, apply, outcome_unknown, skip, skipped_row,
};
use isx_state::directory::Directory;
use isx_state::founding::{ServiceConfig, first_shards};
use isx_state::rows::State;
use isx_state::rules::RuleCache;
use isx_state::shard::ShardState;
use isx_state::stored::{ReplicaMeta, ShardWrite, first_meta};

use crate::log::{Engine, Rows};

pub struct Replicas {
    node: NodeId,
    /// Each shard's state, and the meta that has its position in the log.
    all: BTreeMap<ShardId, (ShardState, ReplicaMeta)>,
}

impl Replicas {
    pub fn of(node: NodeId) -> Self {
        let all = BTreeMap::new();
        Self { node, all }
    }

    /// Adds a replica, unless the node has it already or is no member.
    pub fn add(&mut self, meta: ReplicaMeta) {
        if let Some(own) = meta.shard.replica_on(self.node).map(|own| own.id) {
            self.restore(ReplicaMeta { replica: own, ..meta });
        }
    }

    pub fn restore(&mut self, meta: ReplicaMeta) {
        self.all
            .entry(meta.shard.id)
            .or_insert((ShardState::from_meta(&meta), meta));
    }

    pub fn metas(&self) -> Vec<ReplicaMeta> {
        self.all
            .values()
            .map(|(state, meta)| state.to_meta(meta.clone()))
            .collect()
    }

    /// The shard's descriptor, and the index of its next entry.
    pub fn next(&self, shard: ShardId) -> Option<(&ShardDescriptor, u64)> {
        self.all
            .get(&shard)
            .map(|(state, meta)| (&state.shard, meta.applied.max(meta.shaped) + 1))
    }

    pub fn apply(&mut self, shard: ShardId, entry: &Entry, rows: &mut dyn State) -> Vec<Response> {
        let mut directory = Directory::load(rows).expect("the directory is readable");
        let (mut state, mut meta) = self.all.remove(&shard).expect("the shard exists");
        if directory.map.policy.skips.contains(&SkippedEntry {
            shard,
            index: entry.index,
            term: entry.term,
        }) {
            skip(&state.shard, entry.index, entry.term, rows);
            set_applied(&mut meta, entry);
            self.all.insert(shard, (state, meta));
            return vec![outcome_unknown(RequestId(0)); entry.payload.commands.len()];
        }
        let (members, position) = (meta.conf_state.clone(), (meta.applied_term, meta.applied));
        let host = Host {
            replica: meta.replica,
            members: &members,
            is_written_off: meta.written_off,
            directory: Some(&mut directory)
                .filter(|_| self.all.contains_key(&DIRECTORY_SHARD) || shard == DIRECTORY_SHARD),
            rules: &mut RuleCache::default(),
            accepts_relay: false,
            others: self,
        };
        let (applied, transaction) = apply(&mut state, entry, host, rows).expect("a released entry applies");
        transaction.commit(rows);
        let mut is_stalled = false;
        for consequence in applied.consequences {
            match consequence {
                Consequence::Split(right) => self.add(ReplicaMeta {
                    written_off: meta.written_off,
                    ..right.to_first_meta()
                }),
                Consequence::Merged(right) => {
                    meta.written_off |= self.all.remove(&right.id).expect("it was found").1.written_off
                }
                Consequence::Members(members) => meta.conf_state = members,
                Consequence::Quarantined(replica) => meta.written_off |= replica == meta.replica,
                Consequence::Damaged { row } => panic!("{row} is damaged"),
                Consequence::Stalled => is_stalled = true,
                _ => {}
            }
        }
        if !is_stalled {
            set_applied(&mut meta, entry);
        }
        self.all.insert(shard, (state, meta));
        // A replica that has applied an entry which the others skip is written off.
        for SkippedEntry { shard, index, .. } in &directory.map.policy.skips {
            if let Some((state, meta)) = self.all.get_mut(shard).filter(|(_, meta)| meta.applied >= *index) {
                meta.written_off |= rows.get(&skipped_row(&state.shard, *index)) == Ok(None);
            }
        }
        let mut map = ShardMap::default();
        map.learn(&directory.map.view());
        for (state, _) in self.all.values() {
            map.learn_shard(&state.shard);
        }
        let routing = Routing {
            node: self.node,
            map: &map,
            shard: &self.all[&shard].0.shard,
            position,
        };
        let answer = |(command, answer): (_, Option<Response>)| {
            routing
                .complete(command, answer.unwrap_or_else(|| outcome_unknown(RequestId(0))))
                .0
        };
        let mut answers: Vec<_> = entry.payload.commands.iter().zip(applied.answers).collect();
        // A node answers a change of members before the other commands.
        answers.sort_by_key(|(command, _)| command.conf_change().is_none());
        answers.into_iter().map(answer).collect()
    }
}

/// The rows of a replica that is written off stay at their index.
fn set_applied(meta: &mut ReplicaMeta, entry: &Entry) {
    match meta.written_off {
        true => meta.shaped = entry.index,
        false => (meta.applied, meta.applied_term) = (entry.index, entry.term),
    }
}

impl OtherReplicas for Replicas {
    fn sealed(&self, shard: &ShardDescriptor) -> Option<(&ShardState, bool)> {
        let (state, meta) = self.all.get(&shard.id)?;
        (state.shard == *shard).then_some((state, meta.written_off))
    }

    fn hold(&self, entity: &Position) -> bool {
        self.all.values().any(|(state, _)| state.shard.range.contains(entity))
    }
}

impl Engine for Replicas {
    fn found(founders: &[NodeInfo], services: Vec<ServiceConfig>) -> Vec<ReplicaMeta> {
        let mut replicas = Self::of(NodeId(1));
        for shard in first_shards(founders, &services).1 {
            replicas.add(first_meta(shard, Default::default()));
        }
        replicas.metas()
    }

    fn apply(write: &ShardWrite, metas: &mut Vec<ReplicaMeta>, rows: &mut Rows) -> Vec<Response> {
        let mut replicas = Self::of(NodeId(1));
        metas.drain(..).for_each(|meta| replicas.restore(meta));
        let entry = Entry::decode(&Committed::from(write.entries[0].clone())).expect("a released entry decodes");
        let is_next = replicas
            .next(write.shard)
            .is_some_and(|(_, index)| index == entry.index);
        let mut answers = match is_next {
            true => replicas.apply(write.shard, &entry, rows),
            // A replica that is written off has applied it to its shape already.
            false => Vec::new(),
        };
        // A change that makes the configuration joint is answered when the next entry ends that.
        answers
            .retain(|answer| !matches!(answer, Response::Shard(shard) if entry.config.is_some() && shard.is_joint()));
        *metas = replicas.metas();
        answers
    }
}
