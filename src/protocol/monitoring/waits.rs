//! What waits, for what, and since when: the one list of reasons that nodes report and `isxctl why` follows.
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, ShardId};

/// Waits of one code in a node's status; those that have lasted longest come first. Unit: waits.
pub const WAITS_TOLD_MAX: usize = 100;
/// Longest [`Wait::detail`]. Unit: bytes.
pub const WAIT_DETAIL_BYTES_MAX: usize = 300;
/// Most items of [`Wait::on`].
pub const WAIT_ON_MAX: usize = 8;

/// Something that waits, or that is waited for.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
    /// A node.
    Node(NodeId),
    /// A shard, as one of its replicas sees it.
    Shard(ShardId),
    /// A principal: the name in a certificate, or a token's id.
    Caller(String),
}

impl fmt::Display for Object {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Object::Node(node) => node.fmt(f),
            Object::Shard(shard) => shard.fmt(f),
            Object::Caller(name) => write!(f, "caller/{name}"),
        }
    }
}

/// One reason why something does not go on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Wait {
    /// The reason.
    pub code: WaitCode,
    /// What waits.
    pub of: Object,
    /// What it waits for; empty where the chain of causes ends here.
    pub on: Vec<Object>,
    /// How long it has waited without progress, at least. Unit: ms.
    pub for_ms: u64,
    /// Requests that the node holds for this reason.
    pub requests: u32,
    /// Figures and names, for people; may be empty.
    pub detail: String,
}

impl Wait {
    /// Whether it has lasted longer than it does in a healthy cluster.
    pub fn is_overdue(&self) -> bool {
        self.code.usual_ms().is_some_and(|usual_ms| self.for_ms >= usual_ms)
    }
}

macro_rules! wait_codes {
    ($($name:ident $word:literal, $usual_ms:expr, $what:literal, $until:literal;)*) => {
        /// Why something waits. New codes go to the end.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum WaitCode { $(#[doc = concat!("It ", $what, ".")] $name,)* }

        impl WaitCode {
            /// All of them.
            pub const ALL: &[WaitCode] = &[$(WaitCode::$name,)*];

            /// The stable word, such as `NO_QUORUM`.
            pub fn word(self) -> &'static str {
                match self { $(WaitCode::$name => $word,)* }
            }

            /// From when on it is overdue; `None` where it may last for any time. Unit: ms.
            pub fn usual_ms(self) -> Option<u64> {
                match self { $(WaitCode::$name => $usual_ms,)* }
            }

            /// The rest of a sentence that begins with the object that waits.
            pub fn what(self) -> &'static str {
                match self { $(WaitCode::$name => $what,)* }
            }

            /// The rest of a sentence that begins with "It ends when".
            pub fn until(self) -> &'static str {
                match self { $(WaitCode::$name => $until,)* }
            }
        }
    };
}

wait_codes! {
    // Variant and word, usual time, what, until.
    NodeSilent "NODE_SILENT", Some(3_000), "does not answer", "the node is running and reachable";
    NodeRefused "NODE_REFUSED", Some(0), "is refused, because its disk has lost acknowledged writes or an operator gave it up", "its host joins again as a new node";
    DiskSlow "DISK_SLOW", Some(0), "has a slow disk", "its syncs have been fast for ten seconds or more";
    DiskShort "DISK_SHORT", Some(0), "is short of disk space", "1 GiB is free";
    DiskFull "DISK_FULL", Some(0), "has a full disk, and refuses writes", "384 MiB are free";
    Checkpoint "CHECKPOINT", Some(5_000), "refuses writes as busy, because its memtables are full", "the checkpoint is on the disk";
    Forward "FORWARD", Some(3_000), "waits for responses to forwarded requests", "the other node answers, or the requests time out";
    NoQuorum "NO_QUORUM", Some(3_000), "has no quorum", "a majority of its voters is up";
    LeaderSilent "LEADER_SILENT", Some(5_000), "does not hear from its leader", "the leader is back, or another one is elected";
    Election "ELECTION", Some(5_000), "has no leader", "a majority has voted for one replica";
    Waking "WAKING", Some(10_000), "is hibernating without a leader and queued to wake", "it reaches the front of the queue, or a request arrives";
    Transfer "TRANSFER", Some(3_000), "is transferring leadership", "the successor has all entries and is elected";
    Commit "COMMIT", Some(3_000), "waits for a majority", "a majority has synced and answered";
    Apply "APPLY", Some(5_000), "commits but does not apply", "the replica has the entries on its disk and applies them";
    Outcome "OUTCOME", Some(5_000), "waits for the outcome of writes that it proposed as leader", "the new leader's entries arrive";
    EntryBlocked "ENTRY_BLOCKED", Some(0), "cannot apply an entry", "the replica is replaced, or an operator skips the entry";
    Damaged "REPLICA_DAMAGED", Some(0), "has a damaged replica", "the other replicas are verified, and this one is rebuilt";
    Snapshot "SNAPSHOT", Some(600_000), "has a replica that waits for a snapshot", "the snapshot has arrived and is on the disk";
    FollowerBehind "FOLLOWER_BEHIND", Some(10_000), "has a lagging follower", "the follower has caught up";
    Joint "JOINT", Some(10_000), "is changing its voters", "the old and the new majority have the change";
    Frozen "FROZEN", Some(0), "is frozen, and refuses writes", "the freeze expires, or an operator runs `isxctl shard thaw`";
    Sealed "SEALED", Some(5_000), "refuses reads and writes during a merge or a drop", "the merge or drop completes or is aborted";
    Messages "MESSAGES", Some(30_000), "has messages that are not applied yet", "the receivers' shard applies them";
    Parked "MESSAGES_PARKED", Some(0), "has parked messages", "an operator retries or skips them";
    Cooldown "COOLDOWN", None, "is excluded from rebalancing after a recent move", "the `cooldown` period has passed";
    Order "ORDER", Some(5_000), "has queued admin requests", "the preceding request is applied, or the shards have answered";
    Verify "VERIFY", None, "is verifying its replicas", "all rows have been read";
    Watch "WATCH", None, "has watches that wait for a change", "an entity changes, or the watches time out";
    Throttled "CALLER_THROTTLED", Some(0), "is refused as busy, because it is over its limit", "it reduces its load";
    Work "WORK", None, "has workers that wait for tasks, or callers that wait for replies", "a task or a reply arrives, or the requests time out";
    BackupStep "BACKUP_STEP", Some(3_000), "waits for its shards to answer a step of a backup", "they answer, or the step times out";
}

impl fmt::Display for WaitCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.word())
    }
}

/// `a, b, c and 5 more`: a list that fits a line.
pub fn some_of<T: fmt::Display>(items: impl IntoIterator<Item = T>) -> String {
    const NAMED: usize = 4;
    let mut items = items.into_iter();
    let named: Vec<String> = items.by_ref().take(NAMED).map(|item| item.to_string()).collect();
    match items.count() {
        0 => named.join(", "),
        more => format!("{} and {more} more", named.join(", ")),
    }
}
