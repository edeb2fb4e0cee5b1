//! A leader's hold for a backup: it proposes nothing that comes from another shard until its view is taken.
//!
//! The hold lives in memory only. Whatever could get around it (another leader, a restart, a split or a merge) makes the cut fail.
use isx_protocol::backup::{HoldToken, ShardState};
use isx_protocol::id::ShardId;
use isx_protocol::key::KeyRange;

use super::Replica;
use super::propose::Queued;
use isx_state::command::Command;
use isx_state::time::Time;

pub(super) struct Hold {
    cut: u64,
    token: HoldToken,
    until: Time,
    shape: (KeyRange, Option<ShardId>),
    deferred: Vec<Queued>,
    /// The answer to a repeated `Cut`. Once it is set, nothing is deferred.
    taken: Option<ShardState>,
}

impl Replica {
    /// The last absorbed shard reveals a split that was merged again.
    fn shape(&self) -> (KeyRange, Option<ShardId>) {
        (self.shard.range.clone(), self.shard.absorbed.last().copied())
    }

    /// Begins a hold, in place of that of another cut or term.
    pub(crate) fn begin_hold(&mut self, cut: u64, now: Time, until: Time) -> HoldToken {
        if let Some(hold) = self
            .backup_hold
            .as_ref()
            .filter(|hold| (hold.cut, hold.token.0) == (cut, self.term()))
        {
            return hold.token;
        }
        self.resume_messages();
        let (token, shape) = ((self.term(), now.0), self.shape());
        self.backup_hold = Some(Box::new(Hold {
            cut,
            token,
            until,
            shape,
            deferred: Vec::new(),
            taken: None,
        }));
        token
    }

    pub(crate) fn pauses_messages(&self) -> bool {
        self.backup_hold.as_ref().is_some_and(|hold| hold.taken.is_none())
    }

    pub(super) fn deferred(&self) -> &[Queued] {
        self.backup_hold.as_ref().map_or(&[], |hold| &hold.deferred)
    }

    /// The queue in which a command waits for its proposal.
    pub(super) fn queue_for(&mut self, command: &Command) -> &mut Vec<Queued> {
        let is_foreign = matches!(command, Command::Deliver(_) | Command::Acknowledge(_));
        match &mut self.backup_hold {
            Some(hold) if is_foreign && hold.taken.is_none() => &mut hold.deferred,
            _ => &mut self.queue,
        }
    }

    /// Ends an uninterrupted hold. Returns the shard's state, and whether the caller has yet to take the view.
    pub(crate) fn take_cut(&mut self, cut: u64, token: HoldToken, now: Time) -> Option<(ShardState, bool)> {
        let (state, shape, term) = (self.backup_state(), self.shape(), self.term());
        let hold = self
            .backup_hold
            .as_mut()
            .filter(|hold| (hold.cut, hold.token) == (cut, token))?;
        if let Some(taken) = &hold.taken {
            return Some((taken.clone(), false));
        }
        if token.0 != term || hold.shape != shape {
            return None;
        }
        let state = ShardState {
            paused_ms: now.since(Time(token.1)).as_millis(),
            ..state
        };
        hold.taken = Some(state.clone());
        self.resume_messages();
        Some((state, true))
    }

    /// Drops a hold that has expired or belongs to the `released` cut. Returns whether one remains.
    pub(crate) fn tend_hold(&mut self, released: Option<u64>, now: Time) -> bool {
        if self
            .backup_hold
            .as_ref()
            .is_some_and(|hold| hold.until <= now || Some(hold.cut) == released)
        {
            self.resume_messages();
            self.backup_hold = None;
        }
        self.backup_hold.is_some()
    }

    fn resume_messages(&mut self) {
        if let Some(hold) = self.backup_hold.as_mut().filter(|hold| !hold.deferred.is_empty()) {
            self.queue.append(&mut hold.deferred);
            self.serve();
        }
    }

    /// What a backup needs of this replica besides its rows.
    pub fn backup_state(&self) -> ShardState {
        let (index, term) = self.log().applied;
        self.to_backup(self.node, (term, index))
    }
}
