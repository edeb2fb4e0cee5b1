//! The query engine over a cluster's shards, compared with a scan.
use std::cmp::Ordering;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use serde_json::{Value, json};

use super::*;
use isx_protocol::error::WireError;
use isx_protocol::key::{RowKind, row_key};
use isx_protocol::query::{self, Failure, IndexCache, Query, QueryPage, Reader, SORTED_MAX};
use isx_protocol::request::{Entity, ListItem};
use isx_protocol::schema::{Document, Schema, index};
use isx_protocol::target::Target;
use isx_state::budget::Budgeted;
use isx_state::entity::document::head::Head;

/// Reads from the leaders directly, and counts the rows that they look at.
struct Leaders<'c> {
    cluster: &'c Cluster,
    rows: usize,
    is_late: bool,
    cache: Option<(&'c IndexCache, Duration)>,
    directory_reads: usize,
    entity_reads: usize,
}

impl Leaders<'_> {
    fn answer(&mut self, request: &Request) -> Result<Response, WireError> {
        let mut nodes = self.cluster.nodes.values();
        let Target::Position(position) = request.target() else {
            self.directory_reads += 1;
            let state = self.cluster.directory().index_state("campaign");
            return Ok(Response::Indexes(Box::new(state)));
        };
        let found = nodes.find_map(|(node, rows)| {
            let mut led = node.replicas().filter(|replica| replica.is_leader());
            Some((node, led.find(|replica| replica.shard.range.contains(&position))?, rows))
        });
        let (node, replica, rows) = found.expect("a leader");
        let rows = Budgeted::new(rows);
        let (response, _) = node.group.serve_read(replica, request, &rows).unwrap();
        self.rows += rows.looked_at().0;
        match response {
            Response::Error(error) => Err(error),
            response => Ok(response),
        }
    }

    fn run(&mut self, query: &Query) -> Result<QueryPage, Failure<WireError>> {
        match std::pin::pin!(query::run(self, query)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(page) => page,
            Poll::Pending => unreachable!("every answer is immediate"),
        }
    }
}

impl Reader for Leaders<'_> {
    type Error = WireError;
    const TOKEN_PREFIX: &'static str = "";
    const PAGE_BYTES: usize = 4_000;

    fn ask(&mut self, request: Request) -> impl Future<Output = Result<Response, WireError>> + Send {
        std::future::ready(self.answer(&request))
    }

    fn get_all(
        &mut self,
        service: &str,
        keys: Vec<String>,
    ) -> impl Future<Output = Result<Vec<(String, Entity)>, WireError>> + Send {
        self.entity_reads += keys.len();
        let get = |key: String| match self.answer(&Request::Get {
            service: service.into(),
            key: key.clone(),
        }) {
            Ok(Response::Entity(entity)) => Some((key, entity?)),
            other => panic!("{other:?}"),
        };
        std::future::ready(Ok(keys.into_iter().filter_map(get).collect()))
    }

    fn code(error: &WireError) -> Option<Code> {
        Some(error.code)
    }

    fn is_late(&self) -> bool {
        self.is_late
    }

    fn cache(&self) -> Option<(&IndexCache, Duration)> {
        self.cache
    }

    fn ask_briefly(&mut self, request: Request) -> impl Future<Output = Option<Response>> + Send {
        std::future::ready(self.answer(&request).ok())
    }
}

impl Cluster {
    fn leaders(&self) -> Leaders<'_> {
        Leaders {
            cluster: self,
            rows: 0,
            is_late: false,
            cache: None,
            directory_reads: 0,
            entity_reads: 0,
        }
    }

    /// The keys of all pages. With an odd limit, each page ends as early as it can.
    pub(super) fn keys_of(&self, mut query: Query) -> Result<Vec<String>, Failure<WireError>> {
        let (mut leaders, mut keys) = (self.leaders(), Vec::new());
        leaders.is_late = query.limit % 2 == 1;
        loop {
            let page = leaders.run(&query)?;
            assert!(page.items.len() <= query.limit as usize);
            keys.extend(page.items.into_iter().map(|item| item.key));
            if page.next.is_none() {
                return Ok(keys);
            }
            assert_ne!(page.next, query.resume, "{query:?}");
            query.resume = page.next;
        }
    }
}

