//! Deleted entities and expired requests: what they cost, when they go, and what their floors preserve.
use super::*;
use crate::replica::Replica;
use isx_protocol::change::Since;
use isx_protocol::commit::Commit;
use isx_protocol::key::RowKind;
use isx_protocol::operator::Order;
use isx_protocol::request::{ChangeContent, Written};
use isx_state::budget::Budgeted;
use serde_json::{Value, json};

struct Service {
    cluster: Cluster,
    requests: u128,
    /// The id that a library has made for each request.
    ids: BTreeMap<u128, RequestId>,
}

impl Service {
    fn new(after_ms: Option<u64>) -> Self {
        let mut cluster = Cluster::with(1, true);
        cluster.run(100);
        assert!(matches!(cluster.ask(1, commits::set_schema()), Response::Schemas(_)));
        let order = Order::SetRetention {
            service: "campaign".into(),
            after_ms,
        };
        assert_eq!(
            cluster.ask(
                1,
                Request::Order {
                    order,
                    id: RequestId(8),
                    dry_run: false
                }
            ),
            Response::Asked
        );
        cluster.run(40);
        Self {
            cluster,
            requests: 0,
            ids: BTreeMap::new(),
        }
    }

    #[track_caller]
    fn commit(&mut self, key: &str, commit: Value) -> Written {
        self.requests += 1;
        let change = Change::Commit(Commit::from_json(commit.to_string().as_bytes()).unwrap());
        let write = Write {
            service: "campaign".into(),
            key: key.into(),
            id: *self
                .ids
                .entry(self.requests)
                .or_insert(RequestId::timed(self.cluster.clock().wall_ms, self.requests as u64)),
            condition: Condition::Always,
            change,
        };
        match self.cluster.ask(1, Request::write(write, None)) {
            Response::Written(written) => written,
            other => panic!("{other:?}"),
        }
    }

    fn put(&mut self, key: &str) -> u64 {
        self.commit(key, json!({"put": {}})).version
    }

    fn delete(&mut self, key: &str) -> Written {
        self.commit(key, json!({"delete": true}))
    }

    /// Reserves and confirms 10 of `holder`'s budget, and returns the reservation's number.
    fn spend(&mut self, key: &str) -> u64 {
        let item = json!({"holder": "campaign/holder", "resource": "budget", "amount": 10, "ttlSeconds": 60});
        let number = self.commit(key, json!({"reserve": [item]})).sent[0].operation.unwrap();
        self.commit(key, json!({"confirm": [{"reservation": number}]}));
        self.cluster.run(10);
        number
    }

    fn wait(&mut self, secs: u64) {
        self.cluster.now = self.cluster.now + Span::secs(secs);
        self.cluster.run(100);
    }

    fn rows(&self, key: &str) -> Vec<RowKind> {
        let rows = self.cluster.nodes[&NodeId(1)].1.0.keys().filter_map(split_row_key);
        rows.filter(|(entity, ..)| *entity == Position::new("campaign", key))
            .filter_map(|(_, kind, _)| RowKind::of(kind))
            .collect()
    }

    #[track_caller]
    fn reclaim(&mut self, key: &str) -> u64 {
        let version = self.delete(key).version;
        self.wait(1_000);
        assert_eq!(self.rows(key), []);
        version
    }

    fn replica(&mut self) -> (&mut Replica, &Rows) {
        let (node, rows) = self.cluster.nodes.get_mut(&NodeId(1)).unwrap();
        (node.group.shards.replicas.get_mut(&ShardId(1)).unwrap(), rows)
    }

    /// The entities that a listing finds, and the rows that it reads.
    fn list(&mut self, backward: bool) -> (usize, usize) {
        let (replica, rows) = self.replica();
        let (rows, mut found) = (Budgeted::new(rows), 0);
        let stop = replica.walk_heads(KeyRange::all_of("campaign"), backward, 0, &rows, &mut |_, _| {
            found += 1;
            true
        });
        assert_eq!(stop, Ok(None));
        (found, rows.looked_at().0)
    }
}

