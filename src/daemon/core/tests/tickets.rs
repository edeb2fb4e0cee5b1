//! Shard tickets: what they save, and each step of the argument in docs/internals/message-protocol.md.
use super::*;
use isx_protocol::key::{RowKind, row_key};
use isx_protocol::op::Settings;
use isx_protocol::parcel::{Content, Receipt};
use isx_state::entity::document::packing::decode_head;
use isx_state::knobs;
use serde_json::{Value, json};

const SENDER: &str = "a";
const RECEIVERS: [&str; 4] = ["n", "o", "p", "x"];
const N3: NodeId = NodeId(3);

/// Accounts on three nodes.
struct Bank {
    cluster: Cluster,
    requests: u128,
}

fn account(key: &str) -> Position {
    Position::new("campaign", key)
}

fn has_letters(parcel: &Parcel) -> bool {
    matches!(&parcel.content, Content::Letters { letters, .. } if !letters.is_empty())
}

impl Bank {
    fn in_one_shard(mut cluster: Cluster) -> Self {
        cluster.run(200);
        let (settings, id) = (
            Settings {
                auto_rebalance: false,
                ..Settings::default()
            },
            RequestId(1),
        );
        cluster.ask(
            1,
            Request::SetSettings {
                settings,
                id,
                dry_run: false,
            },
        );
        assert!(matches!(cluster.ask(1, commits::set_schema()), Response::Schemas(_)));
        cluster.run(40);
        let mut bank = Self { cluster, requests: 0 };
        for key in RECEIVERS.into_iter().chain([SENDER]) {
            bank.commit(key, json!({"put": {"balance": 0}}));
        }
        bank
    }

    /// Shards start at `m` and `t`. Node 1 leads the sender, and node 2 the receivers.
    fn in_three_shards(cluster: Cluster) -> Self {
        let mut bank = Self::in_one_shard(cluster);
        bank.cluster.split("m", 100);
        bank.cluster.split("t", 200);
        for (key, node) in [(SENDER, 1), ("n", 2), ("x", 2)] {
            bank.lead(key, node);
        }
        bank
    }

    fn new() -> Self {
        Self::in_three_shards(Cluster::with(3, true))
    }

    fn lead(&mut self, key: &str, node: u64) {
        let (shard, to) = (self.cluster.holder(key).id, NodeId(node));
        self.cluster.ask(
            node,
            Request::TransferLeader {
                shard,
                to,
                dry_run: false,
            },
        );
        self.cluster.run(24);
        assert_eq!(self.cluster.leader_node(shard), to);
    }

    fn commit(&mut self, key: &str, commit: Value) {
        self.requests += 1;
        let write = Write {
            service: "campaign".into(),
            key: key.into(),
            id: RequestId(self.requests << 16),
            condition: Condition::Always,
            change: Change::Commit(handlers::commit(commit)),
        };
        let response = self.cluster.ask(1, Request::write(write, None));
        assert!(matches!(response, Response::Written(_)), "{response:?}");
    }

    fn pay(&mut self, to: &str) {
        let deposit = json!({"to": format!("campaign/{to}"), "action": "deposit", "data": {"amount": 1}});
        self.commit(SENDER, json!({"send": [deposit]}));
        self.cluster.run(2);
    }

    /// Moves the place of the key's shard far ahead of the others.
    fn advance_place(&mut self, key: &str) {
        (0..20).for_each(|_| self.commit(key, json!({"put": {"balance": 0}})));
    }

    fn head(&self, key: &str) -> Bytes {
        self.cluster.nodes[&N3].1.0[&row_key(&account(key), RowKind::Head, &[])].clone()
    }

    fn balance(&self, key: &str) -> u64 {
        let document = decode_head(b"", &self.head(key)).unwrap().document;
        serde_json::from_slice::<Value>(&document).unwrap()["balance"]
            .as_u64()
            .unwrap()
    }

    fn parcels(&self) -> impl Iterator<Item = &Parcel> {
        self.cluster.batches.iter().flat_map(|(_, parcels)| parcels)
    }

    fn wait_until_closed(&mut self) {
        let of_pairs = [RowKind::Partner as u8, RowKind::Source as u8];
        self.cluster.wait_for(|cluster| {
            let mut rows = cluster.nodes[&N3].1.0.keys().filter_map(split_row_key);
            rows.all(|(_, kind, _)| !of_pairs.contains(&kind))
        });
    }