pub(super) fn matching(condition: &str) -> Query {
    Query::new("campaign").filter(condition)
}

const SCHEMA: &str = r#"service = "campaign"
fields.text = { type = "string", index = true }
fields.count = { type = "integer", index = true }
fields.price = { type = "number", index = true }
fields.time = { type = "timestamp", index = true }
fields.tags = { type = "list", items.type = "string", index = true }
fields.inner = { type = "object", fields.flag.type = "boolean" }
index.a.fields = ["text", "-count", "time"]
index.b.fields = ["inner.flag", "-text", "price"]
index.c.fields = ["tags", "-time"]
index.d.fields = ["count", "-price", "-inner.flag"]
"#;
const INCLUDES: &str = r#"index.a.include = ["price", "tags", "inner"]
index.c.include = ["text", "count"]
index.d.include = []
"#;
const PATHS: [&str; 5] = ["text", "count", "price", "time", "inner.flag"];

/// A field's values in ascending order, each with its spellings. The model compares places in this list.
fn values(field: usize) -> Vec<Vec<Value>> {
    let long = |tail: &str| "x".repeat(127) + tail;
    let all = match field {
        0 => json!([
            [""],
            [" "],
            ["a"],
            ["a b"],
            ["a!"],
            [long("")],
            [long(" ")],
            [long("aa")],
            [long("ab")],
            [long("é")],
            ["~t"],
            ["é"]
        ]),
        1 => json!([[i64::MIN], [-1], [0], [9], [10], [i64::MAX]]),
        2 => json!([[-1e30], [-0.5], [0, -0.0], [2, 2.0], [2.5]]),
        3 => json!([
            ["0001-01-01T00:00:00Z"],
            ["2026-03-01T23:00:00+14:00"],
            [
                "2026-03-01T10:00:00Z",
                "2026-03-01T10:00:00.000Z",
                "2026-03-01 11:00:00+01:00"
            ],
            ["2026-03-01T10:00:00.5Z"],
            ["2026-03-01T10:00:60Z"],
            ["2026-02-28T23:00:00-12:00"],
            ["9999-12-31T23:59:59Z"]
        ]),
        _ => json!([[false], [true]]),
    };
    serde_json::from_value(all).unwrap()
}

fn draw(field: usize, rng: &mut fastrand::Rng) -> (usize, Value) {
    let (place, spellings) = rng.choice(values(field).into_iter().enumerate()).unwrap();
    (place, rng.choice(spellings).unwrap())
}

#[derive(Default)]
struct Model {
    places: [Option<usize>; 5],
    tags: Vec<usize>,
}

fn draw_entity(rng: &mut fastrand::Rng) -> (Model, Value) {
    let (mut model, mut document) = (Model::default(), json!({}));
    for (field, path) in PATHS.iter().enumerate() {
        if rng.u8(..6) > 0 {
            let (place, value) = draw(field, rng);
            model.places[field] = Some(place);
            *path.split('.').fold(&mut document, |object, name| &mut object[name]) = value;
        }
    }
    let (places, tags): (Vec<usize>, Vec<Value>) = (0..rng.u8(..4)).map(|_| draw(0, rng)).unzip();
    (model.tags, document["tags"]) = (places, tags.into());
    (model, document)
}

