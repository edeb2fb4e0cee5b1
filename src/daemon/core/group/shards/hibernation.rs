//! Which replicas of a node sleep and wake, and when: see `replica::hibernate` for one group.
//!
//! Thousands that wake at once would stop the node for seconds, and the elections of all of them would fail. So what wakes
//! for a reason that is not a request's wakes in turn, so many in a tick: after the start, when a node is lost, when one
//! comes back. Who has to call an election is the same on all nodes that see the same others, and goes first; the others
//! wake later, in case it does not.
use std::collections::{BTreeSet, VecDeque};

use super::Shards;
use crate::cluster::peers::Peers;
use crate::cluster::registry::Registry;
use crate::config::NodeConfig;
use crate::replica::Replica;
use crate::turn::Turn;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId, ShardId};
use isx_protocol::message::{Message, SleepOffer};
use isx_state::limits::{ELECTION_TICKS, TICK};
use isx_state::marks::{Mark, reached};
use isx_state::time::{Span, Time};

/// What is to be done about sleep.
#[derive(Debug, Default)]
pub(crate) struct SleepQueue {
    /// Leaders that should offer sleep when the step has settled.
    idle: Vec<ShardId>,
    /// Offers and answers that have arrived: looked at behind all else that arrived with them.
    heard: Vec<(NodeId, SleepOffer, bool)>,
    /// To be woken in turn: first those that have to call an election, then the others.
    waking: [VecDeque<ShardId>; 2],
    /// Woken in turn and not asleep again, and when.
    roused: VecDeque<(Time, ShardId)>,
    /// No replica in the queues can be elected while just these nodes are heard.
    stuck_among: Option<BTreeSet<NodeId>>,
}

impl Shards {
    /// After the start all sleep, and wake in turn. A shard's usual first leader goes first.
    pub(crate) fn sleep_at_first(&mut self, has_messages: &dyn Fn(ShardId) -> bool, config: &NodeConfig) {
        for (&shard, replica) in self.replicas.iter_mut() {
            if may_sleep(shard, has_messages, config) {
                replica.sleep();
                let first = replica.goes_first(|_| true);
                self.sleep_queue.waking[usize::from(!first)].push_back(shard);
            }
        }
    }

    /// What a tick means for those that rest: who should offer sleep, who is awake for nothing, who is next to wake.
    ///
    /// `may_vote`: this node's votes count again after its start.
    pub(crate) fn tend_sleep_queue(&mut self, peers: &Peers, may_vote: bool, turn: &Turn) {
        let Some(after) = turn.config.hibernation.after_ticks else {
            return;
        };
        let alive = peers.alive(turn.now());
        let mut hopeless = Vec::new();
        for &shard in self.watch.awake.iter().filter(|&&shard| shard != DIRECTORY_SHARD) {
            let Some(replica) = self.replicas.get(&shard) else {
                continue;
            };
            // Those that came together need not leave together.
            let after = after + (shard.0 % u64::from(1 + after / 4)) as u32;
            if replica.is_idle_for(after) {
                self.sleep_queue.idle.push(shard);
            } else if !replica.has_leader() && !replica.may_be_elected(|n| alive.contains(&n)) {
                hopeless.push(shard);
            }
        }
        for shard in hopeless {
            if self.replicas.get_mut(&shard).is_some_and(Replica::sleep) {
                self.sleep_queue.waking[1].push_back(shard);
                self.touched.insert(shard);
            }
        }
        self.wake_next(&alive, peers, may_vote, turn);
    }