    /// Hands a copy of each message that was sent to `key` to the shard that holds it now.
    #[track_caller]
    fn assert_copies_change_nothing(&mut self, key: &str, balance: u64) {
        let shard = self.cluster.holder(key).id;
        let copies = self
            .parcels()
            .filter(|parcel| has_letters(parcel) && parcel.to == account(key));
        let parcels = Vec::from_iter(copies.cloned());
        assert!(!parcels.is_empty());
        let leader = self.cluster.leader_node(shard);
        let (from, messages) = (
            NodeId(leader.0 % 3 + 1),
            vec![Message::Deliver { id: 0, shard, parcels }],
        );
        self.cluster
            .inbox
            .push_back((leader, Input::Received { from, messages }));
        self.cluster.run(20);
        assert_eq!(self.balance(key), balance, "a message was applied again, or lost");
    }
}

#[test]
fn one_ticket_serves_a_shard_and_closing_rewrites_no_head() {
    let mut bank = Bank::new();
    RECEIVERS.into_iter().for_each(|key| bank.pay(key));
    let requests = bank.parcels().filter(|parcel| !has_letters(parcel));
    assert_eq!(requests.count(), 2, "one for each receiving shard");
    bank.cluster.run(20);
    let heads = RECEIVERS.map(|key| bank.head(key));
    bank.wait_until_closed();
    assert_eq!(RECEIVERS.map(|key| bank.head(key)), heads);
    assert!(bank.parcels().all(|parcel| parcel.content != Content::Finish));
    for key in RECEIVERS {
        bank.assert_copies_change_nothing(key, 1);
    }
}

#[test]
fn a_full_log_does_not_fail_the_rest_of_a_batch() {
    knobs::set(knobs::tiny(&[
        "UNCOMMITTED_BYTES_MAX",
        "APPEND_BYTES_MAX",
        "ENTRY_WORK_MAX",
    ]));
    let mut bank = Bank::new();
    let deposit = |to| json!({"to": format!("campaign/{to}"), "action": "deposit", "data": {"amount": 1}});
    let deposits = Vec::from_iter(["n", "o"].into_iter().cycle().take(900).map(deposit));
    bank.commit(SENDER, json!({"send": deposits}));
    bank.cluster.run(80);
    assert_eq!(["n", "o"].map(|key| bank.balance(key)), [450, 450]);
    assert_eq!(bank.cluster.failed_batches, 0);
}

#[test]
fn the_ticket_floor_survives_a_split_and_a_merge() {
    let mut bank = Bank::new();
    bank.pay("p");
    bank.wait_until_closed();
    bank.cluster.split("o", 300);
    bank.assert_copies_change_nothing("p", 1);
    bank.advance_place("x");
    bank.pay("x");
    bank.wait_until_closed();
    bank.cluster.merge("p", "x", 400);
    bank.assert_copies_change_nothing("x", 1);
}

#[test]
fn a_new_leader_closes_with_the_receivers_bound() {
    let mut bank = Bank::new();
    // The ticket of `n` would stay valid at `x`.
    bank.advance_place("n");
    bank.pay("n");
    bank.pay("x");
    bank.lead(SENDER, 3);
    let head = bank.head("x");
    bank.wait_until_closed();
    assert_eq!(bank.head("x"), head);
    bank.assert_copies_change_nothing("n", 1);
    bank.assert_copies_change_nothing("x", 1);
}

#[test]
fn a_bound_does_not_carry_over_to_the_next_session() {
    let mut bank = Bank::new();
    bank.pay("n");
    bank.lead(SENDER, 3);
    let is_finish = |(_, parcels): &(u64, Vec<Parcel>)| parcels[0].content == Content::Finish;
    bank.cluster.wait_for(|cluster| cluster.batches.iter().any(is_finish));
    bank.cluster.run(20);
    bank.pay("n");
    assert!(
        bank.parcels()
            .all(|parcel| !matches!(parcel.content, Content::Close { .. }))
    );
    bank.wait_until_closed();
    bank.assert_copies_change_nothing("n", 2);
}

#[test]
fn a_deposed_leader_uses_no_new_ticket() {
    let mut bank = Bank::new();
    bank.cluster.loses_receipts = true;
    bank.pay("n");
    let (id, range) = (bank.cluster.batches[0].0, Box::new(bank.cluster.holder("n").range));
    let deposed = bank.cluster.nodes.remove(&NodeId(1)).unwrap();
    bank.cluster.loses_receipts = false;
    bank.wait_until_closed();
    assert_eq!(bank.balance("n"), 1);

    let mut replicas = bank.cluster.nodes[&N3].0.replicas();
    let ticket = replicas
        .find(|replica| replica.shard.range == *range)
        .unwrap()
        .ticket()
        .unwrap();
    drop(replicas);
    let receipts = vec![(0, Receipt::ShardTicket { ticket, range })];
    let (from, messages) = (
        NodeId(2),
        vec![Message::Delivered {
            id,
            receipts,
            failed: false,
        }],
    );
    bank.cluster.nodes.insert(NodeId(1), deposed);
    bank.cluster
        .inbox
        .push_back((NodeId(1), Input::Received { from, messages }));
    bank.cluster.run(20);
    assert_eq!(bank.balance("n"), 1, "a message was applied again");
}

