//! Client records that end and come back. The simulator has too few clients to fill a shard's records.
use super::*;
use isx_protocol::client_record::RequestIds;
use isx_protocol::key::RowKind;
use isx_state::limits::{HEAD_REQUESTS_MAX, REQUEST_DEDUP};

/// Keys on both sides of `m`.
const LEFT: &str = "c";
const RIGHT: &str = "p";
/// Long enough for a record to end.
const SILENCE: Span = Span(REQUEST_DEDUP.0 * 5 / 2);
const YEARS: Span = Span::secs(3 * 365 * 86_400);
/// Enough for the entity to forget the first of them.
const WRITES: usize = 2 * HEAD_REQUESTS_MAX;
/// More than a shard has records.
const CROWD: u64 = 1_100;

impl Cluster {
    /// Writes one after the other, as the client library does.
    fn put_numbered(&mut self, ids: &mut RequestIds, key: &str) -> Vec<RequestId> {
        let put = |_| {
            let id = ids.begin(|| unreachable!("it has numbers left"));
            let answer = self.put(1, id.0, key);
            let is_new = matches!(&answer, Response::Written(written) if !written.repeated);
            assert!(is_new, "{answer:?}");
            ids.answered(id);
            id
        };
        let ids = (0..WRITES).map(put).collect();
        // The followers apply the last one.
        self.run(5);
        ids
    }

    /// Clients from this number on write to the shard of `key`.
    fn crowd(&mut self, key: &str, first: u64) {
        let shard = self.holder(key).id;
        for (node, _) in self.nodes.values_mut() {
            let replica = node.group.shards.replicas.get_mut(&shard).expect("one on every node");
            for client in first..first + CROWD {
                replica.note_client(RequestIds::new(client).begin(|| 0));
            }
        }
    }

    fn has_record_of(&self, id: RequestId, key: &str) -> bool {
        let replica = &self.nodes[&NodeId(1)].0.group.shards.replicas[&self.holder(key).id];
        replica.clients.has_answer(id)
    }

    fn request_rows(&self) -> usize {
        let rows = self.nodes[&NodeId(1)].1.0.keys().filter_map(split_row_key);
        rows.filter(|(_, kind, _)| *kind == RowKind::Request as u8).count()
    }

    /// Sends each of these done writes twice more. None is done again (S3) or called not done (S2).
    fn copies_change_nothing(&mut self, ids: &[RequestId], key: &str, case: &str) {
        for (id, node) in ids.iter().flat_map(|id| [(id, 2), (id, 3)]) {
            match self.put(node, id.0, key) {
                Response::Written(written) => assert!(written.repeated, "{case}: {id} was done twice"),
                Response::Error(error) => assert_eq!(error.code, Code::OutcomeUnknown, "{case}"),
                other => panic!("{case}: {other:?}"),
            }
        }
    }
}

#[test]
fn answered_requests_leave_no_rows() {
    let mut cluster = Cluster::new(3);
    cluster.run(200);
    let before = cluster.request_rows();
    cluster.put_numbered(&mut RequestIds::new(1), LEFT);
    assert_eq!(cluster.request_rows(), before);
    for id in 1..=WRITES as u128 {
        cluster.put(1, id, RIGHT);
    }
    cluster.run(5);
    assert_eq!(cluster.request_rows(), before + WRITES - HEAD_REQUESTS_MAX);
}

/// What became of a silent client's record.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Record {
    Stayed,
    /// Others that have since gone silent took its place.
    Ended,
    /// Others that still write took its place.
    EndedWithoutRoom,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Then {
    Nothing,
    Split,
    Merge,
}

/// A client writes to two shards, is silent, and comes back to one. Then shards change, and other clients want its place.
fn comes_back(silence: Span, record: Record, then: Then) {
    let case = format!("{silence:?}, {record:?}, {then:?}");
    let (mut cluster, mut ids) = (Cluster::new(3), RequestIds::new(1));
    cluster.run(200);
    cluster.split("m", 1_000);
    cluster.put_numbered(&mut ids, LEFT);
    let old = cluster.put_numbered(&mut ids, RIGHT);
    for key in [LEFT, RIGHT] {
        cluster.passes(key, silence);
    }
    if record != Record::Stayed {
        cluster.crowd(RIGHT, 10_000);
    }
    if record == Record::Ended {
        cluster.passes(RIGHT, silence);
    }
    assert_eq!(cluster.has_record_of(old[0], RIGHT), record == Record::Stayed, "{case}");
    let new = cluster.put_numbered(&mut ids, RIGHT);
    let has_room = record != Record::EndedWithoutRoom;
    assert_eq!(cluster.has_record_of(new[0], RIGHT), has_room, "{case}");
    match then {
        Then::Nothing => {}
        Then::Split => cluster.split("n", 2_000),
        Then::Merge => cluster.merge(LEFT, RIGHT, 2_000),
    }
    cluster.crowd(RIGHT, 20_000);
    cluster.copies_change_nothing(&new, RIGHT, &case);
    // A record that comes back covers the old requests again. Without one, nothing is promised after ten minutes.
    if has_room {
        cluster.copies_change_nothing(&old, RIGHT, &case);
    }
}

#[test]
fn copies_change_nothing_after_a_client_has_come_back() {
    for silence in [SILENCE, YEARS] {
        for record in [Record::Stayed, Record::Ended, Record::EndedWithoutRoom] {
            for then in [Then::Nothing, Then::Split, Then::Merge] {
                comes_back(silence, record, then);
            }
        }
    }
}

#[test]
fn an_answered_id_of_the_library_is_a_late_copy_even_as_a_chosen_id() {
    for (client, is_late) in [
        (isx_protocol::client_record::marked_client(u64::MAX / 7), true),
        (1, false),
    ] {
        let mut cluster = Cluster::new(3);
        cluster.run(200);
        let id = cluster.put_numbered(&mut RequestIds::new(client), LEFT)[0];
        let write = Write {
            service: "campaign".to_owned(),
            key: LEFT.to_owned(),
            id,
            condition: Condition::Always,
            change: Change::Put(Bytes::from_static(b"{}")),
        };
        let answer = cluster.ask(1, Request::write(write, None).with_chosen_id());
        assert_eq!(
            matches!(&answer, Response::Error(error) if error.code == Code::OutcomeUnknown),
            is_late,
            "{answer:?}"
        );
    }
}
