//! Clusters for tests: every number that their nodes tell is there, and not zero.
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use super::{Cluster, Services};
use isx_health::Survey;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::inspection::NodeLoad;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{NodeStatus, PeerStatus, ReplicaStatus};
use isx_protocol::sample::Sampler;
use isx_protocol::shard_map::{Membership, NodeInfo, ReplicaDescriptor, ReplicaRole, ServiceInfo, ShardDescriptor};
use isx_protocol::waits::{Object, Wait, WaitCode};

/// Three nodes, the directory, two shards of `campaign` and one of `profile`, each led by another node than the one before it. All
/// answer.
pub(crate) fn cluster() -> Cluster {
    let nodes: Vec<NodeInfo> = (1..=3).map(node).collect();
    let service = |name: &str| ServiceInfo {
        name: name.to_owned(),
        replicas: 3,
        presplit: 1,
        sizes: Default::default(),
        dropping: None,
        ..counted()
    };
    let end = Position::end_of;
    let shards = [
        shard(DIRECTORY_SHARD, Position::default(), Position(vec![1].into())),
        shard(
            ShardId(1),
            Position::new("campaign", ""),
            Position::new("campaign", "m"),
        ),
        shard(ShardId(2), Position::new("campaign", "m"), end("campaign")),
        shard(ShardId(3), Position::new("profile", ""), end("profile")),
    ];
    let answered = nodes.iter().map(|node| (node.id, status(node.id, &shards)));
    let survey = Survey {
        answered: answered.collect(),
        shards: shards.iter().map(|shard| (shard.id, shard.clone())).collect(),
        services: Services::sample(vec![service("campaign"), service("profile")]),
        as_of_ms: WALL_MS,
        took_ms: 1,
        nodes,
        timestamp: crate::render::text::timestamp,
        ..Survey::default()
    };
    Cluster {
        survey,
        name: "test".to_owned(),
        has_current_settings: true,
    }
}

impl Cluster {
    /// These nodes do not answer.
    pub(crate) fn without(mut self, silent: &[NodeId]) -> Self {
        for node in silent {
            self.answered.remove(node);
            self.silent.insert(*node, "no answer".to_owned());
        }
        self
    }

    /// These two nodes have had no connection for so long. Unit: ms.
    pub(crate) fn cut(mut self, one: u64, other: u64, for_ms: u64) -> Self {
        for (from, to) in [(one, other), (other, one)] {
            let status = self.answered.get_mut(&NodeId(from)).expect("it answers");
            for peer in status.peers.iter_mut().filter(|peer| peer.node == NodeId(to)) {
                (peer.connected, peer.heard_ms_ago) = (false, Some(for_ms));
            }
            status.waits.push(Wait {
                code: WaitCode::NodeSilent,
                of: Object::Node(NodeId(to)),
                on: Vec::new(),
                for_ms,
                requests: 0,
                detail: String::new(),
            });
        }
        self
    }

    /// What nodes led that do not answer has had no leader for so long. Unit: ms.
    pub(crate) fn leaderless(mut self, for_ms: u64) -> Self {
        let gone: Vec<NodeId> = self.silent.keys().copied().collect();
        let copies = self.answered.values_mut().flat_map(|status| &mut status.replicas);
        for copy in copies.filter(|copy| copy.leader.is_some_and(|leader| gone.contains(&leader))) {
            (copy.leader, copy.leaderless_ms) = (None, Some(for_ms));
        }
        self
    }
}

const WALL_MS: u64 = 1_795_420_800_000;

/// A value whose numbers are all from 7 to 1,006.
pub(crate) fn counted<T: Serialize + DeserializeOwned>() -> T {
    fn count(value: &mut Value) {
        match value {
            Value::Number(number) => *value = (number.as_u64().unwrap_or(0) % 1_000 + 7).into(),
            Value::Array(items) => items.iter_mut().for_each(count),
            Value::Object(fields) => fields.values_mut().for_each(count),
            _ => {}
        }
    }
    let made = (0..100).find_map(|seed| {
        let mut value = serde_json::to_value(Sampler::new(seed).value::<T>().ok()?).ok()?;
        count(&mut value);
        serde_json::from_value(value).ok()
    });
    made.expect("one of a hundred")
}

fn node(id: u64) -> NodeInfo {
    NodeInfo {
        id: NodeId(id),
        name: format!("n{id}"),
        address: format!("10.0.0.{id}:7401"),
        zone: format!("z{id}"),
        membership: Membership::Active,
        overlay: Default::default(),
        signs: true,
        ..counted()
    }
}

fn shard(id: ShardId, start: Position, end: Position) -> ShardDescriptor {
    let replica = |node: u64| ReplicaDescriptor {
        node: NodeId(node),
        id: ReplicaId(id.0 * 10 + node),
        role: ReplicaRole::Voter,
    };
    ShardDescriptor {
        id,
        epoch: Epoch(4),
        range: KeyRange { start, end },
        replicas: (1..=3).map(replica).collect(),
        sealed: None,
        frozen: None,
        absorbed: Vec::new(),
        quarantined: Vec::new(),
        ..counted()
    }
}

fn copy(node: NodeId, shard: &ShardDescriptor) -> ReplicaStatus {
    let leader = NodeId(shard.id.0 % 3 + 1);
    ReplicaStatus {
        shard: shard.clone(),
        replica: *shard.replica_on(node).expect("everywhere"),
        state: if node == leader { "leader" } else { "follower" }.to_owned(),
        leader: Some(leader),
        term: 7,
        entities: 40 + shard.id.0,
        bytes: 4_096,
        requests_per_s: 12,
        committed: 100,
        applied: 90,
        matched: (1..=3).map(|node| (NodeId(node), 90)).collect(),
        leaderless_ms: None,
        is_asleep: false,
        is_estimate: shard.range.service() == "campaign",
        deleted: (0, 0),
        lane: 0,
        ..counted()
    }
}

fn status(node: NodeId, shards: &[ShardDescriptor]) -> NodeStatus {
    const COUNTERS: [&str; 7] = [
        "messages_outstanding",
        "messages_oldest_ms",
        "messages_parked_pairs",
        "messages_tentative",
        "messages_applied",
        "messages_refused",
        "messages_per_s",
    ];
    let peers = (1..=3).map(NodeId).filter(|&peer| peer != node).map(|node| PeerStatus {
        node,
        connected: true,
        heard_ms_ago: Some(40),
    });
    NodeStatus {
        node,
        version: "1".to_owned(),
        uptime_ms: 3_600_000,
        store_bytes: 1 << 20,
        disk_free_bytes: 60 << 30,
        disk_total_bytes: 100 << 30,
        certificate_ends_ms: WALL_MS + 30 * 86_400_000,
        replicas: shards.iter().map(|shard| copy(node, shard)).collect(),
        peers: peers.collect(),
        directory_leader: Some(NodeId(1)),
        counters: COUNTERS.map(|name| (name.to_owned(), 5)).into(),
        findings: Vec::new(),
        wall_ms: WALL_MS,
        waits: Vec::new(),
        load: NodeLoad {
            core_percent: 20,
            disk_percent: 10 * node.0 as u32 + 5,
            memory_bytes: 90 << 20,
            read_p99_us: Some(900),
            write_p99_us: Some(4_200),
        },
        levels: Default::default(),
        gateway: None,
        observations: Vec::new(),
        lanes: Vec::new(),
        backups: Default::default(),
        timeline: None,
        ..counted()
    }
}