/// After a restart, a sealed shard can elect a leader while the shard that has absorbed it still replays its log.
#[test]
fn a_sealed_shard_uses_no_new_ticket() {
    let mut bank = Bank::in_one_shard(Cluster::with(3, true));
    bank.cluster.split(SENDER, 100);
    bank.cluster.split("m", 200);
    bank.lead(SENDER, 1);
    bank.lead("n", 2);
    bank.cluster.loses_receipts = true;
    bank.pay("n");
    let (left, right) = (bank.cluster.holder("0"), bank.cluster.holder(SENDER));
    let seal = Request::FreezeShard {
        shard: right.id,
        epoch: right.epoch,
        into: left.id,
        left_epoch: left.epoch,
        id: RequestId(300),
    };
    assert!(matches!(bank.cluster.ask(1, seal), Response::Shard(_)));
    bank.cluster.loses_receipts = false;
    // The second request is confirmed by a majority, and the third by the lease.
    bank.cluster.wait_for(|cluster| cluster.batches.len() >= 4);
    assert!(!bank.parcels().any(has_letters), "a sealed shard opened a session");
    // The seal expires.
    bank.wait_until_closed();
    assert_eq!(bank.balance("n"), 1);
}

#[test]
fn sessions_close_safely_before_during_and_after_a_finalize() {
    let mut bank = Bank::in_three_shards(Cluster::at_level(2));
    bank.pay("n");
    bank.wait_until_closed();
    bank.pay("o");
    bank.cluster.loses_receipts = true;
    bank.pay("p");
    bank.cluster.upgrade();
    bank.assert_copies_change_nothing("n", 1);
    bank.cluster.loses_receipts = false;
    bank.pay("n");
    bank.wait_until_closed();
    for (key, balance) in [("n", 2), ("o", 1), ("p", 1)] {
        bank.assert_copies_change_nothing(key, balance);
    }
}

#[test]
fn a_parents_log_delivers_nothing_to_the_snapshot_of_its_child() {
    let mut bank = Bank::in_one_shard(Cluster::with(3, true));
    bank.cluster.run(20);
    bank.cluster.holds_checkpoints = true;
    let (node, rows) = &bank.cluster.nodes[&N3];
    let mut replicas = Vec::from_iter(node.replicas().map(|replica| replica.meta()));
    let mut stored = Rows(rows.0.clone(), None, Undo::default(), 0, false);
    bank.pay("x");
    bank.cluster.split("m", 100);
    bank.wait_until_closed();

    // The disk has the parent from before the message, and the child from after its session.
    let child = bank.cluster.holder("x");
    let (node, rows) = bank.cluster.nodes.remove(&N3).unwrap();
    replicas.push(node.group.shards.replicas[&child.id].meta());
    stored.clear(&child.range);
    let is_childs = |row: &Bytes| split_row_key(row).is_some_and(|(entity, ..)| child.range.contains(&entity));
    stored
        .0
        .extend(rows.0.clone().into_iter().filter(|(row, _)| is_childs(row)));
    let log = bank.cluster.logs[&N3].clone();
    let recovered = Recovered {
        replicas,
        last_seq: log.last().unwrap().0,
        log,
    };
    let config = node.group.config.clone();
    let node = Node::new(
        config,
        recovered,
        bank.cluster.clock(),
        &mut stored,
        &mut Effects::new(),
    );
    bank.cluster.nodes = BTreeMap::from([(N3, (node.unwrap(), stored))]);
    bank.cluster.wait_for(|cluster| {
        let mut replicas = cluster.nodes[&N3].0.replicas();
        replicas.any(|replica| replica.shard.range.end == child.range.start)
    });
    assert_eq!(bank.balance("x"), 1, "a message was applied again");
}

#[test]
fn snapshots_wait_for_the_checkpoint_of_a_split_that_made_no_replica_here() {
    let mut bank = Bank::in_one_shard(Cluster::with(3, true));
    bank.cluster.run(20);
    let parent = bank.cluster.holder("a").id;
    let allocate = Request::AllocateIds {
        count: 1,
        id: RequestId(99),
    };
    let Response::Ids { first } = bank.cluster.ask(1, allocate) else {
        panic!()
    };
    // This node has destroyed its replica of the next shard.
    let shards = &mut bank.cluster.nodes.get_mut(&N3).unwrap().0.group.shards;
    let floor = isx_protocol::id::ReplicaId(1_000);
    shards.floors.insert(ShardId(first + 1), floor);
    bank.cluster.holds_checkpoints = true;
    bank.cluster.split("m", 100);
    assert_eq!(bank.cluster.nodes[&N3].0.group.shards.unsaved_births, [parent].into());
}
