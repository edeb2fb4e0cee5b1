//! Snapshots of a shard: out to copies that lack what the log no longer has, and in from the leader.
use std::collections::BTreeMap;

use raft::eraftpb::Snapshot;

use super::Replica;
use crate::effect::{Effect, Effects};
use crate::event::Event;
use crate::replica::changes::Changes;
use isx_protocol::id::{NodeId, ReplicaId};
use isx_protocol::key::KeyRange;
use isx_protocol::message::{RaftMessage, SnapshotHeader, SnapshotManifest};
use isx_state::knobs;
use isx_state::limits::INSTALL_BYTES_PER_MS;
use isx_state::shard::ShardState;
use isx_state::stored::{Install, LogSeq, ReplicaMeta, StagedCopy};
use isx_state::time::{Span, Time};

/// A snapshot that has arrived and that Raft is asked about.
pub struct Incoming {
    /// What it is of.
    pub manifest: SnapshotManifest,
    /// Where its rows are.
    pub rows: StagedCopy,
    /// Raft's part.
    pub snapshot: (u64, u64),
    /// Log writes up to here count no more, once the snapshot has taken the log's place.
    pub log_from: LogSeq,
    /// Metas of replicas that this one takes the place of.
    pub also: Vec<ReplicaMeta>,
    /// Their ranges.
    pub clear: Vec<KeyRange>,
}

/// A snapshot on its way out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sending {
    /// Tells it from those before it.
    pub attempt: u64,
    /// When it was last heard to go on.
    pub moved: Time,
    /// How far it is. Unit: bytes.
    pub bytes: u64,
    /// How far it goes, as it looked at the start. Unit: bytes.
    pub total_bytes: u64,
}

impl Replica {
    /// Allows or forbids new snapshots.
    pub fn allow_snapshots(&mut self, allowed: bool) {
        self.raft.mut_store().snapshots_allowed = allowed && !self.written_off;
    }

    /// `MsgSnapshot`s that are due, brought to the state of this moment.
    pub fn take_snapshots(&mut self, now: Time, out: &mut Effects) {
        for mut message in std::mem::take(&mut self.outgoing) {
            let to = ReplicaId(message.to);
            let Some(target) = self.shard.replica(to).copied() else {
                continue;
            };
            if !self.is_leader() || self.sending.contains_key(&to) {
                continue;
            }
            if self.written_off {
                // These rows must not reach another replica. The next leader sends its own.
                self.raft.report_snapshot(to.0, raft::SnapshotStatus::Failure);
                continue;
            }
            let manifest = self.to_manifest();
            let log = self.log();
            let snapshot = Snapshot {
                data: manifest.encode(),
                ..log.applied_snapshot()
            };
            let index = log.applied.0;
            message.set_snapshot(snapshot);
            let (moved, total_bytes) = (now, self.bytes + self.history_bytes());
            self.attempts += 1;
            let attempt = self.attempts;
            self.sending.insert(
                to,
                Sending {
                    attempt,
                    moved,
                    bytes: 0,
                    total_bytes,
                },
            );
            self.following.insert(to, (now, index));
            let raft = RaftMessage {
                shard: self.shard.id,
                from: self.id,
                to,
                epoch: self.shard.epoch,
                message,
            };
            out.push(Effect::Event(Event::SnapshotStarted {
                shard: self.shard.id,
                to: target.node,
                index,
            }));
            let (header, range) = (Box::new(SnapshotHeader { raft }), self.shard.range.clone());
            out.push(Effect::SendSnapshot {
                to: target.node,
                header,
                range,
                attempt,
            });
        }
    }

    /// A snapshot goes on.
    pub fn snapshot_progress(&mut self, to: ReplicaId, attempt: u64, now: Time, bytes: u64) {
        if let Some(sending) = self.sending.get_mut(&to).filter(|sending| sending.attempt == attempt) {
            sending.moved = now;
            sending.bytes = bytes;
        }
    }

    /// How a snapshot to a replica ended.
    pub fn snapshot_sent(&mut self, to: ReplicaId, delivered: bool, now: Time) {
        if let Some(sending) = self.sending.remove(&to) {
            // From now on, however long the sending took: it has yet to be installed, which takes longer the more there is.
            let installing = Span::millis(sending.total_bytes / INSTALL_BYTES_PER_MS);
            if let Some((until, _)) = self.following.get_mut(&to) {
                *until = now + knobs::follow_snapshot_within() + installing;
            }
            self.stir();
            let status = if delivered {
                raft::SnapshotStatus::Finish
            } else {
                raft::SnapshotStatus::Failure
            };
            self.raft.report_snapshot(to.0, status);
        }
    }

