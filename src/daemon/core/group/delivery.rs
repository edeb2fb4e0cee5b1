//! Sends and receives messages between entities.

use super::ShardGroup;
use crate::effect::Effects;
use crate::group::messages::BATCH_TIMEOUT;
use crate::group::messages::deliver;
use crate::group::shards::freeze;
use crate::replica::Replica;
use crate::replica::budget::Cost;
use crate::replica::propose::crowded;
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::{NodeId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::parcel::{Content, Parcel};
use isx_protocol::request::Response;
use isx_protocol::schema::index;
use isx_state::command::Command;
use isx_state::entity::handlers::workflow::is_workflow;
use isx_state::entity::messages::inbox::{adds_data, adds_work};
use isx_state::entity::write::effects::Rules;
use isx_state::limits::PENDING_REQUESTS_MAX;
use isx_state::rows::{State, StateError};
use isx_state::work;

impl ShardGroup {
    // --- messages between entities -----------------------------------------------------------------------------

    /// Sends what is ready and proposes what is known. True if this node's own replicas have something to settle.
    pub(crate) fn dispatch(&mut self, state: &dyn State, effects: &mut Effects) -> Result<bool, StateError> {
        if self.cluster.life.is_over() {
            return Ok(false);
        }
        let mut has_proposed = false;
        for shard in self.messages.take_active() {
            if !self.shards.replicas.get(&shard).is_some_and(Replica::is_leader) {
                // It was absorbed, or removed, or leads no more: the current leader has a list of its own.
                self.messages.forget(shard);
                continue;
            }
            let sent = self.send_messages(shard, state, effects);
            has_proposed |= self.messages.propose(shard, &mut self.shards, self.clock);
            match sent {
                Err(StateError::Checksum { key }) => {
                    self.messages.give_up(shard);
                    self.row_damaged(shard, &key, effects);
                }
                other => other?,
            }
        }
        for (id, target, parcels) in self.messages.send_all(&mut turn!(self, effects)) {
            has_proposed = true;
            self.delivered_here(self.config.node, id, target, parcels, state, effects)?;
        }
        Ok(has_proposed)
    }

    fn send_messages(&mut self, shard: ShardId, state: &dyn State, effects: &mut Effects) -> Result<(), StateError> {
        let ready = self.messages.ready(shard, &mut self.shards, state, self.clock.now)?;
        self.messages.plan_ticks(shard, &self.shards, state, self.clock)?;
        let router = self.router();
        let placed = ready.into_iter().map(|pair| {
            let place = router.whereabouts(&pair.1);
            (pair, place)
        });
        let mut placed = Vec::from_iter(placed);
        placed.retain(|(pair, place)| {
            let is_gone = place.is_none() && self.is_dropped_index(shard, &pair.1);
            if is_gone {
                self.messages.abandon(shard, pair, self.clock.now);
            }
            !is_gone
        });
        self.look_up_receivers(shard, &mut placed);
        self.messages.send(shard, placed, state, &mut turn!(self, effects))
    }

    /// An index can be dropped while the answer to its last update is lost. The map alone could be too old to have a new index of that name.
    fn is_dropped_index(&mut self, shard: ShardId, receiver: &Position) -> bool {
        let (map, name) = (&self.cluster.map, receiver.parts().0);
        let is_dropped = |_: &_| map.dropped.contains_key(name) && !map.services.contains_key(name);
        let Some(((owner, field), replica)) = index::parts(name)
            .filter(is_dropped)
            .zip(self.shards.replicas.get_mut(&shard))
        else {
            return false;
        };
        let schemas = map.schemas.get(owner).zip(replica.schema.texts.first());
        let is_map_current = schemas.is_some_and(|(known, own)| known.revision >= own.revision);
        let rules = self.schemas.rules.judge(replica, self.config.tells_messages);
        is_map_current && rules.is_ok_and(|rules| rules.schema().is_some_and(|schema| schema.index(field).is_none()))
    }

    /// Whether the shard's service is a workflow that has reached its quota.
    fn is_full_workflow(&mut self, shard: ShardId) -> bool {
        let quotas = self.cluster.quotas.status();
        let replica = self.shards.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| quotas.is_full(replica.shard.range.service())) else {
            return false;
        };
        let rules = self.schemas.rules.judge(replica, self.config.tells_messages);
        rules.is_ok_and(|rules| is_workflow(&rules))
    }

    /// A batch for entities of a shard that this node is believed to lead.
    pub(crate) fn delivered_here(
        &mut self,
        from: NodeId,
        id: u64,
        shard: ShardId,
        parcels: Vec<Parcel>,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<(), StateError> {
        let now = self.clock.now;
        let waiting = Waiting {
            waiter: Waiter::Batch { node: from, id },
            deadline: now + BATCH_TIMEOUT,
            id: RequestId(0),
        };
        let takes = |replica: &&Replica| {
            let stands = replica.shard.sealed.is_some() || freeze::refusal_now(replica, now).is_some();
            let leads = replica.is_leader() && !stands && replica.blocked().is_none();
            leads && replica.waiting() < PENDING_REQUESTS_MAX
        };
        let is_for_run = self.is_full_workflow(shard);
        let router = self.router();
        let elsewhere = |to: &Position| router.elsewhere(to, shard);
        let Some(replica) = self.shards.replicas.get(&shard).filter(takes) else {
            // It is told where to go instead, if this node knows.
            let receipts = parcels.iter().map(|parcel| (parcel.slot, elsewhere(&parcel.to)));
            let receipts = Response::Receipts(receipts.collect());
            parcels.iter().for_each(|parcel| self.look_up(&parcel.to));
            self.reply(waiting, receipts, None, None, effects);
            return Ok(());
        };
        let is_disk_full = self.cluster.disks.is_refusing();
        let is_over_quota = self.cluster.quotas.status().is_full(replica.shard.range.service());
        // With history, even a cascade stores each document once more.
        let adds_history =
            |parcel: &Parcel| replica.keeps_history() && matches!(parcel.content, Content::Letters { .. });
        let must_wait = |parcel: &Parcel| {
            (is_disk_full && (adds_data(parcel) || adds_history(parcel)))
                || (is_over_quota && adds_work(parcel, is_for_run))
        };
        let arrived = deliver::look_at(parcels, replica, &must_wait, &elsewhere, state)?;
        self.shards.note_request(shard, &mut turn!(self, effects));
        if !arrived.receipts.is_empty() {
            self.reply(waiting, Response::Receipts(arrived.receipts), None, None, effects);
        }
        if let Some(key) = arrived.damaged {
            self.row_damaged(shard, &key, effects);
        }
        if arrived.proposed.is_empty() {
            return Ok(());
        }
        if arrived.is_finish {
            self.messages.finish_later(shard, waiting, arrived.proposed);
            return Ok(());
        }
        self.propose_parcels(shard, arrived.proposed, waiting, effects);
        Ok(())
    }

    /// Makes each command fit an entry. The parcels for which the leader is too far behind stay with their senders.
    fn propose_parcels(&mut self, shard: ShardId, parcels: Vec<Parcel>, waiting: Waiting, effects: &mut Effects) {
        let rivals = self.shards.behind.saturating_sub(1);
        let Some(replica) = self.shards.replicas.get_mut(&shard) else {
            return;
        };
        let (count, mut parcels) = (replica.items_per_entry(work::ITEM), parcels.into_iter());
        let cost = Cost {
            work: count.min(parcels.len()) as u64 * work::ITEM,
            ..Cost::default()
        };
        while parcels.len() > 0 && replica.admit(cost, rivals).is_ok() {
            replica.propose(Command::Deliver(parcels.by_ref().take(count).collect()), waiting);
        }
        self.touch(shard);
        if parcels.len() > 0 {
            self.reply(waiting, crowded(parcels.as_slice()), None, None, effects);
        }
    }
}
