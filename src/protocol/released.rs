//! The rules of apply that differ between releases. This file is the only one that decides which level has which rule.
//!
//! A node that was killed has acknowledged entries that it has not applied, so every later release must apply them by the rules of
//! their level. The code that only old levels run is here if it needs no rows, and otherwise in `isx_state::released`.
use bytes::Bytes;
use serde_json::Value;

use crate::level;

/// The level by which a log entry is applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ApplyLevel(u32);

impl ApplyLevel {
    /// Level 0, which no shard records. It belongs to each entry that release be0e491 wrote.
    pub const BE0E491: Self = Self(0);
    /// Release bbddf4b, and every shard until its log raises the level.
    pub const FIRST: Self = Self(1);
    /// The newest rules of this build.
    pub const CURRENT: Self = Self(level::NEWEST);

    /// The rules of a shard or a directory that has recorded this feature level.
    pub const fn of(level: u32) -> Self {
        Self(level)
    }

    /// The feature level.
    pub const fn number(self) -> u32 {
        self.0
    }

    /// Whether `value` is above a limit that [`Self::bounds_work`] introduced.
    pub fn exceeds<T: PartialOrd>(self, value: T, limit: T) -> bool {
        value > limit && self.bounds_work()
    }
}

impl Default for ApplyLevel {
    fn default() -> Self {
        Self::CURRENT
    }
}

