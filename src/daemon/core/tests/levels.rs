//! Finalizing, and how older data reaches the served level.
use super::*;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::level::{NEWEST, SERVED};
use isx_protocol::operator::Order;
use isx_state::directory::{Directory, DirectoryCommand};
use isx_state::limits::HEAD_REQUESTS_MAX;

impl Cluster {
    /// Three nodes, of which the last has a binary of the previous release.
    fn mixed() -> Self {
        let mut cluster = Self::with(3, true);
        for (node, level) in [(1, NEWEST), (2, NEWEST), (3, SERVED)] {
            cluster.install(node, level);
        }
        cluster.run(200);
        cluster
    }

    /// Three nodes that store the data of an older release.
    pub(super) fn at_level(level: u32) -> Self {
        let mut cluster = Self::with(3, true);
        (1..=3).for_each(|node| cluster.install(node, level));
        cluster
    }

    pub(super) fn install(&mut self, node: u64, level: u32) {
        let peer = NodeId(node);
        self.nodes.get_mut(&peer).unwrap().0.limit_level(level);
        let others = self.nodes.keys().filter(|&&other| other != peer);
        self.inbox
            .extend(others.map(|&other| (other, Input::PeerLevel { peer, level })));
    }

    fn finalize(&mut self) -> Response {
        let response = self.ask(1, finalize());
        self.run(40);
        response
    }

    pub(super) fn upgrade(&mut self) {
        (1..=3).for_each(|node| self.install(node, NEWEST));
        self.run(2);
        assert_eq!(self.finalize(), Response::Asked);
        // The directory records the served level first, and waits before it proposes another.
        if self.directory().level() < NEWEST {
            self.run(120);
        }
        self.assert_levels(NEWEST);
    }

    #[track_caller]
    fn assert_levels(&self, level: u32) {
        for (node, _) in self.nodes.values() {
            let levels = node.levels();
            assert_eq!([levels.fenced, levels.active, levels.shards], [level; 3]);
        }
    }

    fn put_chosen(&mut self, node: u64, id: u128, key: &str) -> Response {
        self.ask(node, write(id, key, Change::Put("{}".into())).with_chosen_id())
    }

    /// Entities and bytes of the shard of `key`, and whether they are estimates. All replicas must agree.
    fn totals(&mut self, key: &str) -> (u64, u64, bool) {
        let shard = self.holder(key).id;
        let all = [1, 2, 3].map(|node| {
            let Response::Status(status) = self.ask(node, Request::Status) else {
                panic!("no status")
            };
            let replica = status
                .replicas
                .iter()
                .find(|replica| replica.shard.id == shard)
                .unwrap();
            (replica.entities, replica.bytes, replica.is_estimate)
        });
        assert_eq!(all, [all[0]; 3]);
        all[0]
    }
}

fn finalize() -> Request {
    let (order, id) = (Order::Finalize { level: NEWEST }, RequestId(1));
    Request::Order {
        order,
        id,
        dry_run: false,
    }
}

fn write(id: u128, key: &str, change: Change) -> Request {
    Request::write(
        Write {
            service: "campaign".into(),
            key: key.into(),
            id: RequestId(id),
            condition: Condition::Always,
            change,
        },
        None,
    )
}

