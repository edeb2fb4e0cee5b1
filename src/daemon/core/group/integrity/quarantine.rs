//! Copies that can't be trusted: they serve nothing, hand over what they lead, and are replaced.
//!
//! A copy finds by itself that a row fails its checksum, or the leader finds that it differs from most others. Either way
//! the shard's log says so (`Command::Quarantine`), so that all know: clients' routes, the next leader, the directory
//! and its conductor, which replaces the replica. The leader lets the copy go only when
//! it has read the others that it reaches from end to end since, and found them whole: a copy with a damaged row may be the only one
//! that has another row undamaged.
//!
//! Of a quarantined copy only the rows are in doubt. Its log has checksums of its own and was checked when it was read,
//! so it goes on to vote and to acknowledge: to forget what it acknowledged would be worse. It stands for election only
//! where no other replica does, and then hands over at once.
use std::collections::BTreeSet;

use super::{Integrity, blocked};
use crate::event::Event;
use crate::group::shards::Shards;
use crate::replica::{self, Replica};
use crate::turn::Turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::message::Message;
use isx_protocol::shard_map::{ReplicaDescriptor, ShardMap};
use isx_state::command::Command;
use isx_state::rows::StateError;
use isx_state::shape::quarantine::check;
use isx_state::time::Time;

impl Integrity {
    /// The shard's replica on this node may have to be replaced: see [`Integrity::tend_ailing`].
    pub(crate) fn suspect(&mut self, shard: ShardId) {
        self.ailing.insert(shard);
    }

    /// A row of a shard's replica on this node fails its checksum; nothing was read from it or done to it.
    pub(crate) fn row_damaged(
        &mut self,
        shard: ShardId,
        row: &str,
        alive: &BTreeSet<NodeId>,
        map: &ShardMap,
        shards: &mut Shards,
        turn: &mut Turn,
    ) {
        let Some(replica) = shards.replicas.get_mut(&shard) else {
            return;
        };
        let why = format!("row {row} fails its checksum");
        if self.damaged(replica, why, turn) {
            turn.counters.add("damaged_rows", 1);
        }
        self.tend_ailing(alive, map, shards, turn);
    }

    /// Notes what is wrong with a replica; false if something was known already.
    pub(crate) fn damaged(&mut self, replica: &mut Replica, why: String, turn: &mut Turn) -> bool {
        self.suspect(replica.shard.id);
        if replica.damage().is_some() {
            return false;
        }
        turn.tell(Event::Damage {
            shard: replica.shard.id,
            replica: replica.id,
            why: why.clone(),
        });
        replica.set_damage(why);
        true
    }

    /// Nothing is applied to the replica's rows any more, or read from them. False if that is so already.
    pub(crate) fn write_off(&mut self, replica: &mut Replica) -> bool {
        self.suspect(replica.shard.id);
        replica.write_off()
    }

    /// Hands over what damaged replicas lead, and tells the leaders of the others. Called every second, and at once.
    pub(crate) fn tend_ailing(
        &mut self,
        alive: &BTreeSet<NodeId>,
        map: &ShardMap,
        shards: &mut Shards,
        turn: &mut Turn,
    ) {
        self.ailing.retain(|shard| {
            let Some(replica) = shards.replicas.get_mut(shard) else {
                return false;
            };
            if !replica.is_quarantined() && replica.damage().is_none() {
                return false;
            }
            // One that can't go on does not hear that it leads no more.
            if replica.is_leader() && !replica.is_stalled() {
                if let Some(successor) = replica.successor(alive) {
                    replica.transfer(successor.id, turn.now());
                    shards.touched.insert(*shard);
                }
                return true;
            }
            let heard = replica.leader().filter(|_| !replica.is_stalled());
            let leader = heard.or_else(|| map.leader(*shard).map(|(_, node)| node));
            let is_told = replica.shard.is_quarantined(replica.id);
            if let (false, Some(to)) = (is_told, leader.filter(|&node| node != turn.config.node)) {
                // What it was is forgotten with a restart, that it was is not.
                let why = replica.damage().unwrap_or(WRITTEN_OFF);
                let message = Message::Damaged {
                    shard: *shard,
                    replica: replica.id,
                    why: why.to_owned(),
                };
                turn.send(to, message);
            }
            true
        });
    }

