//! What a node says of itself.
use super::*;
use isx_protocol::activity::ActivityFilter;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::op::NodeChange;
use isx_protocol::request::{NodeStatus, ReplicaStatus};

impl Cluster {
    fn status(&mut self, node: u64) -> NodeStatus {
        match self.ask(node, Request::Status) {
            Response::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// The most requests per second that a leader of `campaign` reports while this is asked again and again.
    fn traffic(&mut self, times: usize, request: &Request) -> u64 {
        // What was counted before is told first.
        self.run(400);
        let mut most = 0;
        for _ in 0..times {
            self.ask(1, request.clone());
            for node in 1..=3 {
                let led = |copy: &&ReplicaStatus| copy.state == "leader" && copy.shard.id != DIRECTORY_SHARD;
                let status = self.status(node);
                let rates = status.replicas.iter().filter(led).map(|copy| copy.requests_per_s);
                most = rates.max().unwrap_or(0).max(most);
            }
        }
        most
    }
}

#[test]
fn requests_are_counted_and_scans_are_not() {
    let mut cluster = Cluster::new(3);
    cluster.run(200);
    cluster.put(1, 1, "c-1");
    let get = Request::Get {
        service: "campaign".into(),
        key: "c-1".into(),
    };
    assert!(cluster.traffic(100, &get) > 0);
    let scan = Request::ListActivities {
        from: Position::new("campaign", ""),
        to: Position::end_of("campaign"),
        after: None,
        filter: ActivityFilter::Pending,
        limit: 10,
    };
    assert_eq!(cluster.traffic(100, &scan), 0, "a scan of activities");
    let shard = cluster.holder("c-1").id;
    assert_eq!(cluster.traffic(3, &Request::VerifyShard { shard }), 0, "a comparison");
}

#[test]
fn a_node_that_is_left_alone_says_for_how_long() {
    let mut cluster = Cluster::new(3);
    cluster.run(200);
    let leaderless = |status: &NodeStatus| {
        let directory = status.replicas.iter().find(|copy| copy.shard.id == DIRECTORY_SHARD);
        directory.expect("everywhere").leaderless_ms
    };
    assert_eq!(leaderless(&cluster.status(1)), None);
    for gone in [2, 3] {
        cluster.nodes.remove(&NodeId(gone));
    }
    let began = cluster.now;
    cluster.run(400);
    let status = cluster.status(1);
    let lasts = leaderless(&status).expect("nobody leads");
    let at_most = cluster.now.since(began).as_millis();
    assert!(lasts > at_most / 2 && lasts <= at_most, "{lasts} of {at_most} ms");
    assert!(
        status.findings.iter().any(|text| text.ends_with("have no leader")),
        "{status:?}"
    );
}

#[test]
fn a_node_that_has_left_is_no_peer() {
    let (mut cluster, node) = (Cluster::with(7, true), NodeId(7));
    cluster.nodes.remove(&node);
    cluster
        .inbox
        .push_back((NodeId(1), Input::Connected { peer: node, up: false }));
    cluster.run(200);
    let is_peer = |cluster: &mut Cluster| cluster.status(1).peers.iter().any(|peer| peer.node == node);
    assert!(is_peer(&mut cluster));
    let (change, id) = (NodeChange::Forget, RequestId(2));
    let answer = cluster.ask(
        1,
        Request::ChangeNode {
            node,
            change,
            id,
            dry_run: false,
        },
    );
    assert!(matches!(answer, Response::Registered(_)), "{answer:?}");
    cluster.wait_for(|cluster| !cluster.map_of(1).nodes[&node].membership.is_member());
    assert!(!is_peer(&mut cluster));
}