#[track_caller]
fn refusal(response: Response) -> String {
    match response {
        Response::Error(error) => error.text,
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn is_repeat(response: Response) -> bool {
    match response {
        Response::Written(written) => written.repeated,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_new_cluster_starts_at_the_newest_level() {
    for nodes in [1, 3, 7] {
        let mut cluster = Cluster::new(nodes);
        cluster.run(80);
        cluster.assert_levels(NEWEST);
    }
}

#[test]
fn only_an_order_that_every_member_can_follow_raises_the_level() {
    let mut cluster = Cluster::mixed();
    assert!(refusal(cluster.finalize()).contains("upgrade"));
    cluster.install(3, NEWEST);
    assert_eq!(cluster.ask(1, finalize().to_dry_run().unwrap()), Response::Asked);
    let away = cluster.nodes.remove(&NodeId(3)).unwrap();
    cluster.run(200);
    assert!(refusal(cluster.finalize()).contains("n3 is down"));
    cluster.nodes.insert(NodeId(3), away);
    cluster.run(200);
    cluster.assert_levels(SERVED);
    cluster.upgrade();
    assert_eq!(cluster.finalize(), Response::Asked);
}

#[test]
fn level_two_rises_without_an_order_or_a_recount() {
    let mut cluster = Cluster::at_level(2);
    cluster.run(200);
    assert!(!is_repeat(cluster.put_chosen(1, 1, "a")));
    cluster.assert_levels(2);
    (1..=3).for_each(|node| cluster.install(node, NEWEST));
    for _ in 0..40 {
        cluster.run(1);
        let mut replicas = cluster.nodes.values().flat_map(|(node, _)| node.replicas());
        assert!(replicas.all(|replica| !replica.needs_recount()));
    }
    cluster.assert_levels(SERVED);
    assert!(is_repeat(cluster.put_chosen(3, 1, "a")));
}

#[test]
fn a_dead_member_does_not_keep_older_data_from_being_served() {
    for level in [1, 2] {
        let mut cluster = Cluster::at_level(level);
        cluster.run(200);
        cluster.nodes.remove(&NodeId(3));
        (1..=2).for_each(|node| cluster.install(node, NEWEST));
        cluster.run(200);
        cluster.assert_levels(SERVED);
        assert_eq!(cluster.directory().level(), SERVED);
        assert!(refusal(cluster.finalize()).contains("n3 is down"));
    }
}

#[test]
fn the_level_precedes_any_command_to_a_shard_that_lacks_it() {
    let mut cluster = Cluster::at_level(1);
    cluster.run(200);
    assert!(!is_repeat(cluster.put_chosen(1, 1, "a")));
    // Unlike `install`, this queues no shard for the ticks.
    for (node, _) in cluster.nodes.values_mut() {
        node.group.cluster.levels.limit(NEWEST);
    }
    let shard = cluster.holder("a").id;
    let leader = cluster.leader_node(shard);
    let level = |cluster: &Cluster| cluster.nodes[&leader].0.group.shards.replicas[&shard].level();
    cluster.run(40);
    assert_eq!(level(&cluster), 1);
    assert!(!is_repeat(cluster.put_chosen(leader.0, 2, "a")));
    assert_eq!(level(&cluster), SERVED);
}

#[test]
fn the_directory_answers_operators_only_at_the_served_level() {
    let mut cluster = Cluster::at_level(1);
    cluster.run(200);
    (1..=3).for_each(|node| cluster.install(node, NEWEST));
    assert!(refusal(cluster.ask(1, super::commits::set_schema())).contains("raising its feature level"));
    cluster.run(2);
    assert!(matches!(
        cluster.ask(1, super::commits::set_schema()),
        Response::Schemas(_)
    ));
}

#[test]
fn the_level_waits_for_durable_fences() {
    let mut cluster = Cluster::mixed();
    cluster.install(3, NEWEST);
    cluster.holds_checkpoints = true;
    assert_eq!(cluster.finalize(), Response::Asked);
    for node in 1..=3 {
        assert!(cluster.nodes.values().all(|(node, _)| node.levels().active == SERVED));
        cluster.inbox.push_back((NodeId(node), Input::Checkpointed));
        cluster.run(40);
    }
    cluster.assert_levels(NEWEST);
}

#[test]
fn a_member_that_joined_after_the_fences_keeps_the_level_down() {
    let (_, mut rows) = Cluster::mixed().nodes.remove(&NodeId(1)).unwrap();
    for (fenced, expected) in [(2, SERVED), (3, NEWEST)] {
        let (level, fenced) = (NEWEST, (1..=fenced).map(NodeId).collect());
        let command = DirectoryCommand::Level { level, fenced };
        Directory::load(&rows).unwrap().apply(&command, 0, &mut rows);
        assert_eq!(Directory::load(&rows).unwrap().level(), expected);
    }
}

#[test]
fn chosen_ids_are_written_once() {
    for prefix in [0, 7 << 64] {
        let id = |number: u128| prefix | number << 32 | 0xc1;
        let mut cluster = Cluster::mixed();
        assert!(!is_repeat(cluster.put_chosen(1, id(900), "a")));
        cluster.upgrade();
        assert!(is_repeat(cluster.put_chosen(1, id(900), "a")));
        for repeated in [false, true] {
            for number in 1..=2 * HEAD_REQUESTS_MAX as u64 {
                let response = cluster.put_chosen(1 + number % 3, id(number.into()), "b");
                assert_eq!(is_repeat(response), repeated);
            }
        }
    }
}

#[test]
fn the_halved_totals_of_level_one_are_recounted() {
    let mut cluster = Cluster::at_level(1);
    cluster.run(200);
    for key in ["a", "b", "c", "z"] {
        cluster.put_chosen(1, 1, key);
    }
    cluster.run(5);
    assert_eq!(cluster.totals("a"), (4, 12, false));
    cluster.split("m", 1_000);
    assert_eq!([cluster.totals("a").0, cluster.totals("z").0], [2, 2]);
    cluster.upgrade();
    assert_eq!(
        [cluster.totals("a"), cluster.totals("z")],
        [(3, 9, false), (1, 3, false)]
    );
}

#[test]
fn a_recount_follows_writes_on_both_sides_of_its_scan() {
    let mut cluster = Cluster::configured(3, |config| config.turn_work = 500);
    cluster.run(200);
    for number in 100..500 {
        cluster.put_chosen(1, 1, &number.to_string());
    }
    cluster.split("490", 1_000);
    assert!(cluster.totals("100").2);
    for (key, change) in [
        ("100", Change::Delete),
        ("489", Change::Delete),
        ("101", Change::Put(r#"{"a":1}"#.into())),
        ("000", Change::Put("{}".into())),
    ] {
        assert!(!is_repeat(cluster.ask(1, write(2, key, change))));
    }
    cluster.run(5);
    assert!(cluster.totals("100").2);
    cluster.run(500);
    assert_eq!(cluster.totals("100"), (389, 389 * 5 + 5, false));
    assert_eq!(cluster.totals("499"), (10, 50, false));
}

#[test]
fn a_late_copy_of_an_order_changes_nothing_under_any_leader() {
    let mut cluster = Cluster::mixed();
    cluster.upgrade();
    let order = |id, order| Request::Order {
        order,
        id: RequestId(id),
        dry_run: false,
    };
    let (name, role) = ("app".to_owned(), Role::Writer);
    let create = order(2, Order::CreateUser { name, role });
    let remove = |id| order(id, Order::RemoveUser { name: "app".into() });
    let first = cluster.ask(1, create.clone());
    assert!(!matches!(first, Response::Error(_)), "{first:?}");
    let removed = cluster.ask(1, remove(3));
    assert!(matches!(removed, Response::Told(_)), "{removed:?}");

    let (shard, old) = (DIRECTORY_SHARD, cluster.leader_node(DIRECTORY_SHARD));
    let (to, dry_run) = (NodeId(old.0 % 3 + 1), false);
    cluster.ask(1, Request::TransferLeader { shard, to, dry_run });
    cluster.run(200);
    assert_eq!(cluster.leader_node(shard), to);
    cluster.ask(1, create);
    cluster.run(40);
    assert_eq!(cluster.ask(1, remove(4)), removed, "the user was created again");
}

#[test]
fn the_new_abilities_of_workflows_wait_for_level_four() {
    use isx_protocol::inbox::InboxWrite;
    use isx_protocol::workflow::{Then, Turn, TurnEntry};

    let mut cluster = Cluster::at_level(SERVED);
    cluster.run(200);
    let schema = |text: &str, expected| {
        super::workflows::set_workflow("campaign", &format!("service = 'campaign'\n{text}"), expected)
    };
    assert!(matches!(
        cluster.ask(1, schema("workflow = {}", 0)),
        Response::Schemas(_)
    ));
    cluster.run(200);
    let signal = |id, key| {
        let (action, data) = ("signal".into(), r#"{"name":"go"}"#.into());
        write(id, key, InboxWrite::ToRun { action, data }.into())
    };
    let is_refused = |response| matches!(response, Response::Error(_));
    assert!(!is_refused(cluster.ask(1, signal(1 << 8, "early"))));
    let turn = Turn {
        after: Default::default(),
        entries: vec![TurnEntry::parse(r#"{"kind":"withdraw","id":"1","to":"campaign/a"}"#).unwrap()],
        waiting: String::new(),
        then: Then::Continue,
    };
    let requests = [
        schema("workflow.signals.go.type = 'json'", 1),
        schema("workflow = {}\nfields.stage.type = 'string'", 1),
        schema("limits.retry_window = '1d'", 1),
        write(2 << 8, "early", InboxWrite::Turn(turn.into()).into()),
    ];
    for request in requests {
        assert!(refusal(cluster.ask(1, request)).contains("finalize"));
    }
    cluster.upgrade();
    assert!(is_refused(cluster.ask(1, signal(3 << 8, "late"))));
    assert!(!is_refused(
        cluster.ask(1, schema("workflow.signals.go.type = 'json'", 1))
    ));
}
