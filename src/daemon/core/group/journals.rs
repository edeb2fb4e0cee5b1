//! Keeps the node's logical clock, and serves the journals of the shards that it leads.
use super::ShardGroup;
use crate::cluster::clockwork::is_due;
use crate::effect::{Effect, Effects};
use crate::group::request::serve;
use crate::replica::{Replica, not_leader};
use crate::turn::turn;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::backup::{BackupResponse, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::generation;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, RequestId, ShardId};
use isx_protocol::journal::{JournalStep, Pages, READ_SHARDS_MAX, Read, Stamp};
use isx_protocol::message::{Message, Principal};
use isx_protocol::request::{Request, Response};
use isx_state::command::Command;
use isx_state::journal::{JournalCommand, read};
use isx_state::knobs;
use isx_state::limits::DISK_RESERVE_BYTES;
use isx_state::rows::{State, StateError};
use isx_state::time::{Span, Time};

/// A wall clock that is further from the collector's is not used for stamps. Unit: ms.
const CLOCKS_APART_MS: u64 = 1_000;
const CHECK_DISK_EVERY: Span = Span::secs(2);
/// Journals may take one byte for this many that are free above the disk's reserve.
const FREE_BYTES_PER_BYTE: u64 = 4;
/// Smaller journals are never the reason for a full disk.
const HARMLESS_BYTES: u64 = 4 << 20;
/// How many of the largest journals one check ends.
const ENDS_AT_ONCE: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Journals {
    /// At least the stamp of every entry whose rows this node has, and of every message that it has received.
    pub(crate) clock: Stamp,
    /// The latest round that a collector has announced here, when that was, and the collector's wall clock then.
    announced: Option<(Stamp, Time, u64)>,
    disk_checked: Time,
}

fn own(now: Time) -> Waiting {
    Waiting {
        waiter: Waiter::Own,
        deadline: now + CHECK_DISK_EVERY,
        id: RequestId(0),
    }
}

/// Why a leader serves no journal. A shard that is sealed for a drop does, because no other shard takes over its keys.
pub(super) fn refusal(replica: &Replica) -> Option<WireError> {
    let is_dropping = replica
        .shard
        .sealed
        .is_some_and(|sealed| sealed.into == DIRECTORY_SHARD);
    let refusal = serve::refusal(replica).filter(|_| !is_dropping || replica.is_quarantined());
    // A shard that a recovery has yet to open would look idle.
    refusal.or_else(|| isx_state::shape::freeze::restoring(&replica.shard))
}

impl ShardGroup {
    /// The stamp for the entries that a replica proposes now.
    pub(super) fn entry_stamp(&self, shard: ShardId) -> Option<Stamp> {
        let clock = self.journals.clock.if_begun().filter(|_| shard != DIRECTORY_SHARD)?;
        let collectors_ms = self
            .journals
            .announced
            .map(|(_, at, wall_ms)| wall_ms.saturating_add(self.clock.now.since(at).as_millis()));
        let corrected_ms = collectors_ms.filter(|ms| ms.abs_diff(self.clock.wall_ms) > CLOCKS_APART_MS);
        let wall_ms = clock.wall_ms.max(corrected_ms.unwrap_or(self.clock.wall_ms));
        Some(Stamp { wall_ms, ..clock })
    }

    /// Adds the clock to the parcels and receipts of this round. They are the only way in which one shard's rows affect another's.
    pub(crate) fn stamp_messages(&self, effects: &mut Effects) {
        let Some(clock) = self.journals.clock.if_begun() else {
            return;
        };
        for effect in effects.iter_mut() {
            if let Effect::Send { message, .. } = effect {
                *message = std::mem::replace(message, Message::Ping { at: 0 }).stamped(clock);
            }
        }
    }

    /// Raises the clock for a step, and returns the command for it. A read needs none.
    pub(super) fn journal_command(
        &mut self,
        (shard, epoch): (ShardId, Epoch),
        step: &JournalStep,
    ) -> Result<Option<JournalCommand>, WireError> {
        let replica = self.shards.replicas.get(&shard).ok_or_else(not_leader)?;
        let command = match *step {
            JournalStep::Read(ref read) if read.others.len() > READ_SHARDS_MAX => {
                let text = format!("a read names at most {READ_SHARDS_MAX} shards; nothing was done");
                return Err(WireError::new(Code::BadRequest, text));
            }
            JournalStep::Read(Read {
                journal,
                round,
                wall_ms,
                ..
            }) => {
                let stamp = Stamp {
                    journal,
                    round,
                    wall_ms: 0,
                };
                self.journals.clock.raise(stamp);
                if self.journals.announced.is_none_or(|(known, ..)| known < stamp) {
                    self.journals.announced = Some((stamp, self.clock.now, wall_ms));
                }
                return Ok(None);
            }
            // A late copy of the request must not declare the journal of a later service complete.
            JournalStep::Start { .. } if generation::first_place(epoch) != generation::origin(replica.history) => {
                return Err(isx_state::backup::interrupted("the service was dropped or restored"));
            }
            JournalStep::Start { journal } => {
                self.journals.clock.raise(Stamp {
                    journal,
                    ..Stamp::default()
                });
                JournalCommand::Start { journal }
            }
            JournalStep::End { journal } => {
                self.journals.clock.raise(Stamp::end_of(journal));
                JournalCommand::Trim {
                    journal,
                    uploaded: 0,
                    cursors: Vec::new(),
                }
            }
        };
        Ok(Some(command))
    }