    /// Shards led here whose replicas differ while the correct one is unknown, for people.
    pub(crate) fn differences(&self) -> impl Iterator<Item = String> {
        self.undecided().map(|shard| {
            format!(
                "REPLICAS_DIFFER the copies of {shard} differ and no majority agrees: `isxctl shard verify {shard}` shows where"
            )
        })
    }
}

/// `Message::Damaged`, at the shard's leader: `node` says that its replica is damaged.
pub(crate) fn reported(shards: &mut Shards, node: NodeId, shard: ShardId, id: ReplicaId, now: Time) {
    let leader = shards.replicas.get(&shard);
    let known = leader.and_then(|leader| leader.shard.replica(id));
    if known.is_some_and(|known| known.node == node) {
        propose(shards, shard, id, now);
    }
}

/// Asks the log to set a copy aside, unless it has been.
pub(super) fn propose(shards: &mut Shards, shard: ShardId, id: ReplicaId, now: Time) {
    let replica = shards.replicas.get_mut(&shard);
    let Some(replica) = replica.filter(|replica| replica.is_leader()) else {
        return;
    };
    if check(&replica.shard, id).is_err() || replica.shard.is_quarantined(id) {
        return;
    }
    let waiting = Waiting {
        waiter: Waiter::Own,
        deadline: now,
        id: RequestId(0),
    };
    replica.propose(Command::Quarantine { replica: id }, waiting);
    shards.touched.insert(shard);
}

/// Why a copy that leads must not be asked.
pub(crate) fn refusal(replica: &Replica) -> Option<WireError> {
    let blocked = blocked::refusal(replica);
    blocked.or_else(|| replica.is_quarantined().then(replica::not_leader))
}

/// What is wrong with replicas on this node, for people.
pub(crate) fn findings(shards: &Shards) -> Vec<String> {
    let mut found = Vec::new();
    for replica in shards.replicas.values() {
        let (shard, id) = (replica.shard.id, replica.id);
        let why = replica.damage();
        if replica.is_quarantined() {
            let why = why.unwrap_or(match replica.shard.is_quarantined(id) {
                true => "it is damaged, or differs from the other copies",
                false => WRITTEN_OFF,
            });
            let backlog = match replica.backlog_percent() {
                0 => String::new(),
                percent => format!(", and its backlog is {} % full", percent.min(100)),
            };
            found.push(format!(
                "REPLICA_QUARANTINED {id} of {shard}: {why}; it is to be replaced{backlog}"
            ));
        } else if let Some(why) = why {
            found.push(format!("REPLICA_DAMAGED {id} of {shard}: {why}"));
        }
    }
    found
}

/// The answer to a read that met a damaged row: the caller is sent to another copy, where there is one.
pub(crate) fn unreadable(
    shard: ShardId,
    here: Option<&Replica>,
    alive: &BTreeSet<NodeId>,
    error: &StateError,
) -> WireError {
    if here.is_some_and(|replica| replica.successor(alive).is_some()) {
        return replica::not_leader();
    }
    let has_others = here.is_some_and(|replica| {
        let is_other = |other: &ReplicaDescriptor| {
            other.id != replica.id && other.role.votes() && !replica.shard.is_quarantined(other.id)
        };
        replica.shard.replicas.iter().any(is_other)
    });
    if !has_others {
        let text = format!("{error}, and {shard} has no other copy to ask; nothing was returned");
        return WireError::new(Code::Corrupt, text);
    }
    // They may be whole: nothing is lost yet.
    let text = format!("{error}, and no other copy of {shard} is heard from; nothing was returned");
    let mut error = WireError::new(Code::NoLeader, text);
    error.retry_after_ms = 100;
    error
}

const WRITTEN_OFF: &str = "a row failed its checksum before the node was started again";