    /// Gives up snapshots that have not moved for too long. True where there were any.
    pub fn give_up_snapshots(&mut self, now: Time) -> bool {
        let sending = self.sending.iter();
        let late = sending.filter(|(_, sending)| now.since(sending.moved) > SNAPSHOT_TIMEOUT);
        let late: Vec<ReplicaId> = late.map(|(&id, _)| id).collect();
        for &id in &late {
            self.snapshot_sent(id, false, now);
        }
        !late.is_empty()
    }

    /// Snapshots under way, by who gets them.
    pub fn sending(&self) -> &BTreeMap<ReplicaId, Sending> {
        &self.sending
    }

    /// Forgets snapshots whose receivers had time enough to follow.
    pub fn forget_followers(&mut self, now: Time) {
        let sending = &self.sending;
        self.following
            .retain(|id, &mut (until, _)| sending.contains_key(id) || now <= until);
    }

    /// Whether Raft is still to be asked about a snapshot.
    pub fn has_offer(&self) -> bool {
        self.incoming.is_some()
    }

    /// A snapshot has arrived whole: Raft is asked about it with what is ready next.
    pub fn offer_snapshot(&mut self, node: NodeId, message: raft::eraftpb::Message, incoming: Incoming) {
        self.correspondents.insert(ReplicaId(message.from), node);
        self.incoming = Some(incoming);
        self.stir();
        let _ = self.raft.step(message);
        self.draw_election_timeout();
    }

    /// Raft has been asked. What it did not want is let go, and the log goes on as it was. Whether it took the snapshot.
    pub fn end_offer(&mut self) -> bool {
        self.incoming = None;
        self.is_installing()
    }

    pub(super) fn take_snapshot(
        &mut self,
        ready: &mut raft::Ready,
        number: u64,
        mut messages: Vec<raft::eraftpb::Message>,
        late: Vec<raft::eraftpb::Message>,
        out: &mut Effects,
    ) {
        let snapshot: Snapshot = ready.snapshot().clone();
        let incoming = self
            .incoming
            .take()
            .expect("raft has a snapshot only after one was offered");
        let (index, term) = (snapshot.get_metadata().index, snapshot.get_metadata().term);
        assert_eq!(
            incoming.snapshot,
            (index, term),
            "raft took the snapshot that was offered"
        );
        assert!(
            ready.entries().is_empty(),
            "nothing is stepped behind a snapshot before it is collected"
        );
        assert!(
            index >= self.applied(),
            "{}: a snapshot as of {index} would take back what is applied up to {}",
            self.shard.id,
            self.applied()
        );
        let before = self.shard.range.clone();
        self.raft
            .mut_store()
            .reset((index, term), snapshot.get_metadata().get_conf_state().clone());
        self.log_from = incoming.log_from;
        let rules = self.rules.take().filter(|_| self.schema == incoming.manifest.schema);
        self.state = ShardState::from_manifest(incoming.manifest);
        self.rules = rules;
        self.changes = Changes::behind(self.history);
        // The snapshot may hold what they asked for. Entries behind it are judged when their places in the log are filled.
        let behind = self.proposed.split_off(&(index + 1));
        let covered = std::mem::replace(&mut self.proposed, behind).into_values();
        self.out_of_sight.extend(covered.flat_map(|(_, _, waiters)| waiters));
        self.unsaved_commit = None;
        self.dirty = true;
        (self.damage, self.written_off, self.shaped) = (None, false, 0);
        self.blocked = None;
        let mut clear = incoming.clear;
        clear.push(self.shard.range.clone());
        if !before.start.0.is_empty() && before != self.shard.range {
            clear.push(before);
        }
        messages.extend(late);
        self.installing = Some((number, index, messages));
        out.push(Effect::Event(Event::SnapshotInstalled {
            shard: self.shard.id,
            index,
            rows: incoming.rows.rows,
        }));
        out.push(Effect::Install(Box::new(Install {
            meta: self.meta(),
            also: incoming.also,
            clear,
            rows: Some(incoming.rows),
        })));
        let ready = std::mem::take(ready);
        self.raft.advance_append_async(ready);
    }

    /// Whether a snapshot is being written: the replica does nothing until it is.
    pub fn is_installing(&self) -> bool {
        self.installing.is_some()
    }

    /// The snapshot is on disk.
    pub fn installed(&mut self, out: &mut Effects) {
        if let Some((number, index, messages)) = self.installing.take() {
            self.synced = self.synced.max(number);
            self.overtaken = number;
            self.raft.on_persist_ready(number);
            self.raft.advance_apply_to(index);
            self.send(messages, out);
        }
    }
}

/// A snapshot that has not moved for so long is given up.
const SNAPSHOT_TIMEOUT: Span = Span::secs(60);
