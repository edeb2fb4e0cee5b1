//! `wire.txt`: what the previous release's nodes and clients send, and nothing stores. Earlier releases have no such file.
use bytes::BytesMut;
use isx_protocol::codec::{self, CodecError};
use isx_protocol::hello::{PROTOCOL_NEWEST, PROTOCOL_OLDEST, negotiate};
use isx_protocol::level;
use isx_protocol::message::{PeerFrame, RaftMessage, SnapshotHeader, SnapshotPart, SnapshotReply};
use isx_protocol::previous::Dialect;
use isx_protocol::request::{RequestFrame, ResponseFrame};

use super::describe::describe;
use super::release::{Release, hex};
use super::samples::{self, Root, Sample};

const FRAMES: [&str; 3] = ["RequestFrame", "ResponseFrame", "PeerFrame"];

/// Names that `isx_protocol::previous` translates to others. Their frames must still survive a round trip.
const TRANSLATED: &[&str] = &[
    "TracedWrite",
    "ChosenIdWrite",
    "TryWrite",
    "TryChange",
    "TryShard",
    "PullAssignments",
    "Scan",
    "Versions",
    "documents",
];

/// Frames that this release only reads, or only writes. `isx_protocol::previous` has their tests.
const ONE_WAY: &[&str] = &[
    "request=Operations(",
    "request=Pull(",
    "request=MetricsProtobuf",
    "response=Operations",
    "response=MetricsProtobuf",
    "response=Inbox(Tasks",
];

pub fn roots() -> Vec<Root> {
    vec![
        Root::of::<RequestFrame>("RequestFrame"),
        Root::of::<ResponseFrame>("ResponseFrame"),
        Root::of::<RaftMessage>("RaftMessage"),
        Root::of::<PeerFrame>("PeerFrame"),
        Root::of::<SnapshotHeader>("SnapshotHeader"),
        Root::of::<SnapshotReply>("SnapshotReply"),
        Root::of::<SnapshotPart>("SnapshotPart"),
    ]
}

fn pinned(are_frames: bool) -> Vec<Sample> {
    let mut all = samples::read(&Release::previous(), "wire.txt");
    all.retain(|sample| FRAMES.contains(&&*sample.root) == are_frames);
    assert!(!all.is_empty());
    all
}

/// Reads a frame as a connection to the previous release does. Returns what that connection writes for it, and its description.
fn round_trip(sample: &Sample) -> Result<(Vec<u8>, String), CodecError> {
    let (dialect, mut out) = (Dialect::of(PROTOCOL_OLDEST), BytesMut::new());
    let description = match &*sample.root {
        "RequestFrame" => {
            let frame = dialect.read_request(&sample.bytes)?;
            dialect.write_request(frame.tag, frame.timeout_ms, &frame.request, &mut out)?;
            describe(&frame)
        }
        "ResponseFrame" => {
            let frame = dialect.read_response(&sample.bytes)?;
            dialect.write_response(&frame, &mut out)?;
            describe(&frame)
        }
        _ => {
            let frame = dialect.read_messages(&sample.bytes)?;
            dialect.write_messages(&frame, &mut out)?;
            describe(&frame)
        }
    };
    let content = codec::take_frame(&mut out)?.expect("a whole frame");
    Ok((content.to_vec(), description.text))
}

/// The names of fields and variants.
fn names(description: &str) -> impl Iterator<Item = &str> {
    let words = description.split(['(', ')', ' ', '=']);
    words.filter(|word| word.starts_with(char::is_alphabetic) && !["true", "false"].contains(word))
}

#[test]
fn frames_of_the_previous_release_keep_their_meaning() {
    let mut faults = Vec::new();
    for sample in pinned(true) {
        let released = &sample.description;
        if ONE_WAY.iter().any(|part| released.contains(part)) {
            continue;
        }
        let (bytes, current) = round_trip(&sample).unwrap_or_else(|error| panic!("{error}: {released}"));
        // A status is written with the counters that its new fields stand for, and a sample has none of them.
        if bytes != sample.bytes && !released.contains("response=Status(") {
            faults.push(format!("{released}\n  encodes to {}", hex(&bytes)));
        }
        let mut now = names(&current);
        let is_translated = names(released).any(|name| TRANSLATED.contains(&name));
        if !is_translated && !names(released).all(|name| now.any(|known| known == name)) {
            faults.push(format!("{released}\n  decodes to {current}"));
        }
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn raft_messages_and_snapshots_keep_their_bytes() {
    samples::check(&pinned(false), &roots()).unwrap_or_else(|error| panic!("wire.txt: {error}"));
}

/// A host without a certificate sends its `Join` to a reader that knows no dialects.
#[test]
fn a_join_has_the_same_bytes_in_both_protocols() {
    let joins = Vec::from_iter(
        pinned(true)
            .into_iter()
            .filter(|sample| sample.root == "RequestFrame" && sample.description.contains("request=Join(")),
    );
    assert!(!joins.is_empty());
    for Sample { bytes, .. } in joins {
        let expected = Dialect::of(PROTOCOL_OLDEST).read_request(&bytes);
        assert_eq!(isx_protocol::stranger::read(&bytes), expected);
    }
}

#[test]
fn a_program_talks_to_the_releases_next_to_its_own() {
    let (oldest, newest) = (PROTOCOL_OLDEST, PROTOCOL_NEWEST);
    assert_eq!(negotiate((1, oldest), level::SERVED, "isxctl"), Ok(oldest));
    assert_eq!(negotiate((oldest, newest), level::NEWEST, "isxctl"), Ok(newest));
    assert_eq!(negotiate((newest, newest + 1), level::NEWEST + 1, "isxctl"), Ok(newest));
    for (protocols, level, software, step) in [
        ((1, 1), 1, "isx-client 0.1.0", "newer: install a newer isxctl"),
        (
            (1, oldest),
            level::SERVED - 1,
            "isxd 0.2.0",
            "newer: to upgrade its cluster, stop all its nodes",
        ),
        (
            (newest + 1, newest + 2),
            level::NEWEST + 2,
            "isxd 0.6.0",
            "one release at a time",
        ),
    ] {
        let refusal = negotiate(protocols, level, software).unwrap_err();
        assert!(refusal.text.contains(step), "{}", refusal.text);
    }
}
