//! One replica in memory, which applies each command as a log entry of its own.
use std::collections::BTreeMap;

use bytes::Bytes;
use raft_proto::eraftpb::ConfState;

use crate::apply::{Consequence, Entry, Host, OtherReplicas, apply};
use crate::command::{Command, Payload};
use crate::directory::Directory;
use crate::rules::RuleCache;
use crate::shard::ShardState;
use crate::stored::first_meta;
use crate::testing::Rows;
use isx_protocol::id::{DIRECTORY_SHARD, ReplicaId};
use isx_protocol::journal::Stamp;
use isx_protocol::key::Position;
use isx_protocol::level;
use isx_protocol::message::SnapshotManifest;
use isx_protocol::request::Response;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::ShardDescriptor;

pub(super) struct Replica {
    pub(super) state: ShardState,
    pub(super) rows: Rows,
    /// Advances by 1 with each entry, so that a copy never has the time of its original.
    pub(super) wall_ms: u64,
    pub(super) stamp: Option<Stamp>,
    pub(super) others: Others,
    members: ConfState,
    index: u64,
}

/// The rest of the store.
#[derive(Default)]
pub(super) struct Others {
    /// The right half of the latest split.
    pub(super) right: Option<Box<ShardState>>,
    /// Whether the rows belong to a half that was split off later in the log.
    pub(super) holds_rows: bool,
}

/// What a stale command must not change.
#[derive(PartialEq)]
pub(super) struct Contents {
    pub(super) state: SnapshotManifest,
    pub(super) rows: BTreeMap<Bytes, Bytes>,
}

impl Replica {
    pub(super) fn new(shard: ShardDescriptor) -> Self {
        let mut replica = Self::at_first_level(shard);
        replica.send(Command::Level(level::NEWEST));
        replica
    }

    pub(super) fn at_first_level(shard: ShardDescriptor) -> Self {
        let meta = first_meta(shard, ShardClock::new(1_000));
        Self {
            state: ShardState::from_meta(&meta),
            rows: Rows::default(),
            wall_ms: 1_800_000_000_000,
            stamp: None,
            others: Others::default(),
            members: meta.conf_state,
            index: meta.applied,
        }
    }

    /// A copy after some steps.
    pub(super) fn then(&self, steps: impl FnOnce(&mut Self)) -> Self {
        let mut next = self.clone();
        steps(&mut next);
        next
    }

    /// A copy after one command.
    pub(super) fn with(&self, command: Command) -> Self {
        self.then(|next| next.run(command))
    }

    /// Applies a command that must succeed and change something.
    pub(super) fn run(&mut self, command: Command) {
        let before = self.contents();
        let answer = self.send(command.clone());
        assert!(!matches!(answer, Response::Error(_)), "{command:?} got {answer:?}");
        assert!(self.contents() != before, "{command:?} had no effect");
    }

    pub(super) fn send(&mut self, command: Command) -> Response {
        self.append(0, vec![command]).expect("a command has an answer")
    }

    /// Advances both clocks.
    pub(super) fn wait(&mut self, ms: u64) {
        self.append(ms, Vec::new());
    }

    fn append(&mut self, elapsed_ms: u64, commands: Vec<Command>) -> Option<Response> {
        (self.index, self.wall_ms) = (self.index + 1, self.wall_ms + elapsed_ms + 1);
        let entry = Entry {
            index: self.index,
            term: 1,
            stamp: self.stamp,
            config: commands.first().and_then(Command::conf_change),
            payload: Payload {
                elapsed_ms,
                wall_ms: self.wall_ms,
                commands,
            },
        };
        let mut directory = self.is_directory().then(|| self.directory());
        let host = Host {
            replica: ReplicaId(1),
            members: &self.members,
            is_written_off: false,
            directory: directory.as_mut(),
            rules: &mut RuleCache::default(),
            accepts_relay: false,
            others: &self.others,
        };
        let (mut applied, transaction) = apply(&mut self.state, &entry, host, &mut self.rows).unwrap();
        transaction.commit(&mut self.rows);
        for consequence in applied.consequences {
            match consequence {
                Consequence::Members(members) => self.members = members,
                Consequence::Split(right) => self.others.right = Some(right),
                _ => {}
            }
        }
        applied.answers.pop().flatten()
    }

    pub(super) fn is_directory(&self) -> bool {
        self.state.shard.id == DIRECTORY_SHARD
    }

    pub(super) fn directory(&self) -> Directory {
        Directory::load(&self.rows).unwrap()
    }

    pub(super) fn contents(&self) -> Contents {
        let mut state = self.state.to_manifest();
        // Every attempt takes a place in the history. During a restore, the place counts the loaded rows instead.
        if !self.state.shard.is_restoring() || self.state.is_standby() {
            state.history = 0;
        }
        let rows = self.rows.0.clone();
        Contents { state, rows }
    }
}

impl Clone for Replica {
    fn clone(&self) -> Self {
        let copy = |state: &ShardState| ShardState::from_manifest(state.to_manifest());
        let mut rows = Rows::default();
        rows.0.clone_from(&self.rows.0);
        Self {
            state: copy(&self.state),
            rows,
            others: Others {
                right: self.others.right.as_deref().map(copy).map(Box::new),
                ..self.others
            },
            members: self.members.clone(),
            ..*self
        }
    }
}

impl OtherReplicas for Others {
    fn sealed(&self, shard: &ShardDescriptor) -> Option<(&ShardState, bool)> {
        let right = self.right.as_deref().filter(|right| right.shard == *shard);
        right.map(|right| (right, false))
    }

    fn hold(&self, _: &Position) -> bool {
        self.holds_rows
    }
}
