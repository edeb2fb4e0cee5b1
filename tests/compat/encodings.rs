//! `encodings.txt`: formats that serde does not derive, computed from fixed inputs.
use bytes::{Bytes, BytesMut};
use isx_durable::first_start::write_mark;
use isx_protocol::change::{Cursor, prefix_range};
use isx_protocol::client_record::RequestIds;
use isx_protocol::id::{ClusterId, Epoch, NodeId, OpId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::{self, KeyOrder, KeyRange, Position, RowKind};
use isx_protocol::message::RaftMessage;
use isx_protocol::{codec, hello};
use isx_security::ca::{JoinLine, Pin};
use isx_security::token::token_hash;
use isx_state::stored::{LogBatch, ReplicaMeta};
use isx_store::{Outgoing, StoreIdentityCheck};

use super::release::{Release, hex};
use super::samples;

const NUMBER: u128 = 0x0123_4567_89ab_cdef_1122_3344_5566_7788;

fn facts(release: &Release) -> Vec<String> {
    let mut frame = BytesMut::new();
    codec::encode_frame(&"value", &mut frame).expect("a frame");
    let framing = vec![
        format!("frame {}", hex(&frame)),
        format!("alpn {}", hello::ALPN.escape_ascii()),
    ];
    [framing, keys(), tokens(), snapshot(), raft_fields(release)].concat()
}

fn keys() -> Vec<String> {
    use RowKind::*;
    let entity = Position::new("campaign", "c-1");
    let rest = key::message_rest(&Position::new("profile", "p"), 258);
    let mut facts = Vec::new();
    for kind in [
        Head, Request, Directory, Source, Relation, Tentative, Rejected, Parked, Skipped, Queued,
    ] {
        facts.push(format!("row key {kind:?} {}", hex(&key::row_key(&entity, kind, &rest))));
    }
    for kind in [Tally, Partner, Timer, Outbox, Body, BodyUses, Inbox, Broadcast] {
        facts.push(format!(
            "row key {kind:?} {}",
            hex(&key::work_key(&entity, kind, &rest))
        ));
    }
    for name in ["a", "c-1", "größer als sechzehn Bytes"] {
        facts.push(format!(
            "hashed key {name} {}",
            hex(&KeyOrder::Hashed.position("campaign", name).0)
        ));
    }
    // Founders derive their first shards from the configuration, each on its own.
    facts.push(format!(
        "presplit {}",
        hex(&codec::encode(&isx_daemon::config::presplit_cuts("campaign", 5)))
    ));
    facts
}

/// Also checks that each text parses back to its value.
fn tokens() -> Vec<String> {
    let (cluster, request) = (ClusterId(NUMBER), RequestId(NUMBER));
    assert_eq!(cluster.to_string().parse().ok(), Some(cluster));
    assert_eq!(request.to_string().parse().ok(), Some(request));
    let line = JoinLine {
        endpoints: vec!["n1@127.0.0.1:1".to_owned(), "n2@[::1]:2".to_owned()],
        pin: Pin([7; 32]),
        token: "isx1.0123456789abcdefghjkmnpqrstvwxyz".to_owned(),
    };
    assert!(line.to_string().parse::<JoinLine>().is_ok_and(|parsed| parsed == line));
    let hash = token_hash(&line.token).expect("a token");
    let mut ids = RequestIds::new(9);
    let mut facts = vec![
        format!(
            "ids {cluster} {request} {} {} {} {} {}",
            NodeId(1),
            ShardId(2),
            ReplicaId(3),
            Epoch(4),
            OpId(5)
        ),
        format!("posted key {}", request.entity_key()),
        format!("numbered requests {} {}", ids.begin(|| 0), ids.begin(|| 0)),
        format!("join line {line}"),
        format!("token {} {}", hash.id(), hex(&hash.0)),
    ];
    let cursor = Cursor::new(prefix_range("campaign", "c-"), Some(300));
    let bounded = cursor.bounded_token(cluster, |_| None);
    facts.push(format!("bounded watch token {bounded}"));
    for cursor in [cursor.hashed().expect("a prefix"), cursor] {
        let token = cursor.token(cluster);
        assert_eq!(Cursor::from_token(&token, cluster), Ok(cursor));
        facts.push(format!("watch token {token}"));
    }
    facts
}

/// The parts of a snapshot, and what its receiver makes of them.
fn snapshot() -> Vec<String> {
    let folder = tempfile::tempdir().expect("a folder");
    let identity = StoreIdentityCheck {
        cluster: ClusterId(1),
        node: NodeId(1),
        create: Some(1),
    };
    write_mark(folder.path(), identity.cluster, identity.node).expect("a mark");
    let opened = isx_store::open(folder.path(), identity).expect("a new store");
    let ranges = KeyRange::all_of("a").row_ranges_sorted();
    let mut stage = opened
        .store
        .staging()
        .begin(ShardId(1), ReplicaId(2), ranges.clone())
        .expect("a stage");
    let rows = ["x", "y", "z"].map(|name| {
        Ok((
            key::row_key(&Position::new("a", name), RowKind::Head, &[]),
            Bytes::from(name),
        ))
    });
    let mut facts = Vec::new();
    for outgoing in Outgoing::new(rows.into_iter(), ranges, std::iter::empty(), 10) {
        let part = outgoing.expect("a part").part;
        facts.push(format!("snapshot part {}", hex(&codec::encode(&part))));
        let staged = stage.take(part).expect("a valid part");
        facts.extend(staged.map(|staged| format!("snapshot staged {}", hex(&codec::encode(&staged)))));
    }
    facts.extend(
        stage
            .marks()
            .map(|mark| format!("snapshot mark {}", hex(&codec::encode(&mark.expect("a mark"))))),
    );
    let file = std::fs::read(folder.path().join("staging/s-1.r2")).expect("the staged file");
    facts.push(format!("snapshot file {}", hex(&file)));
    facts
}

/// The golden bytes as Raft sees them. An adapter that swaps two fields in both directions passes `types.txt` and fails here.
fn raft_fields(release: &Release) -> Vec<String> {
    let mut facts = Vec::new();
    macro_rules! fields {
        ($value:expr => $($field:ident)*) => {
            facts.push(["raft".to_owned(), $(format!("{}={:?}", stringify!($field), $value.$field)),*].join(" "))
        };
    }
    let mut pinned = samples::read(release, "types.txt");
    if release.path("wire.txt").exists() {
        pinned.extend(samples::read(release, "wire.txt"));
    }
    for samples::Sample { root, bytes, .. } in pinned {
        let mut entries = Vec::new();
        if root == "RaftMessage" {
            let message = codec::decode::<RaftMessage>(&bytes).expect("a message").message;
            fields!(message => msg_type to from term log_term index commit commit_term request_snapshot reject reject_hint priority);
            fields!(message.get_snapshot().get_metadata() => index term);
            entries = message.entries.to_vec();
        } else if root == "ReplicaMeta" {
            let meta: ReplicaMeta = codec::decode(&bytes).expect("a meta");
            fields!(meta.hard_state => term vote commit);
            fields!(meta.conf_state => voters learners voters_outgoing learners_next auto_leave);
        } else if root == "LogBatch" {
            let batch: LogBatch = codec::decode(&bytes).expect("a batch");
            entries.extend(batch.shards.into_iter().flat_map(|write| write.entries));
        }
        for entry in entries {
            fields!(entry => entry_type term index);
        }
    }
    facts
}

#[test]
fn keys_tokens_and_snapshots_keep_their_encoding() {
    for release in Release::all() {
        release.check("encodings.txt", &facts(&release));
    }
}

/// Needs the release's `types.txt` and `wire.txt`.
pub fn record(release: &Release) {
    release.record("encodings.txt", &facts(release));
}
