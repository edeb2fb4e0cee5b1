//! Derived data follows a schema change without an operator.
use isx_protocol::request::ListContent;
use isx_protocol::schema::rebuild::Derived;
use serde_json::{Value, json};

use super::queries::matching;
use super::*;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::key::KeyOrder;
use isx_protocol::op::Goal;
use isx_protocol::query::Failure;
use isx_protocol::schema::Schema;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::schema::rebuild::Pass;
use isx_state::directory::Directory;

impl Cluster {
    /// With the ordered service `campaign` and the hashed service `profile`.
    pub(super) fn conducted(nodes: u32) -> Self {
        let mut cluster = Self::configured(nodes.into(), |config| {
            config.conducts = true;
            config.services.push(ServiceConfig {
                name: "profile".into(),
                replicas: nodes,
                cuts: vec![KeyOrder::Hashed.cut("profile", "#80000000")],
            });
        });
        cluster.run(160);
        cluster
    }

    fn conducting(&self) -> &Node {
        let mut nodes = self.nodes.values().map(|(node, _)| node);
        nodes.find(|node| node.group.shards.lead_directory()).expect("a leader")
    }

    pub(super) fn directory(&self) -> &Directory {
        self.conducting().group.cluster.directory.as_ref().unwrap()
    }

    pub(super) fn fresh_id(&self, nth: usize) -> RequestId {
        RequestId(u128::from(self.now.0) << 64 | (nth as u128) << 8)
    }

    fn try_schemas(&mut self, texts: &[&str]) -> Response {
        let new = |text: &&str| {
            let service = Schema::parse(text).unwrap().service;
            let expected = self.directory().catalog.versions(&service).len() as u64;
            NewSchema {
                service,
                text: (*text).to_owned(),
                expected,
            }
        };
        let request = Request::SetSchemas {
            schemas: texts.iter().map(new).collect(),
            allow_breaking: true,
            because: String::new(),
            dry_run: false,
            id: self.fresh_id(0),
        };
        self.ask(1, request)
    }

    pub(super) fn apply_schemas(&mut self, texts: &[&str]) {
        let response = self.try_schemas(texts);
        assert!(matches!(response, Response::Schemas(_)), "{response:?}");
    }

    /// Null deletes.
    pub(super) fn write_all(&mut self, service: &str, writes: impl IntoIterator<Item = (String, Value)>) {
        let mut count = 0;
        for (key, document) in writes {
            count += 1;
            let change = if document.is_null() {
                Change::Delete
            } else {
                Change::Put(document.to_string().into())
            };
            let (service, id, condition) = (service.to_owned(), self.fresh_id(count), Condition::Always);
            let input = Input::Asked {
                session: SessionId(1),
                tag: count as u64,
                timeout_ms: 5_000,
                principal: Principal {
                    from: None,
                    name: "test".into(),
                    role: Role::Writer,
                },
                request: Request::write(
                    Write {
                        service,
                        key,
                        id,
                        condition,
                        change,
                    },
                    None,
                ),
                bytes: 0,
            };
            self.inbox.push_back((NodeId(1), input));
        }
        self.wait_for(|cluster| cluster.answers.len() == count);
        for (_, response) in self.answers.drain(..) {
            assert!(matches!(response, Response::Written(_)), "{response:?}");
        }
        self.run(8);
    }

    /// Returns the right half.
    pub(super) fn split_service(&mut self, service: &str, key: &str) -> ShardId {
        let (at, id) = (Position::new(service, key), self.fresh_id(0));
        let Response::Ids { first } = self.ask(1, Request::AllocateIds { count: 1, id }) else {
            panic!("no id")
        };
        let (shard, epoch) = self.map_of(1).find(&at).map(|shard| (shard.id, shard.epoch)).unwrap();
        let child = ShardId(first);
        let response = self.ask(
            1,
            Request::SplitShard {
                shard,
                epoch,
                at,
                child,
                id,
            },
        );
        assert!(matches!(response, Response::Split { .. }), "{response:?}");
        self.wait_for(|cluster| cluster.map_of(1).leader(child).is_some());
        child
    }

    #[track_caller]
    pub(super) fn wait_for(&mut self, holds: impl Fn(&Self) -> bool) {
        for _ in 0..2_000 {
            if holds(self) {
                return;
            }
            self.run(1);
        }
        panic!("not reached; rebuilds: {:?}", self.directory().rebuilds);
    }

