//! What a node says when it is asked how it is.
use crate::cluster::disk::Disks;
use crate::cluster::peers::Peers;
use crate::config::NodeConfig;
use crate::group::messages::Messages;
use crate::group::shards::Shards;
use crate::replica::{Replica, role_name};
use crate::turn::Counters;
use isx_protocol::codec;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::inspection::DATA_DELETED;
use isx_protocol::request::{NodeStatus, PeerStatus, ReplicaStatus, STATUS_BYTES_MAX};
use isx_protocol::shard_map::{ReplicaRole, ShardMap};
use isx_state::time::{Clock, Span, Time};

/// What a status is made from.
pub(crate) struct Overview<'a> {
    pub(crate) clock: Clock,
    /// When this node started.
    pub(crate) started: Time,
    pub(crate) config: &'a NodeConfig,
    pub(crate) map: &'a ShardMap,
    pub(crate) shards: &'a Shards,
    pub(crate) peers: &'a Peers,
    pub(crate) disks: &'a Disks,
    pub(crate) messages: &'a Messages,
    pub(crate) counters: &'a Counters,
}

impl Overview<'_> {
    /// How the node is. `ailments`: what is wrong with its replicas, for people.
    pub(crate) fn status(&self, ailments: Vec<String>) -> NodeStatus {
        let now = self.clock.now;
        let (replicas, missing) = replicas(self.shards, now);
        let nodes = self.map.nodes.keys().filter(|&&node| node != self.config.node);
        let is_watched = |node| self.map.nodes[&node].membership.is_member() && self.peers.links.is_neighbour(node);
        let nodes = nodes.filter(|&&node| is_watched(node) || self.peers.is_connected(node));
        let peers = nodes.map(|node| PeerStatus {
            node: *node,
            connected: self.peers.is_connected(*node),
            heard_ms_ago: self.peers.heard_at(*node).map(|heard| now.since(heard).as_millis()),
        });
        let directory = self.shards.replicas.get(&DIRECTORY_SHARD).and_then(Replica::leader);
        let counters = self.counters.all().map(|(name, count)| (name.to_owned(), count));
        let room = self.disks.room();
        let mut findings = self.findings(missing);
        findings.extend(ailments);
        NodeStatus {
            node: self.config.node,
            name: self.config.name.clone(),
            cluster: self.config.cluster,
            version: self.config.version.clone(),
            uptime_ms: now.since(self.started).as_millis(),
            replicas,
            peers: peers.collect(),
            directory_leader: directory.or_else(|| self.map.leader(DIRECTORY_SHARD).map(|(_, node)| node)),
            counters: counters.chain(self.messages.gauges(now)).collect(),
            store_bytes: room.store,
            disk_free_bytes: room.free,
            disk_total_bytes: room.total,
            // The shell knows.
            certificate_ends_ms: 0,
            findings,
            log_sync_us: self.disks.health(now).sync_us,
            wall_ms: self.clock.wall_ms,
            waits: Vec::new(),
            load: Default::default(),
            levels: Default::default(),
            gateway: None,
            observations: Vec::new(),
            lanes: Vec::new(),
            backups: Default::default(),
            timeline: None,
        }
    }

    /// What is wrong with the node itself, for people.
    fn findings(&self, missing: usize) -> Vec<String> {
        let mut findings = Vec::new();
        if missing > 0 {
            findings.push(format!("this status has no room for {missing} of the node's copies"));
        }
        if self.disks.has_lost_files {
            findings.push(format!(
                "{DATA_DELETED} its data files were deleted or moved; its replicas are lost when it stops"
            ));
        } else if self.disks.is_refusing() {
            let free = self.disks.room().free >> 20;
            findings.push(format!(
                "disk nearly full, {free} MiB free: writes other than deletes are refused"
            ));
        }
        let replicas = self.shards.replicas.values();
        let is_stuck = |replica: &&Replica| replica.leaderless_for(self.clock.now) >= Some(ELECTION_MAX);
        let leaderless = replicas.filter(is_stuck).count();
        if leaderless > 0 {
            findings.push(format!("{leaderless} of this node's shards have no leader"));
        }
        findings.extend(self.disks.findings(self.shards.led(), self.peers, self.clock.now));
        findings
    }
}

/// An election that takes no longer is no finding: there is one in each restart and drain.
const ELECTION_MAX: Span = Span::secs(5);

/// The node's replicas, and how many more there are than an answer has room for.
fn replicas(shards: &Shards, now: Time) -> (Vec<ReplicaStatus>, usize) {
    let all = shards.replicas.values().filter(|replica| replica.is_initialized());
    let (mut replicas, mut size, mut missing) = (Vec::new(), 0, 0);
    for status in all.map(|replica| replica_status(replica, now)) {
        size += codec::encode(&status).len();
        if size > STATUS_BYTES_MAX {
            missing += 1;
        } else {
            replicas.push(status);
        }
    }
    (replicas, missing)
}

fn replica_status(replica: &Replica, now: Time) -> ReplicaStatus {
    let state = match replica.descriptor().role {
        _ if replica.is_quarantined() => "quarantined",
        ReplicaRole::Learner => "learner",
        _ if replica.is_installing() => "installing",
        _ => role_name(replica.role()),
    };
    let residue = replica.residue();
    ReplicaStatus {
        shard: replica.shard.clone(),
        replica: replica.descriptor(),
        state: state.to_owned(),
        term: replica.term(),
        leader: replica.leader(),
        last_index: replica.last_index(),
        committed: replica.committed(),
        applied: replica.applied(),
        entities: replica.entities,
        bytes: replica.bytes,
        requests_per_s: replica.traffic_per_s(),
        schema_revision: replica.schema.revision,
        matched: replica.matched(),
        leaderless_ms: replica.leaderless_for(now).map(Span::as_millis),
        is_asleep: replica.is_asleep(),
        is_estimate: replica.needs_recount()
            || !replica.has_served_level() && isx_protocol::level::may_have_been_split(&replica.shard),
        deleted: (residue.deleted.max(0) as u64, residue.deleted_bytes.max(0) as u64),
        lane: replica.descriptor().node.lane(),
    }
}