fn check_one_query(cluster: &Cluster, entities: &BTreeMap<String, Model>, rng: &mut fastrand::Rng) {
    let mut query = Query::new("campaign").limit(rng.u32(1..14));
    query.prefix = rng.choice(["", "", "", "k1"]).unwrap().to_owned();
    let mut expected: Vec<&String> = entities.keys().filter(|key| key.starts_with(&query.prefix)).collect();
    for nth in 0..rng.u8(1..4) {
        // An index serves the first eight operators.
        let operators = [
            "=", "=", "<", "<=", ">", ">=", "exists", "contains", "!=", "lacks", "missing",
        ];
        let op = operators[rng.usize(..if nth == 0 { 8 } else { 11 })];
        let field = if matches!(op, "contains" | "lacks") {
            0
        } else {
            rng.usize(..5)
        };
        let (place, value) = draw(field, rng);
        query = query.filter(match op {
            "contains" | "lacks" => format!("tags {op} {value}"),
            "exists" | "missing" => format!("{} {op}", PATHS[field]),
            _ => format!("{} {op} {value}", PATHS[field]),
        });
        expected.retain(
            |&key| match (op, entities[key].places[field].map(|own| own.cmp(&place))) {
                ("contains" | "lacks", _) => entities[key].tags.contains(&place) == (op == "contains"),
                (_, None) => matches!(op, "!=" | "missing"),
                (_, Some(Ordering::Less)) => matches!(op, "<" | "<=" | "!=" | "exists"),
                (_, Some(Ordering::Equal)) => matches!(op, "=" | "<=" | ">=" | "exists"),
                (_, Some(Ordering::Greater)) => matches!(op, ">" | ">=" | "!=" | "exists"),
            },
        );
    }
    let sort: Vec<(usize, bool)> = (0..rng.u8(..3)).map(|_| (rng.usize(..5), rng.bool())).collect();
    let names = sort
        .iter()
        .map(|&(field, down)| format!("{}{}", if down { "-" } else { "" }, PATHS[field]));
    query.sort = names.collect::<Vec<_>>().join(",");
    let rank = |key: &String| -> Vec<i64> {
        let place = |field: usize| entities[key].places[field].map_or(-1, |place| place as i64);
        sort.iter()
            .map(|&(field, down)| if down { -place(field) } else { place(field) })
            .collect()
    };
    let mut found = cluster.keys_of(query.clone()).unwrap();
    assert!(found.is_sorted_by_key(rank), "{query:?}: {found:?}");
    match cluster.keys_of(query.clone().index_only(&[])) {
        Ok(mut keys) => {
            assert!(keys.is_sorted_by_key(rank), "{query:?}: {keys:?}");
            keys.sort();
            assert_eq!(Vec::from_iter(&keys), expected, "index only: {query:?}");
        }
        Err(failure) => assert!(format!("{failure:?}").contains("does not include"), "{failure:?}"),
    }
    found.sort();
    assert_eq!(found.iter().collect::<Vec<_>>(), expected, "{query:?}");
    found.reverse();
    assert_eq!(cluster.keys_of(query.clone().sort("-key")).unwrap(), found, "{query:?}");
}

fn write_some(cluster: &mut Cluster, entities: &mut BTreeMap<String, Model>, rng: &mut fastrand::Rng) {
    let mut writes = Vec::new();
    for key in (0..60).map(|n| format!("k{n}")) {
        if rng.u8(..8) == 0 && entities.remove(&key).is_some() {
            writes.push((key, Value::Null));
        } else if rng.bool() {
            let (model, document) = draw_entity(rng);
            entities.insert(key.clone(), model);
            writes.push((key, document));
        }
    }
    cluster.write_all("campaign", writes);
}

fn check_queries(cluster: &Cluster, entities: &BTreeMap<String, Model>, round: u64) {
    isx_property::check(0..u64::MAX, |seed| {
        let mut rng = fastrand::Rng::with_seed(seed ^ round);
        (0..4).for_each(|_| check_one_query(cluster, entities, &mut rng));
    });
}