/// Declares each rule under the first level that has it. The rules of a released level never change.
macro_rules! rules {
    ($($level:literal => { $($(#[$doc:meta])+ $rule:ident,)+ })+) => {
        impl ApplyLevel {
            $($($(#[$doc])+
            pub const fn $rule(self) -> bool {
                self.0 >= $level
            })+)+
        }
    };
}

rules! {
    1 => {
        /// What one entry, change or schema may cost has limits.
        bounds_work,
        /// Documents and a schema's constants keep their white space, and the spelling of their numbers and strings.
        keeps_spelling,
        /// A schema's fields are sorted by name.
        sorts_fields,
        /// A refusal cuts a long number, and omits the phrases that only a client may add.
        trims_refusals,
        /// A request in a head row counts whatever its age.
        remembers_expired_requests,
        /// A shard records which requests each client has had answered.
        records_clients,
        /// Messages with the same long body share one row for it.
        shares_bodies,
        /// `Command::BumpEpoch` can name an epoch that the shard is not at.
        bumps_other_epochs,
        /// The directory checks the texts and sizes of a command, and refuses to change an operation that is over.
        checks_directory_commands,
        /// A host joins with a token, and its registration keeps what operators have set.
        separates_join_from_registration,
        /// The directory records the events of the cluster and of each shard.
        records_events,
        /// The directory learns of a split shard before its parts, and takes no first shard for a part.
        tracks_parents,
        /// A new index is marked as unbuilt.
        marks_unbuilt_indexes,
    }
    2 => {
        /// A drop starts a new [generation](crate::generation) of the service's name.
        starts_generations,
        /// Dropping a service never lowers the revision of the schemas.
        keeps_revisions,
        /// The access list bars removed users.
        bars_removed_users,
        /// The directory records rebuilds of derived data, and an entity can renew its links.
        rebuilds_derived_data,
        /// An index of timestamps has an entry for the instant, beside the one for the text.
        indexes_instants,
        /// A write can declare that its caller chose its id.
        takes_chosen_ids,
        /// Replicas recount their entities and bytes after a split.
        recounts_totals,
        /// A shard counts its residue, and only `Command::Reclaim` removes expired requests.
        reclaims,
        /// A pool has periods, and can be settled in parts.
        has_pool_periods,
        /// Entities keep the outcomes of reservations and refused messages, and report messages that had no effect.
        keeps_outcomes,
        /// An action or a cascade for many children is sent in pages.
        pages_broadcasts,
    }
    3 => {
        /// The directory records since when it expects a backup.
        expects_backups,
        /// A node that is still replacing another can itself be replaced.
        chains_replacements,
        /// A late copy of a client library's request changes nothing, even if a caller sends its id as a chosen one.
        knows_marked_clients,
        /// A sender parks each refused message that nothing else takes, and parked messages do not count towards its limits.
        parks_refusals,
        /// A timer keeps its stage through schema changes and restores, and a delete removes its messages from the inbox.
        has_lasting_timers,
        /// A condition on a member of a list is refused.
        checks_condition_paths,
        /// A call's mark holds its number in the inbox.
        numbers_calls,
        /// A call that finds its inbox empty needs no mark.
        omits_first_call_mark,
        /// A handler can send messages from an entity that does not exist.
        sends_without_document,
        /// A message that puts the same document again removes the time to live, as every other put does.
        puts_end_expiry,
        /// One ticket opens sessions with all entities of a shard.
        has_shard_tickets,
        /// A service that is created again or restored repeats no session number of its predecessor.
        has_session_generations,
        /// An index entry takes updates without a session, and the higher version wins.
        updates_indexes,
        /// A shard tolerates the repeated and lost messages that a recovery in place leaves.
        recovers_in_place,
        /// A service can retain history.
        retains_history,
        /// An entity can be a workflow's run.
        runs_workflows,
        /// An entity with too many outcomes of reservations drops a settled one first.
        drops_settled_outcomes_first,
    }
    4 => {
        /// The directory applies each request of an operator once.
        remembers_operator_requests,
        /// The access list names the users, so that nodes refuse the certificates of all others.
        lists_users,
        /// The removal of a user ends the tokens that it created, except those that act for another user.
        ends_created_tokens,
        /// An erasure reaches every copy of an entity's data, and the directory records it.
        erases_copies,
        /// The directory records each destination of backups, and the clusters that it was restored from.
        identifies_destinations,
        /// A promotion closes the shards of its source.
        retires_shards,
        /// An index over one field has an entry for an entity that lacks the field.
        indexes_missing_fields,
        /// A shard holds actions and cascades while a rebuild links the children of a new relation.
        holds_broadcasts,
        /// A shard without changes has a place of its own, which tells its readers from those that have read nothing.
        has_empty_place,
        /// An operator's hold of a pair outlasts the session that was closing.
        keeps_holds,
        /// An entity records its outside effects, its fired timers, and where its predecessor ended.
        keeps_lineage,
        /// A cancelled message is refused to its sender.
        refuses_cancelled_messages,
        /// An entity keeps a caller's own request ids for a day, and has a timer that removes expired ones.
        keeps_own_ids,
        /// A restored or recreated service repeats no number of a reservation, and no id of a dropped service's run.
        has_number_generations,
        /// A shard applies the steps of jobs, and puts entities back.
        runs_jobs,
        /// A signal needs a started run and can beat a timeout, and a run's document counts the signals that are not taken.
        guards_signals,
        /// A run can withdraw a call and publish fields, and an operator can retry it or end it with its children.
        controls_runs,
        /// An entry ends when it has done a certain amount of work.
        meters_entries,
    }
}

/// The merge patch of level 0, which removes white space and respells all numbers and strings.
pub(crate) fn merge_patch(document: &[u8], patch: &[u8]) -> serde_json::Result<Bytes> {
    let mut target = serde_json::from_slice(document)?;
    merge(&mut target, serde_json::from_slice(patch)?);
    serde_json::to_vec(&target).map(Bytes::from)
}

fn merge(target: &mut Value, patch: Value) {
    let Value::Object(changes) = patch else {
        *target = patch;
        return;
    };
    let mut members = match target.take() {
        Value::Object(members) => members,
        _ => serde_json::Map::new(),
    };
    for (name, value) in changes {
        if value.is_null() {
            members.shift_remove(&name);
        } else {
            merge(members.entry(name).or_insert(Value::Null), value);
        }
    }
    *target = Value::Object(members);
}
