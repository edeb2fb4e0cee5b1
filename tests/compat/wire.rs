//! `wire.txt`: what the previous release's nodes and clients send, and nothing stores. Earlier releases have no such file.
use isx_protocol::message::{PeerFrame, RaftMessage, SnapshotHeader, SnapshotPart, SnapshotReply};
use isx_protocol::request::{RequestFrame, ResponseFrame};

use super::release::Release;
use super::samples::{self, Root};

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

#[test]
fn frames_of_the_previous_release_keep_their_meaning() {
    let pinned = samples::read(&Release::previous(), "wire.txt");
    samples::check(&pinned, &roots()).unwrap_or_else(|error| panic!("wire.txt: {error}"));
}
