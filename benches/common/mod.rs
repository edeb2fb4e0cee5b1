//! What the benchmarks of the store share.
use std::time::Duration;

use isx_durable::first_start::write_mark;
use isx_protocol::id::{ClusterId, Epoch, NodeId, ReplicaId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};
use isx_state::stored::ReplicaMeta;
use isx_store::{Opened, StoreIdentityCheck};
use raft::eraftpb::HardState;
use tempfile::TempDir;

/// A new store, and the directory that it goes with.
pub fn new_store() -> (TempDir, Opened) {
    let dir = tempfile::tempdir().expect("a directory for the store");
    let check = StoreIdentityCheck {
        cluster: ClusterId(1),
        node: NodeId(1),
        create: Some(1),
    };
    write_mark(dir.path(), check.cluster, check.node).expect("a mark");
    let opened = isx_store::open(dir.path(), check).expect("a new store");
    (dir, opened)
}

/// A replica that has applied so much of its log.
pub fn meta(shard: u64, applied: u64) -> ReplicaMeta {
    let descriptor = ShardDescriptor {
        id: ShardId(shard),
        range: KeyRange {
            start: Position::new("s", &format!("{shard}")),
            end: Position::new("s", &format!("{}", shard + 1)),
        },
        epoch: Epoch(1),
        replicas: vec![ReplicaDescriptor {
            node: NodeId(1),
            id: ReplicaId(1),
            role: ReplicaRole::Voter,
        }],
        sealed: None,
        frozen: None,
        newest_replica: ReplicaId(1),
        absorbed: Vec::new(),
        quarantined: Vec::new(),
    };
    ReplicaMeta {
        applied,
        applied_term: 1,
        hard_state: HardState {
            term: 1,
            vote: 0,
            commit: applied,
            ..Default::default()
        },
        ..isx_state::stored::first_meta(descriptor, Default::default())
    }
}

/// Processor time of this thread.
pub fn cpu() -> Duration {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}
