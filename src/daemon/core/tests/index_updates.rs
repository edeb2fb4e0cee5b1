//! Updates of index entries: what they save, and each step of the argument in docs/internals/message-protocol.md.
use serde_json::{Value, json};

use super::*;
use isx_protocol::activity::{ActivityAction, ActivityFilter};
use isx_protocol::key::{RowKind, row_key};
use isx_protocol::op::Settings;
use isx_protocol::operator::Order;
use isx_protocol::parcel::Content;
use isx_state::backup::record::Record;
use isx_state::entity::document::packing::decode_head;

const INDEX: &str = "campaign.by-state";
const SCHEMA: &str = "service = 'campaign'\nfields.state = { type = 'string', index = true }";

/// Node 1 leads the entity `c`, and node 2 the index.
struct Indexed(Cluster);

fn entry(state: &str) -> Position {
    Position::new(INDEX, &format!("{state} c"))
}

impl Cluster {
    /// The kinds of the rows that messages and updates leave until they are settled.
    pub(super) fn rows_of_pairs(&self) -> Vec<RowKind> {
        let rows = self.nodes[&NodeId(1)].1.0.keys().filter_map(split_row_key);
        let kinds = rows.filter_map(|(_, kind, _)| RowKind::of(kind));
        kinds
            .filter(|kind| {
                matches!(
                    kind,
                    RowKind::Partner | RowKind::Source | RowKind::Outbox | RowKind::Tally
                )
            })
            .collect()
    }

    /// Freezes a shard, or thaws it with a time of 0.
    pub(super) fn hold_shard(&mut self, shard: ShardId, for_ms: u64) {
        let id = self.fresh_id(0);
        assert!(matches!(
            self.ask(
                1,
                Request::HoldShard {
                    shard,
                    for_ms,
                    id,
                    dry_run: false
                }
            ),
            Response::Shard(_)
        ));
    }
}

impl Indexed {
    fn on(mut cluster: Cluster) -> Self {
        cluster.run(200);
        let settings = Settings {
            auto_rebalance: false,
            ..Settings::default()
        };
        cluster.ask(
            1,
            Request::SetSettings {
                settings,
                id: RequestId(1),
                dry_run: false,
            },
        );
        cluster.declare_indexes(SCHEMA);
        let mut indexed = Self(cluster);
        indexed.lead(indexed.0.holder("c").id, 1);
        indexed.lead(indexed.index_shard(), 2);
        indexed
    }

    fn new() -> Self {
        Self::on(Cluster::with(3, true))
    }

    fn index_shard(&self) -> ShardId {
        self.0.map_of(1).find(&entry("a")).unwrap().id
    }

    fn lead(&mut self, shard: ShardId, node: u64) {
        self.0.ask(
            node,
            Request::TransferLeader {
                shard,
                to: NodeId(node),
                dry_run: false,
            },
        );
        self.0.run(24);
        assert_eq!(self.0.leader_node(shard), NodeId(node));
    }

    /// All writes get the same wall clock.
    fn set(&mut self, states: &[&str]) {
        let writes = states.iter().map(|state| ("c".to_owned(), json!({"state": state})));
        self.0.write_all("campaign", writes);
    }

    fn change(&mut self, change: Change) -> Response {
        let id = self.0.fresh_id(0);
        self.0.ask(
            1,
            Request::write(
                Write {
                    id,
                    ..Write::new("campaign", "c", change)
                },
                None,
            ),
        )
    }

    fn operate(&mut self, action: ActivityAction) -> Response {
        let (with, by, because) = (entry("a"), "test".to_owned(), "test".to_owned());
        self.change(Change::Activity {
            with,
            action,
            by,
            because,
        })
    }

    fn parcels(&self) -> Vec<Parcel> {
        self.0.batches.iter().flat_map(|(_, parcels)| parcels.clone()).collect()
    }

    fn deliver(&mut self, parcel: Parcel) {
        let (shard, parcels) = (self.index_shard(), vec![parcel]);
        let leader = self.0.leader_node(shard);
        let (from, messages) = (
            NodeId(leader.0 % 3 + 1),
            vec![Message::Deliver { id: 0, shard, parcels }],
        );
        self.0.inbox.push_back((leader, Input::Received { from, messages }));
        self.0.run(4);
    }

    /// Checks the settled index, also after a late copy of each parcel.
    #[track_caller]
    fn assert_stays(&mut self, state: &str) {
        self.0.wait_for(|cluster| cluster.rows_of_pairs().is_empty());
        let expected = [format!("{state} c")];
        assert_eq!(self.0.entries(INDEX), expected, "an update was lost");
        assert!(!self.parcels().is_empty());
        for parcel in self.parcels() {
            self.deliver(parcel);
            assert_eq!(self.0.entries(INDEX), expected, "a late copy took effect");
        }
    }

