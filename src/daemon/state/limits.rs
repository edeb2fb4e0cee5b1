//! Every bound, with its unit and reason.
use super::memory::Memory;
use super::time::Span;
use isx_protocol::codec::FRAME_BYTES_MAX;
use isx_protocol::request::DOCUMENT_BYTES_MAX;
use isx_protocol::schema::{BODIES_BYTES_MAX, CHILDREN_BYTES_MAX, SENDS_MAX};

/// One tick of Raft's logical clock. Elections take 12 to 20 of them, so that a dead leader is replaced within half a
/// second, and a stall of 250 ms on a busy machine does not yet start one.
pub const TICK: Span = Span::millis(25);
/// Raft's `election_tick`: a follower that heard from its leader within this many ticks refuses to vote. Unit: ticks.
pub const ELECTION_TICKS: usize = 10;
/// Shortest drawn election timeout. Unit: ticks.
pub const ELECTION_TICKS_MIN: usize = 12;
/// Longest drawn election timeout, exclusive. Unit: ticks.
pub const ELECTION_TICKS_MAX: usize = 20;
/// Raft's `heartbeat_tick`. Unit: ticks.
pub const HEARTBEAT_TICKS: usize = 2;
/// How long after the start of a confirmed heartbeat round a leader may answer reads by itself. Followers refuse to vote for
/// `ELECTION_TICKS` after they heard from it; one tick is lost to rounding, a tenth is the stated drift bound between
/// any two clocks.
pub const LEASE: Span = Span((TICK.0 * (ELECTION_TICKS as u64 - 1)) / 10 * 9);
/// Withdrawn pledges that a node keeps for one leader. A leader that has missed more drops all pledges of that node.
pub const WITHDRAWALS_MAX: usize = 1_024;
/// Most bytes of commands in one log entry. Unit: bytes.
pub const ENTRY_BYTES_MAX: usize = 2 << 20;
/// Raft's `max_size_per_msg`: an append carries at least one entry and stops behind this. Unit: bytes.
pub const APPEND_BYTES_MAX: u64 = 1 << 20;
/// Raft's `max_inflight_msgs`. Unit: appends per follower.
pub const INFLIGHT_APPENDS_MAX: usize = 64;
/// Raft's `max_uncommitted_size`: a leader that can't commit stops accepting. Unit: bytes.
pub const UNCOMMITTED_BYTES_MAX: u64 = 64 << 20;
/// A turn applies no further entry after this much [work](crate::work). Between turns, a node answers its peers and readers.
pub const TURN_WORK_MAX: u64 = 4_000_000;
/// An entry begins no further write, message or timer after this much work. Leaders aim at a quarter of it.
pub const ENTRY_WORK_MAX: u64 = 8_000_000;
/// Log that a leader keeps in memory for followers that are behind; one further behind gets a snapshot. Unit: bytes.
pub const LOG_TAIL_BYTES_MAX: usize = 16 << 20;
/// Log kept in memory per replica for a follower that is getting a snapshot, which may take minutes. Unit: bytes.
pub const FOLLOWED_LOG_BYTES_MAX: usize = 256 << 20;
/// The shards of all services of a new cluster. Unit: shards.
pub const FOUNDING_SHARDS_MAX: usize = 16_384;
/// Log kept in memory per replica. Unit: entries.
pub const LOG_TAIL_ENTRIES_MAX: usize = 20_000;
/// A replica this far behind the commit counts as caught up. Unit: entries.
pub const CAUGHT_UP_WITHIN: u64 = 128;
/// A follower that got a snapshot has this long to install it and follow before the log behind the snapshot may go, and as
/// long again as installing takes at `INSTALL_BYTES_PER_MS`.
pub const FOLLOW_SNAPSHOT_WITHIN: Span = Span::secs(10);
/// How fast a snapshot is installed at the least. Unit: bytes per ms.
pub const INSTALL_BYTES_PER_MS: u64 = 8 << 10;
/// Requests to a shard that stands still for a merge wait on the node for at most this long.
pub const WAIT_FOR_MERGE: Span = Span::secs(2);
/// Requests in hand per node. Unit: requests.
pub const PENDING_REQUESTS_MAX: usize = 100_000;
/// A checkpoint is made after this long, if anything changed.
pub const CHECKPOINT_EVERY: Span = Span::secs(30);
/// ... or after this many bytes of log: a restart applies them again, and their rows are all in memory. Unit: bytes.
pub const CHECKPOINT_BYTES: usize = 16 << 20;
/// Of so many nodes in a row no two checkpoint after the same time and the same amount: each waits an eighth more.
pub const CHECKPOINT_STAGGER: u64 = 5;
/// The copies of a shard that has changed are compared with each other this often.
pub const VERIFY_EVERY: Span = Span::secs(3_600);
/// ... and those of a shard that has not changed this often.
pub const SCRUB_EVERY: Span = Span::secs(24 * 3_600);
/// A node tells the others how it is this often.
pub const REPORT_EVERY: Span = Span::millis(500);
/// A new leader hears within this time how far the copies of its shard are, and a new leader of the directory what all leaders say of
/// theirs. Until then it is not known, and afterwards silence tells something too.
pub const HEARS_WITHIN: Span = Span::millis(3 * 500);
/// A peer unheard of for this long counts as silent.
pub const PEER_SILENT_AFTER: Span = Span::millis(1500);
/// Up to this many members, every node stays connected to every other.
pub const MESH_NODES_MAX: usize = 8;
/// Up to this many shards, the directory's leader reads all of them in one step.
pub const WHOLE_MAP_SHARDS_MAX: usize = 4_096;
/// With more nodes and lanes than this, a node knows only some shards, however few there are.
pub const WHOLE_MAP_NODES_MAX: usize = 64;
/// The most shards of other nodes that a node remembers. Up to this many, it knows all shards.
pub const CACHED_SHARDS_MAX: usize = 16_384;
/// The changes of shards that the directory remembers for each node. A node that has missed more gets all of its shards.
pub const NODE_CHANGES_MAX: usize = 1_024;
/// How long a request id is remembered with its entity, by the shard's own clock, which never runs ahead of real time.
pub const REQUEST_DEDUP: Span = Span::secs(isx_protocol::error::REQUEST_MEMORY.as_secs());
/// Requests remembered in the entity's head row; older ones that still count move to rows of their own. Unit: requests.
pub const HEAD_REQUESTS_MAX: usize = 4;
/// Messages that an entity may have outstanding; a write that would send more is refused. What messages cause may go on to
/// twice that: the sender is not there to be told. Unit: messages.
pub const OUTBOX_ENTITY_MAX: u64 = 10_000;
/// What an entity may keep in rows of messages outstanding and parked; what messages cause may go on to twice that. A body that
/// several messages share counts once. Unit: bytes.
pub const OUTBOX_ENTITY_BYTES_MAX: u64 = 64 << 20;
/// The same for a shard, for messages by hand: a leader that finds so much in its rows takes no more. Unit: bytes.
pub const OUTBOX_SHARD_BYTES_MAX: u64 = 1 << 30;
/// What one change of one entity may write into rows, its messages included, whatever it multiplies: receivers by bodies, children
/// by actions. One that would write more is refused, the same on every replica. What several such changes of one command write
/// is bounded by what they begin with below this. Unit: bytes.
pub const MADE_BYTES_MAX: usize = 16 << 20;
/// A change that would send more messages than this reaches its children in pages. Unit: messages.
pub const UNPAGED_SENDS_MAX: usize = OUTBOX_ENTITY_MAX as usize;
/// One such page. Unit: children.
pub const BROADCAST_PAGE: usize = 500;
/// An inbox with this many messages is full. Unit: messages.
pub const INBOX_MESSAGES_MAX: u64 = 10_000;
/// So is one of this size. Unit: bytes.
pub const INBOX_BYTES_MAX: u64 = 64 << 20;
/// Inboxes that a node lists as ready for one handler. It finds the others in the rows. Unit: inboxes.
pub const READY_INBOXES_MAX: usize = 8_192;
/// Entries of a deleted or restarted run's journal that one step removes.
pub const RUN_SWEEP_ROWS: u64 = 1_000;
/// An answer takes no further journal rows once it has this size. Unit: bytes.
pub const JOURNAL_PAGE_BYTES: usize = 1 << 20;
/// Messages that a shard may have outstanding. Unit: messages.
pub const OUTBOX_SHARD_MAX: u64 = 1_000_000;
/// A session between two entities with nothing outstanding ends after this long.
pub const CLOSE_SESSIONS_AFTER: Span = Span::secs(5);
/// A shard that stands still for a merge serves again after this long, once the merge is ruled out.
pub const UNSEAL_AFTER: Span = Span::secs(5);
/// How far ahead of what is known of a shard a planned epoch may be. Unit: epochs.
pub const EPOCHS_AHEAD_MAX: u64 = 65_536;
/// Messages that cause one another. Unit: messages.
pub const MESSAGE_DEPTH_MAX: u8 = 16;
/// The work that a leader may have taken on and not applied. One caller gets half of it.
pub const WORK_AHEAD_MAX: u64 = 250_000_000;
/// Versions of which an entity remembers when and how they were made, the current one included. About 8 to 22 bytes each, in the
/// row that every write writes anew. Unit: versions.
pub const HEAD_VERSIONS_MAX: usize = 8;
/// Writes are refused when free space falls below this; deletes go on. Unit: bytes.
pub const DISK_RESERVE_BYTES: u64 = 256 << 20;
/// A node with less free space hands over its leaderships, and then its copies, to nodes that have more, before it has to refuse
/// writes. Unit: bytes.
pub const DISK_SHORT_BYTES: u64 = 512 << 20;
/// ... until it has as much as this again. Unit: bytes.
pub const DISK_ROOMY_BYTES: u64 = 1 << 30;
/// Messages kept for shards that this node does not have yet, in the moment of a split. Unit: messages.
pub const STASH_MESSAGES_MAX: usize = 256;
/// Changes that a shard remembers for those who follow them. Unit: changes.
pub const CHANGES_KEPT_MAX: usize = 8_192;
/// ... and the memory that they may take. Unit: bytes.
pub const CHANGES_KEPT_BYTES_MAX: usize = 1 << 20;
/// Parts of a shard, taken over from others, whose changes reach back to different places. Unit: parts.
pub const CHANGE_FLOORS_MAX: usize = 64;
/// Questions for changes that wait on a node until there are some. Unit: questions.
pub const WATCHERS_MAX: usize = 16_384;
/// Rows that one answer to a read looks at, wanted or not; the rest is asked for again. A few milliseconds of the node's thread. Unit:
/// rows.
pub const LOOK_ROWS_MAX: usize = 4_096;
/// ... and what they may hold. An answer ends behind the row that goes beyond it. Unit: bytes.
pub const LOOK_BYTES_MAX: usize = 4 << 20;
/// The figures of handlers that a node reports, which is enough for tens of thousands. Unit: bytes.
pub const HANDLER_STATS_BYTES_MAX: usize = 4 << 20;
/// What one turn of the core answers those with who have waited for a majority, for a change or for the end of a seal: thousands
/// may wait for the same large document. The others are answered in the next turns. Unit: bytes.
pub const TURN_ANSWERS_BYTES_MAX: usize = 4 << 20;

