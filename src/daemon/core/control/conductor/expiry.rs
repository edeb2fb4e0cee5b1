//! Marks on nodes and join tokens that hold for a time.
use super::{Asks, Seen};
use isx_state::directory::DirectoryCommand;

/// Has the directory forget marks and tokens whose time is over.
pub(super) fn expire(see: &Seen<'_>, out: &mut Asks) {
    let wall_ms = see.clock.wall_ms;
    let has_ended = see.map.policy.marks.values().any(|marks| marks.at(wall_ms) != *marks);
    if has_ended || see.directory.has_ended_tokens(wall_ms) {
        out.propose_once(EXPIRY_TOPIC, DirectoryCommand::ExpireMarks);
    }
}

/// Apart from the topics of nodes and of shards.
const EXPIRY_TOPIC: u64 = 1 << 50;