    fn wake_next(&mut self, alive: &BTreeSet<NodeId>, peers: &Peers, may_vote: bool, turn: &Turn) {
        if self.sleep_queue.stuck_among.as_ref() == Some(alive)
            || self.sleep_queue.waking.iter().all(VecDeque::is_empty)
        {
            return;
        }
        self.sleep_queue.stuck_among = None;
        let (now, me) = (turn.now(), turn.config.node);
        // Where those before them have not gone back to sleep, the machine has enough to do. Some are kept awake by requests.
        let replicas = &self.replicas;
        self.sleep_queue.roused.retain(|(at, shard)| {
            now.since(*at) < ROUSED_FOR && replicas.get(shard).is_some_and(|replica| !replica.is_asleep())
        });
        let wakes_max = ROUSED_MAX.saturating_sub(self.sleep_queue.roused.len());
        let wakes_max = wakes_max.min(turn.config.hibernation.wakes_per_tick);
        let mut woken = 0;
        for queue in 0..self.sleep_queue.waking.len() {
            for _ in 0..self.sleep_queue.waking[queue].len() {
                if woken == wakes_max {
                    return;
                }
                let Some(shard) = self.sleep_queue.waking[queue].pop_front() else {
                    break;
                };
                let Some(replica) = self.replicas.get(&shard).filter(|replica| replica.is_asleep()) else {
                    continue;
                };
                let leader = replica
                    .leader()
                    .filter(|leader| *leader == me || !peers.silent().contains(leader));
                if leader.is_some_and(|leader| leader != me) {
                    continue;
                }
                let is_leader = replica.is_leader();
                if !is_leader && (!may_vote || !replica.may_be_elected(|node| alive.contains(&node))) {
                    self.sleep_queue.waking[queue].push_back(shard);
                    continue;
                }
                // One that led before a restart knows best that it does no more: the others wait for its heartbeats.
                let led = replica.vote() == replica.id.0 && replica.leader().is_none();
                let goes_first = !is_leader && (led || replica.goes_first(|node| alive.contains(&node)));
                woken += 1;
                self.sleep_queue.roused.push_back((now, shard));
                self.rouse(shard, goes_first, peers, now);
                if let Some(replica) = self.replicas.get_mut(&shard) {
                    replica.hurry();
                }
            }
        }
        if woken == 0 && may_vote {
            self.sleep_queue.stuck_among = Some(alive.clone());
        }
    }

    /// Wakes a replica; where it has no leader in sight it asks for votes, or leaves that to the one whose turn it is.
    fn rouse(&mut self, shard: ShardId, calls_election: bool, peers: &Peers, now: Time) {
        let Some(replica) = self.replicas.get_mut(&shard) else {
            return;
        };
        let leader_is_gone = replica.leader().is_some_and(|leader| peers.silent().contains(&leader));
        replica.wake(leader_is_gone);
        replica.inherit_promise(&self.liveness);
        if !replica.is_leader() {
            if !calls_election {
                replica.be_patient();
            } else if !replica.is_promised(now) {
                replica.campaign();
            }
        }
        self.touched.insert(shard);
    }

    /// A request finds no leader for this shard: a replica that sleeps here does something about it.
    ///
    /// It asks for votes at once only if no lease can rest on it. A leader stays awake, with its lease, when another follower has not agreed
    /// to sleep; a broken connection says nothing about that lease.
    pub(crate) fn rouse_for(&mut self, shard: ShardId, peers: &Peers, now: Time) {
        let replica = self.replicas.get_mut(&shard);
        let Some(replica) = replica.filter(|replica| replica.is_asleep() && !replica.is_leader()) else {
            return;
        };
        let heard = replica.leader().and_then(|leader| peers.heard_at(leader));
        let is_bound = heard.is_some_and(|heard| now.since(heard).0 < TICK.0 * ELECTION_TICKS as u64);
        if is_bound {
            reached(Mark::SleeperKeepsPromise);
            replica.wake(false);
            self.touched.insert(shard);
        } else {
            self.rouse(shard, true, peers, now);
        }
    }

    /// A peer went silent: what it leads needs another leader.
    pub(crate) fn wake_followers_of(&mut self, peer: NodeId, peers: &Peers, turn: &Turn) {
        let alive = peers.alive(turn.now());
        for (&shard, replica) in self.replicas.iter() {
            if replica.is_asleep() && replica.leader() == Some(peer) {
                let first = replica.goes_first(|node| alive.contains(&node));
                self.sleep_queue.waking[usize::from(!first)].push_back(shard);
            }
        }
        self.sleep_queue.stuck_among = None;
    }

    /// A shard's voters have changed, so a replica that sleeps for lack of them may now be elected.
    pub(crate) fn review_sleepers(&mut self) {
        self.sleep_queue.stuck_among = None;
    }

    pub(crate) fn wake_in_turn(&mut self, shards: impl Iterator<Item = ShardId>) {
        self.sleep_queue.waking[1].extend(shards);
    }