/// The relations below hold for the smallest memory setting, and so for all.
const LEAST: Memory = Memory::of(Memory::BYTES_MIN);

const _: () = assert!(ENTRY_BYTES_MAX > DOCUMENT_BYTES_MAX);
const _: () = assert!(ENTRY_BYTES_MAX + APPEND_BYTES_MAX as usize + DOCUMENT_BYTES_MAX < FRAME_BYTES_MAX);
const _: () = assert!(SENDS_MAX as u64 >= 2 * OUTBOX_ENTITY_MAX);
const _: () = assert!(BODIES_BYTES_MAX + CHILDREN_BYTES_MAX <= MADE_BYTES_MAX);
const _: () = assert!(LEASE.0 < TICK.0 * ELECTION_TICKS as u64);
// Who refuses to vote for others for so long must not stand for election itself before.
const _: () = assert!(ELECTION_TICKS <= ELECTION_TICKS_MIN && ELECTION_TICKS_MIN < ELECTION_TICKS_MAX);
// A follower hears its leader several times before it asks for votes, though one heartbeat is lost.
const _: () = assert!(2 * HEARTBEAT_TICKS < ELECTION_TICKS);
// One report may be lost.
const _: () = assert!(HEARS_WITHIN.0 > 2 * REPORT_EVERY.0);
// A node that is called silent has no lease any more: sleepers that follow it call an election at once.
const _: () = assert!(PEER_SILENT_AFTER.0 > LEASE.0 && PEER_SILENT_AFTER.0 > 2 * REPORT_EVERY.0);
// A replica that counts as caught up finds the rest in the log's tail, and needs no other snapshot.
const _: () = assert!(CAUGHT_UP_WITHIN < LOG_TAIL_ENTRIES_MAX as u64);
const _: () = assert!(ENTRY_BYTES_MAX < LOG_TAIL_BYTES_MAX && LOG_TAIL_BYTES_MAX < FOLLOWED_LOG_BYTES_MAX);
// A checkpoint is due, also on the node that waits longest for it, before leaders refuse writes for want of one.
const _: () = assert!(LEAST.memtable() * (7 + CHECKPOINT_STAGGER) / 8 < LEAST.memtable_max());

// An answer ends behind the row that goes beyond its bound.
const _: () = assert!(LOOK_BYTES_MAX + 2 * DOCUMENT_BYTES_MAX < FRAME_BYTES_MAX);
// The request that made the current version stays when another one has to go.
const _: () = assert!(HEAD_REQUESTS_MAX >= 2);
const _: () = assert!(CHANGES_KEPT_BYTES_MAX <= LEAST.changes());
// The largest change does not make a node busy by itself.
const _: () = assert!((MADE_BYTES_MAX as u64) < LEAST.memtable_max());