#[test]
fn a_deleted_entity_stays_for_its_retention_time() {
    for (after_ms, rows_in_the_end) in [(None, 1), (Some(3_600_000), 0)] {
        let mut service = Service::new(after_ms);
        service.put("a");
        service.delete("a");
        service.wait(3_500);
        assert_eq!(service.rows("a"), [RowKind::Head]);
        service.wait(1_000);
        assert_eq!(service.rows("a").len(), rows_in_the_end);
        assert_eq!(service.put("a"), 3);
    }
}

#[test]
fn a_short_retention_keeps_requests_that_may_be_retried() {
    let mut service = Service::new(Some(1_000));
    service.put("a");
    service.delete("a");
    service.wait(590);
    service.requests = 0;
    assert_eq!(service.put("a"), 1, "a retry was applied again");
}

#[test]
fn floors_follow_splits_and_merges() {
    let mut service = Service::new(Some(1_000));
    service.put("x");
    let first = service.reclaim("x");
    service.cluster.split("m", 100);
    assert!(service.put("x") > first, "a version went back");
    let second = service.reclaim("x");
    service.cluster.merge("a", "x", 200);
    assert!(service.put("x") > second, "a version went back");
}

#[test]
fn a_reclaimed_requester_does_not_repeat_a_reservation_number() {
    let mut service = Service::new(Some(1_000));
    service.put("holder");
    service.put("a");
    let first = service.spend("a");
    service.reclaim("a");
    service.put("a");
    assert!(service.spend("a") > first, "a number was used again");
}

#[test]
fn a_new_holder_refuses_refunds_of_a_reclaimed_one() {
    let mut service = Service::new(Some(1_000));
    service.put("holder");
    service.put("a");
    let old = service.spend("a");
    service.reclaim("holder");
    service.put("holder");
    for (number, refunded) in [(old, 0), (service.spend("a"), 10)] {
        service.commit("a", json!({"refund": [{"reservation": number}]}));
        service.cluster.run(10);
        let found =
            isx_state::entity::pools::outcomes::list(&Position::new("campaign", "a"), &[number], service.replica().1)
                .unwrap();
        assert_eq!(found.items[0].refunded, refunded, "a wrong refund");
    }
}

#[test]
fn a_watcher_that_may_have_missed_a_delete_must_start_again() {
    let mut service = Service::new(Some(1_000));
    let empty = service.replica().0.place();
    service.put("a");
    service.reclaim("a");
    service.put("b");
    service.replica().0.changes = crate::replica::changes::Changes::behind(empty + 3);
    let outcomes = [0, empty, empty + 1, empty + 2].map(|after| {
        let ranges = vec![Since {
            range: KeyRange::all_of("campaign"),
            after: Some(after),
        }];
        match service.cluster.ask(
            1,
            Request::Changes {
                ranges,
                limit: 10,
                content: ChangeContent::Keys,
                wait_ms: 0,
            },
        ) {
            Response::Changed(changed) => Ok(changed.items.len()),
            Response::Error(error) => Err(error.code),
            other => panic!("{other:?}"),
        }
    });
    assert_eq!(
        outcomes,
        [Ok(1), Err(Code::NoService), Err(Code::NoService), Ok(1)],
        "a delete was missed"
    );
}

#[test]
fn listings_skip_request_rows_which_expire_without_a_write() {
    let mut service = Service::new(None);
    (0..400).for_each(|n| _ = service.put(["a", "b"][n % 2]));
    service.wait(500);
    assert_eq!(
        service
            .rows("a")
            .iter()
            .filter(|kind| **kind == RowKind::Request)
            .count(),
        196
    );
    for backward in [false, true] {
        assert!(matches!(service.list(backward), (2, ..30)));
    }
    service.wait(500);
    assert_eq!(
        (service.rows("a"), service.replica().0.residue()),
        (vec![RowKind::Head], Default::default())
    );
}

#[test]
fn the_first_listing_skips_deleted_entities() {
    let mut service = Service::new(None);
    service.put("z");
    for key in (1_000..1_600).map(|n| n.to_string()) {
        service.put(&key);
        service.delete(&key);
    }
    service.wait(1);
    assert!(matches!(service.list(false), (1, ..66)));
    service.put("1300");
    assert_eq!([service.list(false), service.list(true)], [(2, 2); 2]);
}