    /// A peer is there again: leaders that sleep without it wake and see to it. With `all`, it was perhaps started anew, and
    /// knows of no leader: all that lead it do.
    pub(crate) fn wake_leaders_of(&mut self, peer: NodeId, all: bool) {
        self.sleep_queue.stuck_among = None;
        for &shard in &self.watch.led {
            let Some(replica) = self.replicas.get_mut(&shard) else {
                continue;
            };
            if !replica.is_asleep() {
                replica.withdraw_offer_without(peer);
            } else if replica.sleeps_without(peer) || (all && replica.shard.replica_on(peer).is_some()) {
                self.sleep_queue.waking[1].push_back(shard);
            }
        }
    }

    /// An offer of sleep, or the answer to one. It is looked at when all that came before it is done.
    pub(crate) fn sleep_heard(&mut self, from: NodeId, offer: SleepOffer, is_answer: bool) {
        let replica = self
            .replicas
            .get_mut(&offer.shard)
            .filter(|replica| is_addressee(replica, from, &offer));
        if !is_answer && replica.is_some_and(|replica| replica.commit_offered(&offer)) {
            self.touched.insert(offer.shard);
        }
        self.sleep_queue.heard.push((from, offer, is_answer));
    }

    /// A follower has accepted an offer, and pledges its support.
    pub(crate) fn pledge_heard(&mut self, from: NodeId, answer: SleepOffer, next_withdrawal: u64) {
        if let Some(replica) = self
            .replicas
            .get_mut(&answer.shard)
            .filter(|replica| is_addressee(replica, from, &answer))
            && let Some(generation) = self.liveness.admit_pledge(from, next_withdrawal)
        {
            replica.take_pledge(from, &answer, generation);
        }
        self.sleep_queue.heard.push((from, answer, true));
    }

    /// Behind everything else of this step: offers, answers, and who falls asleep.
    pub(crate) fn put_to_sleep(
        &mut self,
        has_messages: &dyn Fn(ShardId) -> bool,
        peers: &Peers,
        registry: &Registry,
        turn: &mut Turn,
    ) {
        for (from, offer, is_answer) in std::mem::take(&mut self.sleep_queue.heard) {
            let shard = offer.shard;
            let is_condemned = self.condemned.contains_key(&shard) || self.burying.contains(&shard);
            if is_condemned || !may_sleep(shard, has_messages, turn.config) || self.touched.contains(&shard) {
                continue;
            }
            let Some(mut replica) = self.replicas.remove(&shard) else {
                continue;
            };
            let is_its = is_addressee(&replica, from, &offer);
            if is_its && is_answer {
                replica.sleep_accepted(&offer);
            } else if is_its && replica.accept_sleep(&offer) {
                let answer = SleepOffer {
                    from: offer.to,
                    to: offer.from,
                    ..offer
                };
                if replica.uses_pledges() {
                    replica.give_pledge(from, &offer);
                    turn.send(from, Message::Pledge(answer, self.liveness.next_withdrawal(from)));
                } else {
                    turn.send(from, Message::SleepAccepted(answer));
                }
            }
            self.put_back(replica, registry);
        }
        for shard in std::mem::take(&mut self.sleep_queue.idle) {
            if !may_sleep(shard, has_messages, turn.config) {
                continue;
            }
            let Some(mut replica) = self.replicas.remove(&shard) else {
                continue;
            };
            for (to, offer) in replica.offer_sleep(peers.silent()) {
                turn.send(to, Message::Sleep(offer));
            }
            self.put_back(replica, registry);
        }
    }
}

fn is_addressee(replica: &Replica, from: NodeId, offer: &SleepOffer) -> bool {
    replica.id == offer.to && replica.shard.replica(offer.from).is_some_and(|r| r.node == from)
}

/// Whether a shard's replicas may sleep now.
fn may_sleep(shard: ShardId, has_messages: &dyn Fn(ShardId) -> bool, config: &NodeConfig) -> bool {
    // The directory is asked all the time, and its messages keep the nodes in sight of each other.
    let is_on = config.hibernation.after_ticks.is_some();
    is_on && shard != DIRECTORY_SHARD && !has_messages(shard)
}

/// Replicas that are awake at the same time because their turn came.
const ROUSED_MAX: usize = 200;
/// One that has not gone back to sleep by then counts no more.
const ROUSED_FOR: Span = Span::secs(1);
