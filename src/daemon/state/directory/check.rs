//! Invariants between the directory's tables, and between them and their rows.
use std::collections::{BTreeMap, BTreeSet};

use super::Directory;
use super::ledger::OPS_RUNNING_MAX;
use crate::broken;
use crate::rows::{State, StateError};
use isx_protocol::id::ShardId;
use isx_protocol::op::TaskStep;
use isx_protocol::shard_map::Membership;

impl Directory {
    /// Checks that the tables agree, and now and then that the rows say the same. Debug builds, and so all simulations, call it after
    /// each command.
    ///
    /// # Errors
    /// The invariant that does not hold, with what it is about.
    pub fn check(&self, state: &dyn State) -> Result<(), String> {
        self.check_tables()?;
        let are_few = self.map.shards().nth(ROWS_SHARDS_MAX).is_none();
        match are_few && self.wall_ms.is_multiple_of(ROWS_EVERY) {
            true => self.check_rows(state),
            false => Ok(()),
        }
    }

    /// The part that reads no rows. All builds call it before a checkpoint.
    pub fn check_tables(&self) -> Result<(), String> {
        self.check_ids()?;
        self.check_ledger()?;
        self.check_members()?;
        let version = self.map.version;
        let latest = self.changes.latest_version();
        // A node that has heard of all up to this version would never be told of it.
        broken!(
            latest > version,
            "a shard has changed at version {latest}, and the directory is at version {version}"
        );
        Ok(())
    }

    /// No id is given out twice.
    fn check_ids(&self) -> Result<(), String> {
        let next = self.next_id;
        let given = self.ledger.ops.keys().map(|op| op.0);
        let services = self.map.services.values();
        let given = given.chain(services.flat_map(|service| [service.number, service.dropping.unwrap_or(0)]));
        let latest = given.max();
        broken!(
            latest >= Some(next),
            "{latest:?} is in use, and {next} is given out next"
        );
        Ok(())
    }

    /// At most one task per shard, each for an operation that is known.
    fn check_ledger(&self) -> Result<(), String> {
        let open = self.ledger.open().count();
        broken!(open > OPS_RUNNING_MAX, "{open} operations are under way at a time");
        let mut busy: BTreeSet<ShardId> = BTreeSet::new();
        for (&shard, task) in &self.ledger.tasks {
            let right = match task.step {
                TaskStep::Merge { right } => Some(right),
                TaskStep::Swap { .. } => None,
            };
            for shard in [Some(shard), right].into_iter().flatten() {
                broken!(!busy.insert(shard), "{shard} is at two things: {:?}", self.ledger.tasks);
            }
            let is_known = self.ledger.ops.contains_key(&task.op);
            broken!(!is_known, "{shard} does something for {}, which is not known", task.op);
        }
        Ok(())
    }

    /// A name means one host, and a token that is used up lets no host in.
    fn check_members(&self) -> Result<(), String> {
        let mut names = BTreeMap::new();
        let members = self.map.nodes.values();
        for node in members.filter(|node| node.membership != Membership::Gone && node.id.lane() == 0) {
            let other = names.insert(&node.name, node.id);
            broken!(
                other.is_some(),
                "{} and {other:?} are both called {}",
                node.id,
                node.name
            );
        }
        let used_up = self.tokens.values().find(|token| token.allowed.uses == 0);
        broken!(used_up.is_some(), "a token is kept that is used up: {used_up:?}");
        Ok(())
    }

    /// Checks that loading the rows, after a restart or from a snapshot, gives this replica's state.
    fn check_rows(&self, state: &dyn State) -> Result<(), String> {
        let rows = match Self::load(state) {
            Ok(rows) => rows,
            // A damaged row is found by the read that needs it.
            Err(StateError::Checksum { .. }) => return Ok(()),
            Err(error) => return Err(error.to_string()),
        };
        let (known, read) = (self.map.view(), rows.map.view());
        broken!(
            self.next_id != rows.next_id,
            "next is id {}, by the rows {}",
            self.next_id,
            rows.next_id
        );
        broken!(
            known.version != read.version,
            "it is at version {}, by the rows {}",
            known.version,
            read.version
        );
        // Of views that overlap the rows may give fewer.
        let mut shards = read.shards.iter();
        let other = shards.find(|shard| self.map.shard(shard.id) != Some(*shard));
        broken!(
            other.is_some(),
            "shards {:?}, and by the rows also {other:?}",
            known.shards
        );
        broken!(
            known.nodes != read.nodes,
            "nodes {:?}, by the rows {:?}",
            known.nodes,
            read.nodes
        );
        broken!(
            known.services != read.services,
            "services {:?}, by the rows {:?}",
            known.services,
            read.services
        );
        broken!(
            known.policy != read.policy,
            "policy {:?}, by the rows {:?}",
            known.policy,
            read.policy
        );
        broken!(
            self.ledger != rows.ledger,
            "operations {:?}, by the rows {:?}",
            self.ledger,
            rows.ledger
        );
        broken!(
            self.catalog != rows.catalog,
            "schemas {:?}, by the rows {:?}",
            self.catalog,
            rows.catalog
        );
        broken!(
            self.history != rows.history,
            "changes {:?}, by the rows {:?}",
            self.history,
            rows.history
        );
        broken!(
            (&self.backups, &self.follower, &self.standby) != (&rows.backups, &rows.follower, &rows.standby),
            "the state of backups differs from its row"
        );
        broken!(
            self.retention != rows.retention,
            "the retention times differ from their row"
        );
        broken!(self.quotas != rows.quotas, "the quotas differ from their row");
        broken!(self.access != rows.access, "the access list differs from its row");
        broken!(
            self.replacements != rows.replacements,
            "the replacements differ from their row"
        );
        broken!(self.rebuilds != rows.rebuilds, "the rebuilds differ from their rows");
        broken!(self.jobs != rows.jobs, "the jobs differ from their rows");
        broken!(self.audit != rows.audit, "the audit trail is another one by the rows");
        broken!(self.journal != rows.journal, "the journal is another one by the rows");
        broken!(
            self.users != rows.users,
            "users {:?}, by the rows {:?}",
            self.users,
            rows.users
        );
        broken!(
            self.tokens != rows.tokens,
            "tokens {:?}, by the rows {:?}",
            self.tokens,
            rows.tokens
        );
        Ok(())
    }
}

/// The rows are read after about so many commands: by the entry's clock, which is the same on every replica.
const ROWS_EVERY: u64 = 16;
/// They are not read where there are more shards, or a debug build would do nothing else.
const ROWS_SHARDS_MAX: usize = 256;