#[test]
fn queries_return_what_a_scan_returns_while_indexes_convert() {
    let mut rng = fastrand::Rng::with_seed(55);
    let (mut cluster, mut entities) = (Cluster::at_level(2), BTreeMap::new());
    cluster.run(200);
    cluster.declare_indexes(SCHEMA);
    let has_sessions = |cluster: &Cluster| cluster.rows_of_pairs().contains(&RowKind::Source);
    // The messages are applied, but their sessions stay open.
    cluster.loses_receipts = true;
    write_some(&mut cluster, &mut entities, &mut rng);
    cluster.run(200);
    check_queries(&cluster, &entities, 0);

    cluster.upgrade();
    write_some(&mut cluster, &mut entities, &mut rng);
    cluster.loses_receipts = false;
    cluster.wait_for(|cluster| !cluster.rows_of_pairs().contains(&RowKind::Outbox));
    assert!(has_sessions(&cluster));
    check_queries(&cluster, &entities, 1);

    cluster.wait_for(|cluster| cluster.rows_of_pairs().is_empty());
    write_some(&mut cluster, &mut entities, &mut rng);
    assert!(!has_sessions(&cluster));
    check_queries(&cluster, &entities, 2);
}

#[test]
fn queries_return_what_a_scan_returns() {
    let mut rng = fastrand::Rng::with_seed(35);
    let (mut cluster, mut entities) = (Cluster::conducted(1), BTreeMap::new());
    for round in 0..4 {
        write_some(&mut cluster, &mut entities, &mut rng);
        match round {
            0 => cluster.apply_schemas(&[&format!("{SCHEMA}{INCLUDES}")]),
            1 => {
                for (name, at) in [
                    ("text", "xx"),
                    ("count", "8"),
                    ("a", "a!,8"),
                    ("b", "t"),
                    ("time", "~t11"),
                ] {
                    cluster.split_service(&index::service_of("campaign", name), at);
                }
            }
            // Deleted entries stop nominating their entities.
            _ => cluster.run(100),
        }
        cluster.until_rebuilt();
        check_queries(&cluster, &entities, round);
    }
    let descending = cluster.keys_of(Query::new("campaign").sort("-key").limit(7)).unwrap();
    assert!(descending.iter().eq(entities.keys().rev()));
}

const ADS: &str = r#"service = "campaign"
fields.advertiser.type = "string"
fields.status.type = "string"
fields.spend.type = "integer"
index.top.fields = ["advertiser", "status", "-spend"]
"#;

fn ad(spend: u64) -> Value {
    json!({"advertiser": "a", "status": "active", "spend": spend})
}

fn top() -> Query {
    matching("advertiser=a")
        .filter("status=active")
        .sort("-spend")
        .limit(20)
}

/// Stores rows directly, which is much faster than writing. Campaign N has spent N * 1,000. The best 30 got there in `steps` steps.
fn with_campaigns(schema: &str, count: u64, steps: u64) -> Cluster {
    let mut cluster = Cluster::conducted(1);
    cluster.apply_schemas(&[schema]);
    cluster.until_rebuilt();
    let schema = Schema::parse(schema).unwrap();
    let rows = &mut cluster.nodes.get_mut(&NodeId(1)).unwrap().1;
    let mut store = |service: &str, key: &str, document: &str| {
        let head = Head {
            version: 1,
            exists: !document.is_empty(),
            document: document.to_owned().into(),
            ..Head::default()
        };
        rows.0
            .insert(row_key(&Position::new(service, key), RowKind::Head, &[]), head.encode());
    };
    for n in 0..count {
        for step in 0..if n + 30 < count { 1 } else { steps } {
            let (key, json) = (format!("c{n}"), ad(n * 1_000 - step).to_string());
            for value in schema
                .index("top")
                .unwrap()
                .entry_values(&Document::parse(json.as_bytes()).unwrap())
            {
                store(
                    "campaign.by-top",
                    &index::entry_key(&value, &key),
                    if step == 0 { "{}" } else { "" },
                );
            }
            if step == 0 {
                store("campaign", &key, &json);
            }
        }
    }
    cluster
}

#[test]
fn the_top_20_cost_the_same_with_ten_times_the_campaigns_and_deleted_entries() {
    for schema in [ADS, &ADS.replace("-spend", "spend")] {
        let [small, large] = [(500, 30), (5_000, 300)].map(|(count, steps)| {
            let cluster = with_campaigns(schema, count, steps);
            let [first, later] = [(); 2].map(|()| {
                let mut leaders = cluster.leaders();
                let keys = leaders.run(&top()).unwrap().items.into_iter().map(|item| item.key);
                assert!(keys.eq((count - 20..count).rev().map(|n| format!("c{n}"))));
                leaders.rows
            });
            assert!(
                first > 19 * steps as usize,
                "only the first query reads the deleted entries"
            );
            later
        });
        assert!(small < 100 && large < 100, "{small} and {large} rows");
    }
}