    /// Declares a schema before its first entity. Below the served level no rebuild runs, so an order marks its indexes as built.
    pub(super) fn declare_indexes(&mut self, schema: &str) {
        self.apply_schemas(&[schema]);
        if self.directory().level() >= isx_protocol::level::SERVED {
            return self.until_rebuilt();
        }
        self.run(80);
        for index in self.directory().map.policy.unbuilt.clone() {
            self.order(0, isx_protocol::operator::Order::IndexBuilt { index });
        }
        self.run(80);
    }

    pub(super) fn until_rebuilt(&mut self) {
        self.wait_for(|cluster| cluster.directory().rebuilds.is_empty());
        assert_eq!(self.directory().map.policy.unbuilt.first(), None);
    }

    /// The keys of an index of one shard.
    pub(super) fn entries(&mut self, index: &str) -> Vec<String> {
        let (from, to) = (Position::new(index, ""), Position::end_of(index));
        match self.ask(
            1,
            Request::List {
                from,
                to,
                limit: 10_000,
                content: ListContent::Keys,
            },
        ) {
            Response::Listed { items, next: None } => items.into_iter().map(|item| item.key).collect(),
            other => panic!("{other:?}"),
        }
    }

    fn entity(&mut self, service: &str, key: &str) -> Option<isx_protocol::request::Entity> {
        match self.ask(
            1,
            Request::Get {
                service: service.into(),
                key: key.into(),
            },
        ) {
            Response::Entity(entity) => entity,
            other => panic!("{other:?}"),
        }
    }
}

fn indexed(kind: &str) -> String {
    format!("service = 'campaign'\nfields.pad.type = 'json'\nfields.v = {{ type = {kind}, index = true }}")
}

fn one(key: &str, document: Value) -> [(String, Value); 1] {
    [(key.to_owned(), document)]
}

fn freeze(cluster: &mut Cluster, shard: ShardId, for_ms: u64) {
    let request = Request::HoldShard {
        shard,
        for_ms,
        id: cluster.fresh_id(0),
        dry_run: false,
    };
    assert!(matches!(cluster.ask(1, request), Response::Shard(_)));
}

#[test]
fn a_wider_type_rebuilds_the_index() {
    let mut cluster = Cluster::conducted(3);
    cluster.write_all("campaign", one("a", json!({"v": 5})));
    for kind in ["'integer'", "'number'"] {
        cluster.apply_schemas(&[&indexed(kind)]);
        assert!(matches!(cluster.keys_of(matching("v=5")), Err(Failure::Unbuilt(_))));
        cluster.write_all("campaign", one("b", json!({"v": 5})));
        cluster.until_rebuilt();
        assert_eq!(cluster.keys_of(matching("v=5")).unwrap(), ["a", "b"]);
        assert_eq!(cluster.entries("campaign.by-v").len(), 2);
    }
    assert_eq!(cluster.entity("campaign", "a").unwrap().version, 1);
    cluster.apply_schemas(&[&indexed("'number', min = 0")]);
    assert!(cluster.directory().rebuilds.is_empty(), "the encoding is the same");
}

#[test]
fn a_build_continues_through_a_split_a_merge_and_new_leaders() {
    let mut cluster = Cluster::conducted(3);
    cluster.write_all("campaign", (100..160).map(|n| (format!("k{n}"), json!({"v": n}))));
    let (left, middle) = (cluster.campaign(), cluster.split_service("campaign", "k120"));
    let last = cluster.split_service("campaign", "k140");

    freeze(&mut cluster, middle, 4_000);
    freeze(&mut cluster, last, 60_000);
    cluster.apply_schemas(&[&indexed("'integer'")]);
    let checkpoint = |cluster: &Cluster| {
        cluster.directory().rebuilds[&Derived::Index("campaign.by-v".into())]
            .cursor
            .clone()
    };
    cluster.wait_for(|cluster| checkpoint(cluster).pass == Pass::Resend && checkpoint(cluster).row.ends_with(b"k140"));
    cluster.run(8);
    assert_eq!(cluster.entries("campaign.by-v").len(), 40);

    for shard in [DIRECTORY_SHARD, last] {
        let to = NodeId(cluster.map_of(1).leader(shard).unwrap().1.0 % 3 + 1);
        assert_eq!(
            cluster.ask(
                1,
                Request::TransferLeader {
                    shard,
                    to,
                    dry_run: false
                }
            ),
            Response::Asked
        );
        cluster.wait_for(|cluster| cluster.map_of(1).leader(shard).unwrap().1 == to);
    }
    cluster.run(160);
    let merge = cluster.start(1, Goal::Merge { left, right: middle }, None).unwrap();
    cluster.until_over(&merge);
    assert!(cluster.map_of(1).shard(middle).is_none());
    freeze(&mut cluster, last, 0);
    cluster.split_service("campaign", "k150");
    cluster.until_rebuilt();
    assert_eq!(cluster.keys_of(matching("v>=0")).unwrap().len(), 60);
}

