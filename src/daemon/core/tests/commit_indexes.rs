//! Idle replicas store their commit index.
use super::*;

#[test]
fn every_replica_stores_its_commit_index_within_a_second() {
    let mut cluster = Cluster::new(3);
    cluster.run(200);
    assert!(matches!(cluster.put(1, 1, "c"), Response::Written(_)));
    cluster.run(40);
    for (node, _) in cluster.nodes.values() {
        assert!(node.replicas().all(|replica| !replica.has_unsaved_commit()));
    }
}
