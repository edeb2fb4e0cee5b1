//! Recovery of a node whose log may lack writes that it acknowledged (after Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018).
//!
//! The missing part may have held entries, terms and votes of any shard. So each replica on the node goes through three stages:
//!
//! 1. It takes no Raft message, and asks the other voters where their logs end (`probe`).
//! 2. It adopts the highest term among them without a vote to give, and follows leaders again. It helps to elect only a candidate,
//!    itself included, whose log is as advanced as the best of theirs (`survey`).
//! 3. It has caught up. When all replicas have, the node removes the marker (`marker`).
//!
//! Recovering nodes answer probes too, so a cluster in which every log is torn recovers once all voters run.
//!
//! If a loss went undetected, two replicas can disagree about committed entries. The one that notices is *diverged*: it stops, keeps its
//! rows for an export, and reports `WRITES_LOST`.
mod marker;
mod probe;
mod survey;

use std::collections::BTreeMap;

use self::marker::Diverged;
use self::probe::LogSummary;
pub(crate) use self::probe::Probe;
use self::survey::Survey;
use crate::cluster::peers::Peers;
use crate::event::Event;
use crate::group::shards::Shards;
use crate::replica::Replica;
use crate::turn::Turn;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::RaftMessage;
use isx_protocol::shard_map::ShardMap;
use isx_protocol::waits::some_of;
use isx_state::local::{AcceptedLoss, LocalRow, MissingVoters, Suspicion};
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

/// Bounds the work of one tick. Unit: replicas.
const SURVEYS_PER_TICK: usize = 256;
/// The pause between two rounds over all replicas.
const ROUND_PAUSE: Span = Span::millis(100);
/// How long a finished recovery stays among the findings.
pub(super) const REPORTED_FOR: Span = Span::secs(3_600);

/// The recovery state of one node.
#[derive(Debug)]
pub(crate) struct Recovery {
    /// Set until every replica has caught up. It also covers replicas that begin meanwhile: the lost record may have created them.
    suspicion: Option<Suspicion>,
    nonce: u64,
    surveys: BTreeMap<ShardId, Survey>,
    /// When the next surveys are due, and the first of them.
    next: (Time, ShardId),
    /// When the recovery finished, and the finding that says so.
    outcome: Option<(Time, String)>,
    diverged: Diverged,
    /// Stored, so that `isxd accept-loss` gives up the voters that the operator saw in the finding.
    missing: Option<MissingVoters>,
    accepted: Option<AcceptedLoss>,
    /// When this process found the missing voters, if the decision did not name them.
    pub(super) named_at: Time,
    is_unsaved: bool,
}

impl Recovery {
    pub(crate) fn load(nonce: u64, state: &dyn State) -> Result<Self, StateError> {
        Ok(Self {
            suspicion: Suspicion::load(state)?,
            nonce,
            surveys: BTreeMap::new(),
            next: (Time(0), ShardId(0)),
            outcome: None,
            diverged: marker::load_diverged(state)?,
            missing: MissingVoters::load(state)?,
            accepted: AcceptedLoss::load(state)?,
            named_at: Time(0),
            is_unsaved: false,
        })
    }

    /// Whether a change waits for a checkpoint.
    pub(crate) fn is_unsaved(&self) -> bool {
        self.is_unsaved
    }

    /// Adds the changes to the checkpoint that follows. Returns whether there are any.
    pub(crate) fn save(&mut self, state: &mut dyn State) -> bool {
        if self.is_unsaved {
            Suspicion::store(self.suspicion, state);
            marker::store_diverged(&self.diverged, state);
            MissingVoters::store(self.missing.as_ref(), state);
            AcceptedLoss::store(self.accepted.as_ref(), state);
        }
        std::mem::take(&mut self.is_unsaved)
    }

    pub(crate) fn accepted(&self) -> Option<&AcceptedLoss> {
        self.accepted.as_ref()
    }

    pub(crate) fn set_accepted(&mut self, accepted: Option<AcceptedLoss>) {
        self.is_unsaved |= accepted != self.accepted;
        self.accepted = accepted;
    }

    pub(crate) fn is_running(&self) -> bool {
        self.suspicion.is_some()
    }

    pub(crate) fn is_diverged(&self, shard: ShardId) -> bool {
        self.diverged.contains_key(&shard)
    }

    fn is_suspect(&self, shard: ShardId) -> bool {
        self.is_running() && !self.surveys.get(&shard).is_some_and(|survey| survey.is_done)
    }

