//! A node of a large cluster talks to its neighbours, and to other peers only on demand.
use super::*;
use isx_protocol::waits::WaitCode;

/// Ticks in which a peer falls out of use.
const UNTIL_UNUSED: u64 = 32 * 40;

impl Cluster {
    /// One shard for each node, at the keys `01`, `02` and so on. Only the connections that a node wants are left.
    fn sparse(nodes: u64) -> Self {
        let mut cluster = Self::configured(nodes, |config| {
            config.hibernation = Hibernation::USUAL;
            config.services[0].cuts = (1..nodes)
                .map(|n| Position::new("campaign", &format!("{n:02}")))
                .collect();
        });
        cluster.run(200 + UNTIL_UNUSED);
        for (a, b) in (1..=nodes).flat_map(|a| (1..=nodes).map(move |b| (a, b))) {
            if a != b && !cluster.wants(a, b) && !cluster.wants(b, a) {
                cluster.connect(a, b, false);
            }
        }
        cluster.run(1);
        cluster.sent.clear();
        cluster
    }

    pub(super) fn wants(&self, node: u64, peer: u64) -> bool {
        let wanted = self.nodes[&NodeId(node)].0.wanted_peers();
        wanted.is_none_or(|mut peers| peers.any(|wanted| wanted.0 == peer))
    }

    fn connect(&mut self, node: u64, peer: u64, up: bool) {
        let peer = NodeId(peer);
        self.inbox.push_back((NodeId(node), Input::Connected { peer, up }));
    }

    /// A key whose shard has no replica on a node that this one wants, and the leader of that shard.
    fn far_key(&self, node: u64) -> (String, u64) {
        let mut shards = self.map_of(node).shards();
        let far = shards.find(|shard| {
            shard
                .replicas
                .iter()
                .all(|replica| replica.node.0 != node && !self.wants(node, replica.node.0))
        });
        let far = far.expect("a shard without neighbours");
        (
            far.range.start.parts().1.unwrap().to_owned(),
            self.leader_node(far.id).0,
        )
    }

    fn start_get(&mut self, node: u64, key: &str) {
        let input = Input::Asked {
            session: SessionId(1),
            tag: 1,
            timeout_ms: 10_000,
            principal: Principal {
                from: None,
                name: "test".into(),
                role: Role::Viewer,
            },
            request: Request::Get {
                service: "campaign".into(),
                key: key.into(),
            },
            bytes: 0,
        };
        self.inbox.push_back((NodeId(node), input));
        self.run(2);
    }
}

#[test]
fn idle_traffic_does_not_grow_with_the_cluster() {
    let sent = [10, 20].map(|nodes| {
        let mut cluster = Cluster::sparse(nodes);
        cluster.run(80);
        let of_n7 = cluster.sent.iter().filter(|((from, _), _)| *from == 7);
        Vec::from_iter(of_n7.map(|((_, to), count)| (*to, *count)))
    });
    assert_eq!(sent[0], sent[1]);
    assert_eq!(
        Vec::from_iter(sent[0].iter().map(|(to, _)| *to)),
        [1, 2, 3, 4, 5, 6, 8, 9]
    );
}

#[test]
fn a_small_cluster_stays_a_mesh() {
    let cluster = Cluster::sparse(8);
    assert!(cluster.nodes.values().all(|(node, _)| node.wanted_peers().is_none()));
}

#[test]
fn a_request_waits_for_its_connection_which_ends_when_unused() {
    let mut cluster = Cluster::sparse(14);
    let (key, leader) = cluster.far_key(6);
    cluster.start_get(6, &key);
    assert!(cluster.wants(6, leader) && cluster.answers.is_empty());
    cluster.connect(6, leader, true);
    cluster.run(4);
    assert_eq!(cluster.answers.pop(), Some((1, Response::Entity(None))));
    cluster.run(UNTIL_UNUSED);
    assert!(!cluster.wants(6, leader));
    cluster.run(120);
    let node = &cluster.nodes[&NodeId(6)].0;
    assert!(
        node.reasons()
            .all()
            .iter()
            .all(|reason| reason.code != WaitCode::NodeSilent)
    );
    assert_eq!(node.shards_without_quorum(), 0);
}

#[test]
fn a_dial_that_fails_ends_its_request_and_the_next_one_goes_elsewhere() {
    let mut cluster = Cluster::sparse(14);
    let (key, leader) = cluster.far_key(6);
    cluster.nodes.remove(&NodeId(leader));
    cluster.start_get(6, &key);
    cluster.run(70);
    let answer = cluster.answers.pop();
    assert!(
        matches!(&answer, Some((_, Response::Error(error))) if error.code == Code::NoLeader),
        "{answer:?}"
    );
    cluster.run(80);
    cluster.start_get(6, &key);
    for peer in (1..=14)
        .filter(|&peer| peer != leader && cluster.wants(6, peer))
        .collect::<Vec<_>>()
    {
        cluster.connect(6, peer, true);
    }
    cluster.run(8);
    assert_eq!(cluster.answers.pop(), Some((1, Response::Entity(None))));
}

#[test]
fn a_node_without_the_directory_tries_other_members() {
    let mut cluster = Cluster::sparse(14);
    let usual = Vec::from_iter((7..=14).filter(|&peer| cluster.wants(6, peer)));
    cluster.nodes.retain(|node, _| node.0 > 5);
    cluster.run(500);
    let tried = (7..=14).filter(|&peer| cluster.wants(6, peer) && !usual.contains(&peer));
    assert!(tried.count() > 0);
}

#[test]
fn a_node_learns_the_new_leaders_of_far_shards() {
    let mut cluster = Cluster::sparse(14);
    let (key, leader) = cluster.far_key(6);
    let shard = cluster
        .map_of(6)
        .find(&Position::new("campaign", &key))
        .unwrap()
        .clone();
    let to = shard
        .replicas
        .iter()
        .map(|replica| replica.node)
        .find(|node| node.0 != leader)
        .unwrap();
    cluster.ask(
        leader,
        Request::TransferLeader {
            shard: shard.id,
            to,
            dry_run: false,
        },
    );
    cluster.run(80);
    assert_eq!(cluster.map_of(6).leader(shard.id).map(|(_, node)| node), Some(to));
    assert!(!cluster.wants(6, to.0));
}