    /// Whether this node may answer for the shard without waking it. If not, a heartbeat renews the lease for the next request.
    pub(super) fn check_lease(&mut self, shard: ShardId, effects: &mut Effects) -> bool {
        let now = self.clock.now;
        self.shards.replicas.get_mut(&shard).is_some_and(|replica| {
            replica.renew_lease(&self.shards.liveness, now);
            if replica.lease().is_some_and(|until| until <= now) && replica.uses_pledges() {
                self.shards
                    .liveness
                    .request_support(&replica.shard, &mut turn!(self, effects));
            }
            replica.lease().is_some_and(|until| now < until) && replica.is_readable()
        })
    }

    /// Answers for `first`, whose leadership is confirmed, and for those of the other shards that have a lease.
    pub(super) fn read_journals(
        &mut self,
        first: ShardId,
        read: &Read,
        state: &dyn State,
        effects: &mut Effects,
    ) -> Result<Response, WireError> {
        let (mut pages, mut skipped, mut spent) = (Vec::new(), Vec::new(), 0);
        let others = (0..)
            .zip(&read.others)
            .map(|(at, &(id, epoch))| (id, Some((at, epoch))));
        for (shard, named) in [(first, None)].into_iter().chain(others) {
            let is_confirmed =
                named.is_none() || spent < 2 * knobs::journal_page_bytes() && self.check_lease(shard, effects);
            let serves = |replica: &&Replica| {
                let is_as_named = named.is_none_or(|(_, epoch)| replica.shard.epoch == epoch);
                is_confirmed && is_as_named && shard != DIRECTORY_SHARD && refusal(replica).is_none()
            };
            let Some(replica) = self.shards.replicas.get(&shard).filter(serves) else {
                skipped.push(named.ok_or_else(not_leader)?.0);
                continue;
            };
            if named.is_some() && read::is_idle(replica, read) {
                continue;
            }
            let trim = read::trim(replica, read).filter(|_| replica.shard.sealed.is_none());
            match read::page(replica, read, &mut spent, state) {
                Ok(page) => pages.push(page),
                Err(StateError::Checksum { key }) => {
                    self.row_damaged(shard, &key, effects);
                    return Err(not_leader());
                }
                Err(error) => return Err(WireError::new(Code::Corrupt, error.to_string())),
            }
            if let Some(trim) = trim {
                self.shards.propose(shard, Command::Journal(trim), own(self.clock.now));
            }
        }
        let pages = Pages {
            leader: self.config.node.0,
            clock: self.journals.clock,
            pages,
            skipped,
        };
        Ok(BackupResponse::Journals(pages).into())
    }

    /// Ends the recording before journals that no collector trims can fill this node's disk.
    pub(crate) fn limit_journals(&mut self, state: &mut dyn State, effects: &mut Effects) {
        let (now, room) = (self.clock.now, self.cluster.disks.room());
        let has_journals = self.journals.clock.if_begun().is_some() && room.total > 0;
        if !has_journals || !is_due(&mut self.journals.disk_checked, CHECK_DISK_EVERY, now) {
            return;
        }
        let replicas = || self.shards.replicas.values();
        let allowed = room.free.saturating_sub(DISK_RESERVE_BYTES) / FREE_BYTES_PER_BYTE;
        if replicas().map(|replica| replica.journal_bytes()).sum::<u64>() <= allowed.max(HARMLESS_BYTES) {
            return;
        }
        let mut largest = Vec::from_iter(replicas().filter(|replica| replica.journal_bytes() > 0));
        largest.sort_by_key(|replica| std::cmp::Reverse(replica.journal_bytes()));
        // The end spreads from their leaders to other shards, with the stamps of entries and messages.
        let end = |replica: &Replica| Request::BackupShard {
            at: replica.shard.range.start.clone(),
            epoch: Epoch(0),
            step: ShardStep::Journal(Box::new(JournalStep::End {
                journal: replica.stamp().journal,
            })),
        };
        for request in Vec::from_iter(largest.iter().take(ENDS_AT_ONCE).map(|replica| end(replica))) {
            self.asked(own(now), Principal::isx(), request, 0, state, effects);
        }
    }
}