    /// The state that a status shows for a replica that takes no part in its shard.
    pub(crate) fn state_of(&self, shard: ShardId) -> Option<&'static str> {
        if self.is_diverged(shard) {
            return Some("diverged");
        }
        let has_target = self.surveys.get(&shard).is_some_and(|survey| survey.target.is_some());
        (self.is_running() && !has_target).then_some("recovering")
    }

    /// Checks a Raft message or snapshot before the replica sees it. The error says why it is dropped.
    pub(crate) fn screen(
        &mut self,
        replica: &Replica,
        raft: &RaftMessage,
        turn: &mut Turn,
    ) -> Result<(), &'static str> {
        let shard = raft.shard;
        if !self.is_diverged(shard)
            && replica.id == raft.to
            && let Some(index) = replica.conflict_with(&raft.message)
        {
            self.diverged.insert(shard, index);
            self.is_unsaved = true;
            let (replica, why) = (replica.id, writes_lost(shard, index));
            turn.tell(Event::Damage { shard, replica, why });
        }
        if self.is_diverged(shard) {
            return Err("the replica has diverged from its shard");
        }
        let admits = |survey: &Survey| survey.admits(replica.last_position(), &raft.message);
        if self.is_running() && !self.surveys.get(&shard).is_some_and(admits) {
            return Err("the replica's log may lack acknowledged entries");
        }
        Ok(())
    }

    pub(crate) fn probed(&mut self, from: NodeId, shard: ShardId, probe: Probe, shards: &Shards, turn: &mut Turn) {
        match probe {
            Probe::Question { nonce } => {
                if let Some(log) = LogSummary::of(shard, shards, self.is_suspect(shard)).map(Box::new) {
                    turn.send(from, Probe::Answer { nonce, log }.encode(shard));
                }
            }
            Probe::Answer { nonce, log } => {
                if let Some(survey) = self.surveys.get_mut(&shard).filter(|_| nonce == self.nonce) {
                    survey.record(from, *log);
                }
            }
        }
    }

    /// Advances the next surveys and repeats their questions.
    pub(crate) fn tick(&mut self, shards: &mut Shards, map: &ShardMap, peers: &Peers, turn: &mut Turn) {
        let (now, own) = (turn.now(), turn.config.node);
        let Some(suspicion) = self.suspicion.filter(|_| now >= self.next.0) else {
            return;
        };
        let alive = peers.alive(now);
        let mut replicas = shards.replicas.range_mut(self.next.1..);
        for (&shard, replica) in replicas.by_ref().take(SURVEYS_PER_TICK) {
            let survey = self.surveys.entry(shard).or_default();
            if survey.is_done || replica.is_replaying() {
                continue;
            }
            let applied = replica.is_initialized().then_some(&replica.shard);
            applied
                .into_iter()
                .chain(map.shard(shard))
                .for_each(|known| survey.learn(known));
            if survey.advance(replica, own) {
                shards.touched.insert(shard);
            }
            let voters = survey.other_voters(own);
            let is_asked =
                |node: &&NodeId| !survey.is_done && voters.as_ref().is_none_or(|voters| voters.contains(node));
            for &node in alive.iter().filter(is_asked) {
                turn.send(node, Probe::Question { nonce: self.nonce }.encode(shard));
            }
        }
        if let Some((&shard, _)) = replicas.next() {
            self.next = (now, shard);
            return;
        }
        self.next = (now + ROUND_PAUSE, ShardId(0));
        let missing = Some(self.missing_voters(shards, own)).filter(|missing| !missing.nodes.is_empty());
        self.is_unsaved |= missing != self.missing;
        self.missing = missing;
        if self.pending(shards).next().is_none() {
            self.finish(suspicion, own, now);
        }
    }

    fn missing_voters(&self, shards: &Shards, own: NodeId) -> MissingVoters {
        let mut missing = MissingVoters::default();
        for shard in self.pending(shards) {
            for node in self
                .surveys
                .get(&shard)
                .into_iter()
                .flat_map(|survey| survey.missing(own))
            {
                missing.nodes.insert(node);
                missing.shards.insert(shard);
            }
        }
        missing
    }

    fn pending(&self, shards: &Shards) -> impl Iterator<Item = ShardId> {
        let all = shards.replicas.keys().copied();
        all.filter(|&shard| self.is_suspect(shard) && !self.is_diverged(shard))
    }

    fn finish(&mut self, suspicion: Suspicion, own: NodeId, now: Time) {
        let mut alone = std::mem::take(&mut self.surveys);
        alone.retain(|_, survey| survey.other_voters(own).is_some_and(|voters| voters.is_empty()));
        let cause = suspicion.describe();
        let finding = if alone.is_empty() {
            format!("LOG_RECOVERED {cause}; its replicas have caught up with the other voters")
        } else {
            let shards = some_of(alone.keys());
            format!(
                "LOG_UNVERIFIED {cause}; the latest writes to {shards} may be lost, because there is no other voter"
            )
        };
        (self.suspicion, self.outcome, self.is_unsaved) = (None, Some((now, finding)), true);
    }

    /// Findings for the node's status, each beginning with its code.
    pub(crate) fn findings(&self, shards: &Shards, own: NodeId, now: Time) -> Vec<String> {
        let mut found: Vec<String> = self
            .diverged
            .iter()
            .map(|(&shard, &index)| writes_lost(shard, index))
            .collect();
        if let Some(suspicion) = self.suspicion {
            let missing = self.missing_voters(shards, own).nodes;
            let wait = match missing.is_empty() {
                true => "must catch up with the other voters".to_owned(),
                false => format!("must hear from {} before they vote", some_of(missing)),
            };
            let (cause, pending) = (suspicion.describe(), some_of(self.pending(shards)));
            found.push(format!("LOG_RECOVERING {cause}; its replicas ({pending}) {wait}"));
        }
        let recent = self.outcome.iter().filter(|(at, _)| now.since(*at) < REPORTED_FOR);
        found.extend(recent.map(|(_, finding)| finding.clone()));
        found
    }
}

fn writes_lost(shard: ShardId, index: u64) -> String {
    format!(
        "WRITES_LOST {shard} has lost acknowledged writes: its replicas disagree about committed entry {index}. This replica has \
         stopped and keeps its data"
    )
}