#[test]
fn a_list_that_is_too_long_for_its_new_index_is_reported() {
    let mut cluster = Cluster::conducted(1);
    cluster.write_all("campaign", one("long", json!({"v": Vec::from_iter(0..1_001)})));
    cluster.apply_schemas(&[&indexed("'list', items.type = 'integer'")]);
    cluster.until_rebuilt();
    let failure = cluster.keys_of(matching("v contains 7"));
    assert!(matches!(failure, Err(Failure::Invalid(text)) if text.contains("campaign/long")));
    cluster.write_all("campaign", one("long", json!({"v": [7, 7]})));
    assert_eq!(cluster.keys_of(matching("v contains 7")).unwrap(), ["long"]);
}

#[test]
fn aggregates_and_links_follow_each_change_of_a_relation() {
    let mut cluster = Cluster::conducted(3);
    cluster.write_all("campaign", ["a", "b", "gone"].map(|key| (key.to_owned(), json!({}))));
    cluster.write_all("campaign", one("gone", Value::Null));
    cluster.write_all(
        "profile",
        (1..=4).map(|n| (format!("p{n}"), json!({"n": n, "x": "a", "y": "b"}))),
    );
    cluster.write_all("profile", one("orphan", json!({"x": "gone"})));
    let (parent, child) = (
        "service = 'campaign'\n",
        "service = 'profile'\nfields.n.type = 'integer'\n",
    );
    let related = |relation: &str, aggregate: &str, field: &str| {
        [
            format!(
                "{parent}child_relation.{relation} = {{ service = 'profile', on_delete = 'cascade' }}
                aggregate.total = {{ of = '{relation}', {aggregate} }}"
            ),
            format!("{child}parent_relation.{field}.service = 'campaign'"),
        ]
    };
    for (texts, totals) in [
        (related("parts", "count = true", "x"), [4, 0]),
        (related("parts", "sum = 'n'", "x"), [10, 0]),
        (related("renamed", "sum = 'n'", "x"), [10, 0]),
        (related("renamed", "sum = 'n'", "y"), [0, 10]),
        ([parent, child].map(str::to_owned), [0, 0]),
    ] {
        cluster.apply_schemas(&[&texts[0], &texts[1]]);
        assert!(cluster.directory().map.policy.is_relinking("campaign"));
        cluster.until_rebuilt();
        cluster.wait_for(|cluster| {
            cluster
                .nodes
                .values()
                .all(|(node, _)| node.map().policy.unbuilt.is_empty())
        });
        cluster.write_all("campaign", one("later", json!({})));
        let replicas = || cluster.nodes.values().flat_map(|(node, _)| node.replicas());
        assert!(!replicas().any(|replica| replica.is_leader() && replica.extension.is_relinking));
        let total = |key| {
            cluster
                .entity("campaign", key)
                .unwrap()
                .aggregates
                .first()
                .map_or(0, |total| total.1)
        };
        assert_eq!(["a", "b"].map(total), totals, "{texts:?}");
        assert!(
            cluster.entity("profile", "orphan").is_some(),
            "a rebuild deletes nothing"
        );
    }
}

#[test]
fn a_timestamp_index_of_level_1_gains_instants_and_keeps_its_texts() {
    let mut cluster = Cluster::at_level(1);
    cluster.run(200);
    cluster.apply_schemas(&[&indexed("'timestamp'")]);
    cluster.run(80);
    cluster.write_all("campaign", one("a", json!({"v": "2026-03-01T10:00:00Z"})));
    cluster.order(
        5,
        isx_protocol::operator::Order::IndexBuilt {
            index: Derived::Index("campaign.by-v".into()),
        },
    );
    assert_eq!(cluster.entries("campaign.by-v"), ["2026-03-01T10:00:00Z a"]);

    cluster.upgrade();
    cluster.until_rebuilt();
    assert_eq!(
        cluster.keys_of(matching("v=2026-03-01T11:00:00.000+01:00")).unwrap(),
        ["a"]
    );
    let entries = cluster.entries("campaign.by-v");
    assert_eq!(entries[0], "2026-03-01T10:00:00Z a");
    assert_eq!(entries.len(), 2);
}