    fn reclaim_a(&mut self) {
        let order = Order::SetRetention {
            service: "campaign".into(),
            after_ms: Some(60_000),
        };
        assert_eq!(
            self.0.ask(
                1,
                Request::Order {
                    order,
                    id: RequestId(8),
                    dry_run: false
                }
            ),
            Response::Asked
        );
        self.0.run(40);
        self.0.now = self.0.now + Span::secs(1_000);
        let row = row_key(&entry("a"), RowKind::Head, &[]);
        self.0
            .wait_for(|cluster| !cluster.nodes[&NodeId(1)].1.0.contains_key(&row));
    }

    /// Puts the entry of `a` again, as a leader would whose clock is a day ahead.
    fn put_from_the_future(&mut self) {
        let mut parcel = self.parcels().remove(0);
        let Content::Update { update, .. } = &mut parcel.content else {
            panic!("{parcel:?}")
        };
        update.version += 86_400_000_000;
        self.0.batches.push((0, vec![parcel.clone()]));
        self.deliver(parcel);
    }
}

#[test]
fn a_changed_value_takes_two_parcels_and_no_session() {
    let mut indexed = Indexed::new();
    indexed.set(&["a"]);
    indexed.set(&["b"]);
    assert_eq!(indexed.0.rows_of_pairs(), []);
    assert_eq!(indexed.parcels().len(), 3);
    let head = &indexed.0.nodes[&NodeId(2)].1.0[&row_key(&entry("a"), RowKind::Head, &[])];
    assert_eq!(decode_head(b"", head).unwrap().past, []);
    indexed.assert_stays("b");
}

#[test]
fn a_busy_shard_gathers_its_updates() {
    let mut indexed = Indexed::new();
    for n in 0..100 {
        let put = Change::Put(json!({"state": n.to_string()}).to_string().into());
        let request = Request::write(
            Write {
                id: indexed.0.fresh_id(n),
                ..Write::new("campaign", "c", put)
            },
            None,
        );
        let (session, principal) = (
            SessionId(1),
            Principal {
                from: None,
                name: "test".into(),
                role: Role::Writer,
            },
        );
        let asked = Input::Asked {
            session,
            tag: n as u64,
            timeout_ms: 5_000,
            principal,
            request,
            bytes: 0,
        };
        indexed.0.inbox.push_back((NodeId(1), asked));
        indexed.0.deliver();
        // With an equal clock, a delete would need a second round to outrank its put.
        indexed.0.wall_offset_ms += 1;
    }
    for (_, response) in indexed.0.answers.drain(..) {
        assert!(matches!(response, Response::Written(_)), "{response:?}");
    }
    assert_eq!(indexed.parcels().len(), 16);
    let batches = indexed.0.batches.len();
    indexed.0.run(1);
    assert_eq!(indexed.0.batches.len(), batches + 1);
    assert_eq!(indexed.0.entries(INDEX), ["99 c"]);
}

#[test]
fn an_answer_acknowledges_no_later_update() {
    let mut indexed = Indexed::new();
    indexed.0.is_far = true;
    // Each write is applied while the update before it is under way.
    for state in ["a", "b"] {
        let put = Change::Put(json!({"state": state}).to_string().into());
        assert!(matches!(indexed.change(put), Response::Written(_)));
    }
    indexed.0.run(40);
    indexed.0.is_far = false;
    indexed.assert_stays("b");
}

#[test]
fn an_update_outranks_the_one_that_it_replaces() {
    let mut indexed = Indexed::new();
    indexed.0.hold_shard(indexed.index_shard(), 60_000);
    indexed.0.wall_offset_ms = 1_000;
    indexed.set(&["a"]);
    indexed.0.wall_offset_ms = 0;
    indexed.set(&["b"]);
    indexed.0.hold_shard(indexed.index_shard(), 0);
    indexed.assert_stays("b");
}

#[test]
fn an_update_overtakes_a_version_from_the_future() {
    let mut indexed = Indexed::new();
    indexed.set(&["a"]);
    indexed.put_from_the_future();
    indexed.set(&["b"]);
    indexed.assert_stays("b");
}

#[test]
fn a_reclaimed_entry_does_not_come_back() {
    let mut indexed = Indexed::new();
    indexed.set(&["a"]);
    indexed.put_from_the_future();
    indexed.set(&["b"]);
    indexed.reclaim_a();
    indexed.assert_stays("b");
    // The shard's floor is now ahead of the clock.
    indexed.set(&["c"]);
    indexed.assert_stays("c");
}

