//! Replaces lanes with their hosts in everything that leaves for a client.
use std::collections::BTreeMap;

use isx_protocol::backup::BackupResponse;
use isx_protocol::id::NodeId;
use isx_protocol::inspection::Inspected;
use isx_protocol::operator::Told;
use isx_protocol::request::{NodeStatus, PeerStatus, ReplicaStatus, Response};
use isx_protocol::shard_map::{NodeInfo, ReplicaDescriptor, ReplicaRole, RouteHint, ShardDescriptor};
use isx_protocol::waits::{Object, Wait, WaitCode};

pub(in crate::shell) fn response(response: &mut Response) {
    match response {
        Response::Map(view) => {
            view.shards.iter_mut().for_each(shard);
            view.leaders.iter_mut().for_each(|(.., leader)| node(leader));
            view.nodes.retain(is_host);
        }
        Response::Routes(routes) => {
            routes.hints.iter_mut().for_each(hint);
            routes.nodes.retain(is_host);
        }
        Response::Status(own) => status(own),
        Response::Split { left, right } => [left, right].into_iter().for_each(|half| shard(half)),
        Response::Shard(changed) => shard(changed),
        Response::Joined(joined) => joined.seeds.retain(is_host),
        Response::Verified(verified) => verified.copies.iter_mut().for_each(|copy| node(&mut copy.node)),
        Response::Backup(backup) => match &mut **backup {
            BackupResponse::Shard(state) => node(&mut state.node),
            BackupResponse::AllCut(states) => states.iter_mut().flatten().for_each(|state| node(&mut state.node)),
            _ => {}
        },
        Response::Told(told) => {
            if let Told::Audit(entries) = &mut **told {
                entries.iter_mut().for_each(|entry| node(&mut entry.node));
            }
        }
        Response::Inspected(inspected) => {
            if let Inspected::Slow(Some(requests)) = &mut **inspected {
                requests
                    .iter_mut()
                    .filter_map(|slow| slow.shard.as_mut()?.1.as_mut())
                    .for_each(node);
            }
        }
        _ => {}
    }
}

pub(in crate::shell) fn hint(hint: &mut RouteHint) {
    shard(&mut hint.shard);
    hint.leader.iter_mut().for_each(|(_, leader)| node(leader));
}

fn node(node: &mut NodeId) {
    *node = node.host();
}

fn is_host(node: &NodeInfo) -> bool {
    node.id.lane() == 0
}

/// A move within a host is not shown: the host has one voter throughout.
fn shard(shard: &mut ShardDescriptor) {
    if shard.replicas.iter().all(|replica| replica.node.lane() == 0) {
        return;
    }
    let mut hosts: Vec<ReplicaDescriptor> = Vec::new();
    for mut replica in shard.replicas.drain(..) {
        node(&mut replica.node);
        match hosts.iter_mut().find(|known| known.node == replica.node) {
            None => hosts.push(replica),
            Some(known) if !known.role.votes() => *known = replica,
            Some(known) if replica.role.votes() => known.role = ReplicaRole::Voter,
            Some(_) => {}
        }
    }
    hosts.sort_by_key(|replica| replica.id);
    shard
        .quarantined
        .retain(|&id| hosts.iter().any(|replica| replica.id == id));
    shard.replicas = hosts;
}

fn status(status: &mut NodeStatus) {
    status.replicas.iter_mut().for_each(replica);
    let mut peers: BTreeMap<NodeId, PeerStatus> = BTreeMap::new();
    for peer in status
        .peers
        .drain(..)
        .filter(|peer| peer.node.host() != status.node.host())
    {
        let node = peer.node.host();
        let host = peers.entry(node).or_insert(PeerStatus { node, ..peer });
        host.connected |= peer.connected;
        host.heard_ms_ago = host.heard_ms_ago.into_iter().chain(peer.heard_ms_ago).min();
    }
    status.peers = peers.into_values().collect();
}

fn replica(status: &mut ReplicaStatus) {
    shard(&mut status.shard);
    let (own, host) = (status.replica.node, status.replica.node.host());
    let listed = status.shard.replica_on(host).filter(|_| status.replica.role.votes());
    status.replica = listed.copied().unwrap_or(ReplicaDescriptor {
        node: host,
        ..status.replica
    });
    status.leader.iter_mut().for_each(node);
    if status.matched.iter().any(|(follower, _)| follower.lane() > 0) || own.lane() > 0 {
        let mut furthest = BTreeMap::new();
        for (follower, index) in status
            .matched
            .drain(..)
            .filter(|&(follower, _)| follower == own || follower.host() != host)
        {
            let known = furthest.entry(follower.host()).or_insert(index);
            *known = index.max(*known);
        }
        status.matched = furthest.into_iter().collect();
    }
}

/// Lane 0 stands for whether its host is up: a lane that fails stops the process, and one that is starting or leaving may be silent.
pub(in crate::shell) fn waits(mut waits: Vec<Wait>) -> Vec<Wait> {
    let is_lane = |object: &Object| matches!(object, Object::Node(node) if node.lane() > 0);
    waits.retain(|wait| !(is_lane(&wait.of) && matches!(wait.code, WaitCode::NodeSilent | WaitCode::NodeRefused)));
    for wait in waits
        .iter_mut()
        .filter(|wait| is_lane(&wait.of) || wait.on.iter().any(is_lane))
    {
        for object in wait.on.iter_mut().chain([&mut wait.of]) {
            if let Object::Node(lane) = object {
                node(lane);
            }
        }
        wait.on.sort();
        wait.on.dedup();
    }
    waits
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::{Epoch, ReplicaId, ShardId};
    use isx_protocol::key::{KeyRange, Position};

    #[test]
    fn a_host_has_one_voter_at_each_step_of_a_move_between_its_lanes() {
        use ReplicaRole::{Incoming, Learner, Outgoing, Voter};
        let replica = |node, id, role| ReplicaDescriptor {
            node,
            id: ReplicaId(id),
            role,
        };
        let (host, other) = (NodeId(1), NodeId(2));
        for (old, new, voter) in [(Voter, Learner, 1), (Outgoing, Incoming, 1), (Learner, Voter, 3)] {
            let mut moving = ShardDescriptor {
                id: ShardId(1),
                range: KeyRange {
                    start: Position::new("a", ""),
                    end: Position::end_of("a"),
                },
                epoch: Epoch(2),
                replicas: vec![
                    replica(host, 1, old),
                    replica(other.with_lane(3), 2, Voter),
                    replica(host.with_lane(1), 3, new),
                ],
                sealed: None,
                frozen: None,
                absorbed: Vec::new(),
                newest_replica: ReplicaId(3),
                quarantined: Vec::new(),
            };
            shard(&mut moving);
            moving.replicas.sort();
            assert_eq!(moving.replicas, [replica(host, voter, Voter), replica(other, 2, Voter)]);
        }
    }
}
