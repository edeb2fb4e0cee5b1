//! Each checker accepts a correct history and finds a broken one.
use bytes::Bytes;
use raft::eraftpb::{Entry, HardState};

use super::{Asked, Cover, Lead, Log, Once, Outcome, Property, Record, Replica, Same, Violation, judge_history};
use isx_protocol::id::{Epoch, NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{Change, Condition, Written};
use isx_protocol::shard_map::ShardDescriptor;
use isx_state::stored::{LogBatch, ShardWrite};

fn descriptor(id: u64, epoch: u64, start: &str, end: Option<&str>) -> ShardDescriptor {
    let end = end.map_or_else(|| Position::end_of("campaign"), |key| Position::new("campaign", key));
    ShardDescriptor {
        id: ShardId(id),
        range: KeyRange {
            start: Position::new("campaign", start),
            end,
        },
        epoch: Epoch(epoch),
        replicas: Vec::new(),
        sealed: None,
        frozen: None,
        newest_replica: Default::default(),
        absorbed: Vec::new(),
        quarantined: Vec::new(),
    }
}

struct Fake {
    shard: ShardDescriptor,
    term: u64,
    vote: u64,
    is_leader: bool,
    committed: u64,
    terms: Vec<u64>,
}

impl Fake {
    fn new(term: u64, terms: &[u64], committed: u64) -> Self {
        Fake {
            shard: descriptor(1, 1, "", None),
            term,
            vote: 0,
            is_leader: false,
            committed,
            terms: terms.to_vec(),
        }
    }
    fn leads(mut self) -> Self {
        self.is_leader = true;
        self
    }
    fn with<T>(&self, f: impl FnOnce(&Replica<'_>) -> T) -> T {
        let term_at = |index: u64| self.terms.get(index as usize - 1).copied();
        f(&Replica {
            shard: &self.shard,
            id: ReplicaId(1),
            term: self.term,
            vote: self.vote,
            is_leader: self.is_leader,
            committed: self.committed,
            applied: self.committed,
            first_index: 1,
            last_index: self.terms.len() as u64,
            term_at: &term_at,
        })
    }
}

fn see(log: &mut Log, node: u64, fake: &Fake) -> Result<(), Violation> {
    fake.with(|replica| log.see(NodeId(node), replica, replica.is_leader))
}

fn property<T>(result: Result<T, Violation>) -> Option<Property> {
    result.err().map(|violation| violation.property)
}

#[test]
fn two_leaders_of_a_term_are_found() {
    let mut lead = Lead::default();
    let leader = Fake::new(3, &[1], 0).leads();
    let mut see = |node, fake: &Fake| fake.with(|replica| lead.see(NodeId(node), replica));
    assert_eq!(see(1, &leader), Ok(true));
    assert_eq!(see(1, &leader), Ok(false));
    assert_eq!(see(2, &Fake::new(4, &[1], 0).leads()), Ok(true));
    assert_eq!(property(see(2, &leader)), Some(Property::Lead));
}

#[test]
fn a_replaced_commit_and_an_incomplete_leader_are_found() {
    let mut log = Log::default();
    assert_eq!(see(&mut log, 1, &Fake::new(2, &[1, 1, 2], 3)), Ok(()));
    assert_eq!(see(&mut log, 2, &Fake::new(2, &[1, 1, 2], 2)), Ok(()));
    assert_eq!(see(&mut log, 3, &Fake::new(3, &[1, 1, 2], 2).leads()), Ok(()));
    assert_eq!(
        property(see(&mut log, 3, &Fake::new(4, &[1, 1], 2).leads())),
        Some(Property::Log)
    );
    assert_eq!(
        property(see(&mut log, 2, &Fake::new(4, &[1, 1, 3], 3))),
        Some(Property::Log)
    );
}

#[test]
fn a_node_never_goes_back_behind_what_it_synced() {
    let write = |term, vote, last| LogBatch {
        shards: vec![ShardWrite {
            shard: ShardId(1),
            hard_state: Some(HardState {
                term,
                vote,
                commit: 1,
                ..Default::default()
            }),
            entries: vec![Entry {
                index: last,
                term,
                ..Entry::default()
            }],
            complete: false,
        }],
    };
    let begun = || {
        let mut log = Log::default();
        see(&mut log, 1, &Fake::new(1, &[1], 1)).expect("fine");
        log.synced(NodeId(1), &write(2, 7, 2));
        let mut voter = Fake::new(3, &[1, 2, 2], 2);
        voter.vote = 9;
        see(&mut log, 1, &voter).expect("fine");
        log
    };
    // While it runs.
    assert_eq!(
        property(see(&mut begun(), 1, &Fake::new(2, &[1, 2, 2], 2))),
        Some(Property::Log)
    );
    assert_eq!(
        property(see(&mut begun(), 1, &Fake::new(3, &[1, 2, 2], 1))),
        Some(Property::Log)
    );
    assert_eq!(
        property(see(&mut begun(), 1, &Fake::new(3, &[1, 2, 2], 2))),
        Some(Property::Log)
    );
    // After a crash it may be back at what was synced, not before it.
    let crashed = || {
        let mut log = begun();
        log.crashed(NodeId(1), &[]);
        log
    };
    let mut kept = Fake::new(2, &[1, 2], 1);
    kept.vote = 7;
    let restarted = |mut log: Log, fake: &Fake| fake.with(|replica| log.restarted(NodeId(1), replica));
    assert_eq!(restarted(crashed(), &kept), Ok(()));
    assert_eq!(see(&mut crashed(), 1, &kept), Ok(()));
    assert_eq!(
        property(restarted(crashed(), &Fake::new(2, &[1], 1))),
        Some(Property::Log)
    );
    assert_eq!(
        property(see(&mut crashed(), 1, &Fake::new(1, &[1, 2], 1))),
        Some(Property::Log)
    );
    assert_eq!(
        property(see(&mut crashed(), 1, &Fake::new(2, &[1, 2], 1))),
        Some(Property::Log)
    );
}

#[test]
fn logs_that_agree_late_and_differ_early_are_found() {
    let log = Log::default();
    let judge = |a: &[u64], b: &[u64]| {
        let (a, b) = (Fake::new(9, a, 0), Fake::new(9, b, 0));
        a.with(|x| b.with(|y| log.matching((NodeId(1), x), (NodeId(2), y))))
    };
    assert_eq!(judge(&[1, 1, 2], &[1, 1, 3, 3]), Ok(()));
    assert_eq!(property(judge(&[1, 1, 3], &[1, 2, 3])), Some(Property::Log));
}

#[test]
fn one_index_and_term_with_two_commands_is_found() {
    let mut log = Log::default();
    let write = |data: &'static [u8]| LogBatch {
        shards: vec![ShardWrite {
            shard: ShardId(1),
            hard_state: None,
            entries: vec![Entry {
                index: 4,
                term: 2,
                data: Bytes::from_static(data),
                ..Entry::default()
            }],
            complete: false,
        }],
    };
    assert_eq!(log.written(NodeId(1), &write(b"a")), Ok(()));
    assert_eq!(log.written(NodeId(2), &write(b"a")), Ok(()));
    assert_eq!(property(log.written(NodeId(2), &write(b"b"))), Some(Property::Log));
}

#[test]
fn gaps_overlaps_and_two_truths_are_found() {
    let services = [String::from("campaign")];
    let judge = |shards: &[ShardDescriptor]| {
        let mut cover = Cover::default();
        for shard in shards {
            let fake = Fake {
                shard: shard.clone(),
                ..Fake::new(1, &[1], 1)
            };
            fake.with(|replica| cover.see(NodeId(1), replica))?;
        }
        cover.judge(&services)
    };
    let before = descriptor(1, 1, "", None);
    let (left, right) = (descriptor(1, 2, "", Some("m")), descriptor(2, 2, "m", None));
    assert_eq!(judge(std::slice::from_ref(&before)), Ok(()));
    assert_eq!(
        judge(&[before.clone(), left.clone(), right.clone(), before.clone()]),
        Ok(())
    );
    assert_eq!(property(judge(&[before.clone(), left.clone()])), Some(Property::Cover));
    assert_eq!(property(judge(&[before.clone(), right.clone()])), Some(Property::Cover));
    assert_eq!(
        property(judge(&[left, descriptor(1, 2, "", Some("n"))])),
        Some(Property::Cover)
    );
}

#[test]
fn different_rows_at_one_index_are_found() {
    let mut same = Same::default();
    assert_eq!(same.see(NodeId(1), ShardId(1), 5, 77), Ok(()));
    assert_eq!(same.see(NodeId(2), ShardId(1), 5, 77), Ok(()));
    assert_eq!(same.see(NodeId(2), ShardId(1), 6, 78), Ok(()));
    let (other, violation) = same.see(NodeId(3), ShardId(1), 5, 79).expect_err("differs");
    assert_eq!((other, violation.property), (NodeId(2), Property::Same));
}

fn record(n: u64, asked: Asked, outcome: Outcome) -> Record {
    Record {
        entity: (String::from("campaign"), String::from("k")),
        tag: format!("c1-{n}"),
        id: None,
        from: n * 10,
        to: (outcome != Outcome::Unknown).then_some(n * 10 + 5),
        asked,
        outcome,
    }
}

fn document(n: u64) -> Bytes {
    Bytes::from(format!(r#"{{"w":"c1-{n}"}}"#))
}

fn put(n: u64, outcome: Outcome) -> Record {
    let asked = Asked::Write {
        condition: Condition::Always,
        change: Change::Put(document(n)),
    };
    record(n, asked, outcome)
}

fn read(n: u64, seen: Option<(u64, u64)>) -> Record {
    let seen = seen.map(|(version, n)| (version, Some(document(n))));
    record(n, Asked::Read, Outcome::Saw(seen))
}

#[test]
fn histories_are_judged_by_the_property_they_break() {
    let judge = |records: Vec<Record>| property(judge_history(&records));
    let ok = Outcome::Ok;
    assert_eq!(judge(vec![put(1, ok(1)), put(2, ok(2)), read(3, Some((2, 2)))]), None);
    assert_eq!(
        judge(vec![put(1, Outcome::Unknown), read(3, None), read(4, Some((2, 1)))]),
        None
    );
    // A stale read.
    let stale = vec![put(1, ok(1)), put(2, ok(2)), read(3, Some((1, 1)))];
    assert_eq!(judge(stale), Some(Property::Lin));
    // An acknowledged write is lost.
    assert_eq!(judge(vec![put(1, ok(1)), read(3, None)]), Some(Property::Lin));
    // A failed write is seen; one that no client made; one from the future.
    assert_eq!(
        judge(vec![put(1, Outcome::Fail), read(3, Some((1, 1)))]),
        Some(Property::NoFail)
    );
    assert_eq!(judge(vec![read(3, Some((1, 1)))]), Some(Property::NoFail));
    assert_eq!(
        judge(vec![read(1, Some((1, 2))), put(2, ok(1))]),
        Some(Property::NoFail)
    );
    // A write took effect twice; a version was given twice; a version changed its meaning.
    let twice = vec![
        put(1, ok(1)),
        read(2, Some((1, 1))),
        put(3, ok(2)),
        read(4, Some((3, 1))),
    ];
    assert_eq!(judge(twice), Some(Property::Once));
    assert_eq!(judge(vec![put(1, ok(1)), put(2, ok(1))]), Some(Property::Ver));
    let changed = vec![
        put(1, ok(1)),
        put(2, Outcome::Unknown),
        read(3, Some((1, 1))),
        read(4, Some((1, 2))),
    ];
    assert_eq!(judge(changed), Some(Property::Ver));
}

#[test]
fn two_answers_to_one_request_are_found() {
    let written = |version| Written {
        key: String::from("k"),
        version,
        repeated: false,
        updated_ms: 0,
        shard: ShardId(1),
        sent: Vec::new(),
    };
    let mut once = Once::default();
    assert_eq!(once.written(RequestId(1), &written(4)), Ok(()));
    assert_eq!(once.written(RequestId(1), &written(4)), Ok(()));
    assert_eq!(property(once.written(RequestId(1), &written(5))), Some(Property::Once));
    assert_eq!(once.allocated(RequestId(2), 10, 3), Ok(()));
    assert_eq!(once.allocated(RequestId(2), 10, 3), Ok(()));
    assert_eq!(once.allocated(RequestId(3), 13, 2), Ok(()));
    assert_eq!(property(once.allocated(RequestId(4), 12, 1)), Some(Property::Once));
}