#[test]
fn a_message_does_not_revive_an_entry_that_an_update_has_deleted() {
    let mut indexed = Indexed::on(Cluster::at_level(2));
    indexed.set(&["a"]);
    indexed.assert_stays("a");
    indexed.0.upgrade();
    indexed.set(&["b"]);
    indexed.reclaim_a();
    indexed.assert_stays("b");
}

#[test]
fn messages_from_before_a_finalize_precede_later_changes() {
    let mut indexed = Indexed::on(Cluster::at_level(2));
    indexed.set(&["a"]);
    indexed.0.hold_shard(indexed.index_shard(), 60_000);
    indexed.set(&["b"]);
    indexed.0.upgrade();
    indexed.set(&["c", "a"]);
    indexed.0.hold_shard(indexed.index_shard(), 0);
    indexed.assert_stays("a");
    indexed.set(&["b"]);
    assert_eq!(indexed.0.rows_of_pairs(), [], "the pairs no longer use sessions");
    indexed.assert_stays("b");
}

#[test]
fn a_pending_update_is_listed_and_backed_up_and_outlasts_its_leader() {
    let mut indexed = Indexed::new();
    indexed.0.hold_shard(indexed.index_shard(), 60_000);
    indexed.set(&["a", "b", "a"]);
    assert_eq!(indexed.0.rows_of_pairs(), [RowKind::Partner; 2]);
    let messages = &indexed.0.nodes[&NodeId(1)].0.group.messages;
    assert_eq!(
        messages.outstanding(indexed.0.holder("c").id).0,
        2,
        "replaced updates count for no limit"
    );
    let range = KeyRange::all_of("campaign");
    let (from, to, filter) = (range.start.clone(), range.end.clone(), ActivityFilter::Pending);
    let listed = indexed.0.ask(
        1,
        Request::ListActivities {
            from,
            to,
            after: None,
            filter,
            limit: 9,
        },
    );
    let Response::ActivitiesListed { items, .. } = listed else {
        panic!("{listed:?}")
    };
    let lags = items
        .iter()
        .map(|item| (item.sends.next - 1, item.sends.oldest_ms.is_some()));
    assert!(lags.eq([(3, true), (2, true)]), "{items:?}");

    assert!(matches!(indexed.operate(ActivityAction::Skip), Response::Error(error) if error.code == Code::BadRequest));
    assert!(matches!(indexed.operate(ActivityAction::Park), Response::Written(_)));
    let [(start, end), _] = range.row_ranges();
    for (row, value) in indexed.0.nodes[&NodeId(1)].1.0.range(start..end) {
        let line = isx_state::backup::json::line(&Record::from_row(row, value).unwrap());
        let restored = Record::parse(&line, &range).unwrap().into_row(&range, 0, 0);
        assert_eq!(restored, (row.clone(), value.clone()));
    }
    let shard = indexed.0.split_service("campaign", "b");
    indexed.lead(shard, 3);
    indexed.0.hold_shard(indexed.index_shard(), 0);
    indexed.0.wait_for(|cluster| cluster.rows_of_pairs().len() == 1);
    assert_eq!(indexed.0.entries(INDEX), [""; 0], "the parked update was sent");
    assert!(matches!(indexed.operate(ActivityAction::Unpark), Response::Written(_)));
    indexed.assert_stays("a");
}

#[test]
fn a_rebuild_waits_for_its_updates() {
    let mut indexed = Indexed::new();
    indexed.0.apply_schemas(&[&SCHEMA.replace("true", "false")]);
    indexed.0.run(40);
    indexed.set(&["a"]);
    indexed.0.hold_shard(indexed.index_shard(), 10_000);
    indexed.0.apply_schemas(&[SCHEMA]);
    indexed.0.until_rebuilt();
    assert_eq!(indexed.0.entries(INDEX), ["a c"], "the rebuild ended early");
}

#[test]
fn an_update_for_a_dropped_index_is_given_up() {
    let mut indexed = Indexed::new();
    indexed.set(&["a"]);
    indexed.0.loses_receipts = true;
    indexed.0.write_all("campaign", [("c".to_owned(), Value::Null)]);
    indexed.0.apply_schemas(&[&SCHEMA.replace("true", "false")]);
    let (name, number) = (INDEX.to_owned(), indexed.0.directory().map.services[INDEX].number);
    assert_eq!(
        indexed.0.ask(
            1,
            Request::DropService {
                name,
                number,
                dry_run: false,
                id: RequestId(9)
            }
        ),
        Response::Asked
    );
    indexed
        .0
        .wait_for(|cluster| !cluster.directory().map.services.contains_key(INDEX));
    assert_eq!(indexed.0.rows_of_pairs(), [RowKind::Partner]);
    indexed.0.wait_for(|cluster| cluster.rows_of_pairs().is_empty());
}
