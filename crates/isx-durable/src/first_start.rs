//! The mark that lets a node start without data, once.
//!
//! Raft rests on nodes that never forget what they acknowledged. A node that finds no store and makes an empty one has
//! forgotten everything, unless it has never run. Nothing on an empty disk tells these two apart, so what makes the
//! node's files (`isxctl cluster init`, `isxd join`, `isxd init-data`) leaves a mark in the data directory, and the first
//! start uses it up. Without a mark, an empty data directory is one whose contents were lost.
//!
//! Order of a first start: the store is made and synced, then the mark goes and that is synced, then the node speaks for
//! the first time. A crash before the mark is gone leaves a node that has sent nothing: it may start again from
//! nothing. A crash later leaves a store.
//!
//! A mark that comes back with a copy of the original files looks like the first one. So it says when it was made and holds
//! for [`HOLDS_FOR`]: founders that have lost their disks later than that do not found an empty cluster from those files.
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use isx_protocol::id::{ClusterId, NodeId};

/// Its name in the data directory.
pub const MARK: &str = "first-start";

/// How long a mark allows a first start.
pub const HOLDS_FOR: Duration = Duration::from_secs(7 * 86_400);

/// Makes a data directory with the mark of a node that has never run. Replaces an earlier mark of the same node.
pub fn write_mark(data_dir: &Path, cluster: ClusterId, node: NodeId) -> io::Result<()> {
    write_mark_of(data_dir, cluster, node, SystemTime::now())
}

/// The same for a mark that was made at another time.
pub fn write_mark_of(data_dir: &Path, cluster: ClusterId, node: NodeId, made: SystemTime) -> io::Result<()> {
    crate::make_directory(data_dir, 0o700)?;
    let path = data_dir.join(MARK);
    if find_mark(data_dir, cluster, node)? == Found::Other {
        return Err(io::Error::other("it holds the mark of another node"));
    }
    let made_s = made.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let whole = format!("{}{MADE}{made_s}\n", text(cluster, node));
    crate::replace(&path, &whole, 0o600)
}

/// What a data directory has of a mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found {
    /// None: the node has started before, or its data directory was never prepared.
    None,
    /// This node may make its store.
    Own,
    /// This node's, made more than [`HOLDS_FOR`] ago, or that much in the future: the node may have run since.
    Old,
    /// Another node's, or no mark of isx.
    Other,
}

/// Looks for this node's mark.
pub fn find_mark(data_dir: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Found> {
    let found = match fs::read_to_string(data_dir.join(MARK)) {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::None),
        Err(error) => return Err(error),
    };
    let Some(made) = found.strip_prefix(&text(cluster, node)) else {
        return Ok(Found::Other);
    };
    let made_s: Option<u64> = made.strip_prefix(MADE).and_then(|made| made.trim_end().parse().ok());
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    match made_s.is_some_and(|made_s| now.as_secs().abs_diff(made_s) <= HOLDS_FOR.as_secs()) {
        true => Ok(Found::Own),
        false => Ok(Found::Old),
    }
}

/// Uses the mark up; on disk when it returns. The store must be on disk before.
pub fn consume_mark(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(MARK)) {
        Ok(()) => crate::sync_directory(data_dir),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Before the time in a mark. Unit: s since 1970.
const MADE: &str = "It holds for 7 days from this Unix time on: ";

fn text(cluster: ClusterId, node: NodeId) -> String {
    format!(
        "The first start of {node} of cluster {cluster} removes this file; without it {node} does not make new data.\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mark_is_one_node_s_and_is_used_up() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = dir.path().join("data");
        let (cluster, node) = (ClusterId(7), NodeId(2));
        assert_eq!(find_mark(&data, cluster, node).expect("readable"), Found::None);
        write_mark(&data, cluster, node).expect("written");
        write_mark(&data, cluster, node).expect("the same again");
        write_mark(&data, cluster, NodeId(3)).expect_err("another node's");
        assert_eq!(find_mark(&data, cluster, node).expect("readable"), Found::Own);
        assert_eq!(find_mark(&data, cluster, NodeId(3)).expect("readable"), Found::Other);
        assert_eq!(find_mark(&data, ClusterId(8), node).expect("readable"), Found::Other);
        let day = Duration::from_secs(86_400);
        let now = SystemTime::now();
        for (made, found) in [
            (now - 6 * day, Found::Own),
            (now - 8 * day, Found::Old),
            (now + 8 * day, Found::Old),
            (UNIX_EPOCH, Found::Old),
        ] {
            write_mark_of(&data, cluster, node, made).expect("replaced");
            assert_eq!(find_mark(&data, cluster, node).expect("readable"), found, "{made:?}");
        }
        write_mark(&data, cluster, node).expect("an old one is replaced");
        assert_eq!(find_mark(&data, cluster, node).expect("readable"), Found::Own);
        consume_mark(&data).expect("removed");
        consume_mark(&data).expect("removed already");
        assert_eq!(find_mark(&data, cluster, node).expect("readable"), Found::None);
    }
}