#[test]
fn an_entry_is_found_among_deleted_ones_that_were_skipped_before() {
    let mut cluster = with_campaigns(ADS, 40, 50);
    assert_eq!(cluster.keys_of(top()).unwrap()[..2], ["c39", "c38"]);
    cluster.write_all("campaign", [("new".to_owned(), ad(38_980))]);
    assert_eq!(cluster.keys_of(top()).unwrap()[..3], ["c39", "new", "c38"]);
}

#[test]
fn an_entity_is_ranked_by_its_document_while_its_new_entry_is_on_its_way() {
    let mut cluster = with_campaigns(&ADS.replace("-spend", "spend"), 3, 1);
    // The old entry can be deleted, but the shard of the new one takes no messages.
    let shard = cluster.split_service("campaign.by-top", "a!,active!,8000000000001");
    let freeze = Request::HoldShard {
        shard,
        for_ms: 60_000,
        id: RequestId(1),
        dry_run: false,
    };
    assert!(matches!(cluster.ask(1, freeze), Response::Shard(_)));
    cluster.write_all("campaign", [("c1".to_owned(), ad(9_000))]);
    assert_eq!(cluster.keys_of(top()).unwrap(), ["c1", "c2", "c0"]);
}

#[test]
fn an_index_only_query_reads_only_entities_whose_fields_are_too_large() {
    let schema = format!("{ADS}fields.name.type = 'string'\nfields.note.type = 'string'\n");
    let mut cluster = with_campaigns(&schema, 0, 0);
    let named = |spend, name: &str| json!({"advertiser": "a", "status": "active", "spend": spend, "name": name});
    let put = |cluster: &mut Cluster, key: &str, mut document: Value| {
        document["note"] = json!("not included");
        cluster.write_all("campaign", [(key.to_owned(), document)]);
    };
    let read = |cluster: &Cluster| {
        let mut leaders = cluster.leaders();
        let items = leaders.run(&top().index_only(&["name"])).unwrap().items;
        let entities = cluster.leaders().run(&top()).unwrap().items;
        assert!(
            items
                .iter()
                .map(|item| item.updated_ms)
                .eq(entities.iter().map(|item| item.updated_ms))
        );
        let parse = |item: &ListItem| (item.version, serde_json::from_slice::<Value>(&item.document).unwrap());
        (Vec::from_iter(items.iter().map(parse)), leaders.entity_reads)
    };
    put(&mut cluster, "old", named(2, "x"));
    cluster.apply_schemas(&[&format!("{schema}index.top.include = ['name']")]);
    cluster.until_rebuilt();
    put(&mut cluster, "new", named(1, "y"));
    assert_eq!(read(&cluster), (vec![(1, named(2, "x")), (1, named(1, "y"))], 0));
    let long = "z".repeat(1_024);
    for (version, name, reads) in [(2, "\"}", 0), (3, &long, 1), (4, "z", 0)] {
        put(&mut cluster, "new", named(1, name));
        assert_eq!(
            read(&cluster),
            (vec![(1, named(2, "x")), (version, named(1, name))], reads)
        );
    }
    for query in [
        top().index_only(&["note"]),
        top().filter("note=a").index_only(&[]),
        top().sort("note").index_only(&[]),
    ] {
        let failure = format!("{:?}", cluster.keys_of(query).unwrap_err());
        assert!(failure.contains("campaign.by-top does not include `note`"), "{failure}");
    }
}