#[test]
fn a_parent_name_that_is_no_key_does_not_block_a_rebuild() {
    let mut cluster = Cluster::conducted(1);
    let parent = "service = 'campaign'\nchild_relation.parts.service = 'profile'\n";
    cluster.apply_schemas(&[parent, "service = 'profile'\nparent_relation.x.service = 'campaign'"]);
    cluster.until_rebuilt();
    cluster.write_all("profile", one("control", json!({"x": "a\n"})));
    cluster.write_all("profile", one("long", json!({"x": "a".repeat(700)})));
    cluster.apply_schemas(&[&format!("{parent}aggregate.total = {{ of = 'parts', count = true }}")]);
    cluster.until_rebuilt();
}

#[test]
fn actions_and_cascades_wait_for_the_links_of_a_new_relation() {
    let mut cluster = Cluster::conducted(3);
    cluster.write_all("campaign", ["a", "b", "z"].map(|key| (key.to_owned(), json!({}))));
    cluster.write_all(
        "profile",
        (0..20).map(|n| (format!("p{n}"), json!({"x": (["a", "b"][n % 2])}))),
    );
    let frozen = cluster
        .map_of(1)
        .shards_from(&Position::new("profile", ""))
        .next()
        .unwrap()
        .id;
    freeze(&mut cluster, frozen, 3_600_000);
    cluster.apply_schemas(&[
        "service = 'campaign'\nfields.on.type = 'boolean'\nchild_relation.parts = { service = 'profile', on_delete = 'cascade' }
        action = [{ name = 'tell', on = ['put'], to = 'parts', set = { on = true } }]",
        "service = 'profile'\nfields.on.type = 'boolean'\nparent_relation.x.service = 'campaign'",
    ]);
    cluster.run(100);
    cluster.write_all(
        "campaign",
        [("a".to_owned(), Value::Null), ("b".to_owned(), json!({"on": true}))],
    );
    cluster.split_service("campaign", "b");
    cluster.write_all("campaign", one("a", json!({})));
    freeze(&mut cluster, frozen, 0);
    cluster.run(2);
    cluster.write_all("profile", one("new", json!({"x": "a"})));
    cluster.until_rebuilt();
    cluster.run(1_000);
    for n in 0..20 {
        let document = cluster
            .entity("profile", &format!("p{n}"))
            .map(|entity| entity.document);
        let is_told = document.map(|json| serde_json::from_slice::<Value>(&json).unwrap()["on"] == true);
        assert_eq!(is_told, [None, Some(true)][n % 2], "p{n}");
    }
    assert!(
        cluster.entity("profile", "new").is_some(),
        "it is a child of the second a"
    );
}

#[test]
fn a_sort_has_the_entities_that_lack_its_field() {
    for (kind, value) in [
        ("'timestamp'", json!("2026-03-01T10:00:00Z")),
        ("'integer'", json!(-5)),
        ("'string'", json!("!")),
    ] {
        let mut cluster = Cluster::at_level(3);
        cluster.run(200);
        cluster.apply_schemas(&[&indexed(kind)]);
        cluster.until_rebuilt();
        cluster.write_all(
            "campaign",
            [("a".to_owned(), json!({"v": value})), ("b".to_owned(), json!({}))],
        );
        cluster.upgrade();
        cluster.until_rebuilt();
        cluster.write_all("campaign", one("c", json!({})));
        let sorted = |by| isx_protocol::query::Query::new("campaign").sort(by).limit(1);
        assert_eq!(cluster.keys_of(sorted("v")).unwrap(), ["b", "c", "a"], "{kind}");
        assert_eq!(cluster.keys_of(sorted("-v")).unwrap(), ["a", "c", "b"], "{kind}");
        assert_eq!(cluster.keys_of(matching("v exists")).unwrap(), ["a"], "{kind}");
    }
}