#[test]
fn bad_queries_name_the_place() {
    let cluster = with_campaigns(ADS, SORTED_MAX as u64 + 1, 1);
    let mut foreign = top().sort("spend");
    foreign.resume = cluster.leaders().run(&top()).unwrap().next;
    for (query, text) in [
        (matching("spent>5"), "no field `spent`"),
        (matching("top=5"), "no field `top`"),
        (matching("spend>much"), "is a string, not an integer"),
        (matching("spend==5"), "`==` is written `=`"),
        (matching("spend>5"), "there is one over (advertiser, status, -spend)"),
        (top().filter("status contains a"), "`status` is not a list"),
        (top().sort("-spent"), "sort: campaign has no field `spent`"),
        (matching("advertiser=a").sort("spend"), "more than 10000 entities"),
        (Query::new("campaign").index_only(&[]), "needs a condition or an order"),
        (foreign, "Continuation"),
    ] {
        let failure = format!("{:?}", cluster.keys_of(query).unwrap_err());
        assert!(failure.contains(text), "{failure}");
    }
}

impl Cluster {
    /// The keys of one page or its error, and how often the query asked the directory.
    fn cached_query(&self, cache: &IndexCache, seconds: u64, condition: &str) -> (String, usize) {
        let mut leaders = self.leaders();
        leaders.cache = Some((cache, Duration::from_secs(seconds)));
        let text = match leaders.run(&matching(condition)) {
            Ok(page) => Vec::from_iter(page.items.into_iter().map(|item| item.key)).join(" "),
            Err(failure) => format!("{failure:?}"),
        };
        (text, leaders.directory_reads)
    }
}

const TEXT_INDEX: &str =
    "service = 'campaign'\nfields.at = { type = 'string', index = true }\nfields.n.type = 'integer'";

fn with_text_index() -> Cluster {
    let mut cluster = Cluster::conducted(3);
    cluster.apply_schemas(&[TEXT_INDEX]);
    cluster.wait_for(|cluster| cluster.directory().rebuilds.is_empty());
    let at = json!({"at": "2030-01-01T01:00:00+01:00", "n": 1});
    cluster.write_all("campaign", ["a", "z"].map(|key| (key.to_owned(), at.clone())));
    cluster.split_service("campaign", "m");
    cluster.run(40);
    cluster
}

#[test]
fn a_repeated_query_does_not_ask_the_directory() {
    let (cluster, cache) = (with_text_index(), IndexCache::default());
    let query = |seconds, condition| cluster.cached_query(&cache, seconds, condition);
    assert_eq!(query(0, "at>2030"), ("a z".to_owned(), 1));
    assert_eq!(query(1, "at>2030"), ("a z".to_owned(), 0));
    assert_eq!(query(9, "at<2030"), (String::new(), 0));
    assert_eq!(query(10, "at>2030"), ("a z".to_owned(), 1));
    assert_eq!(query(11, "at>2030"), ("a z".to_owned(), 0));
}

/// Each schema changes what the query means, or whether an index serves it. Every tick of the rebuild gets a cache of the old schema.
#[test]
fn a_cached_schema_never_hides_entities() {
    for (schema, condition) in [
        (
            TEXT_INDEX.replace("string", "timestamp"),
            "at=2030-01-01T01:00:00+01:00",
        ),
        (TEXT_INDEX.replace("true", "false"), "at>2030"),
        (format!("{TEXT_INDEX}\nfields.n.index = true"), "n=1"),
    ] {
        let mut cluster = with_text_index();
        let caches = Vec::from_iter((0..120).map(|_| IndexCache::default()));
        caches
            .iter()
            .for_each(|cache| _ = cluster.cached_query(cache, 0, "at>2030"));
        cluster.apply_schemas(&[&schema]);
        let mut answers = Vec::new();
        for cache in &caches {
            let fresh = cluster.cached_query(&IndexCache::default(), 0, condition).0;
            let cached = cluster.cached_query(cache, 0, condition).0;
            assert!(
                cached == fresh || cached == "a z",
                "{schema}: {cached} instead of {fresh}"
            );
            answers = vec![cached, fresh];
            cluster.run(1);
        }
        assert!(cluster.directory().rebuilds.is_empty());
        assert_eq!(answers[0], answers[1], "{schema}");
    }
}
