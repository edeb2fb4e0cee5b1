//! Reads one entity's timeline, newest first, and decides what undoing the selected changes means for it.
use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use isx_protocol::history::{EventOutcome, EventSource, Revision, SentMessage, TimelineEntry};
use isx_protocol::key::Position;
use isx_protocol::schema::Schema;
use isx_protocol::timer::Timer;

use super::cleared::{Cleared, Elapsed, declared_timers};
use crate::render::timeline::cause;

/// The changes to undo. Those that they have cascaded to children are always included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Selection {
    /// A user's requests within these times, which are inclusive. Unit: ms since 1970.
    User { name: String, since_ms: u64, until_ms: u64 },
    /// The versions after the first one, up to the second.
    Versions(u64, u64),
    /// Only cascades, from this time on.
    Cascades { since_ms: u64 },
}

impl Selection {
    /// Whether all selected changes are newer than this version.
    pub(super) fn follows(&self, version: u64, time_ms: u64) -> bool {
        match *self {
            Self::User { since_ms, .. } | Self::Cascades { since_ms } => time_ms < since_ms,
            Self::Versions(after, _) => version <= after,
        }
    }
}

/// The entities whose changes are being undone, each with the times of the messages that belong to those. Unit: ms since 1970.
pub(super) type Parents = BTreeMap<Position, RangeInclusive<u64>>;

/// The messages with which a parent replaces or removes children, as opposed to its schema's actions.
const CASCADES: [&str; 3] = ["put", "delete", "detach"];
/// Times to live that end closer together than this are the same. Unit: ms.
const EXPIRY_TOLERANCE_MS: u64 = 1_000;
/// Messages that keep relations up to date or answer another one. They carry out no change.
const BOOKKEEPING: [&str; 4] = ["attach", "leave", "refused", "reply"];
pub(super) const ERASED: &str = "its older history was erased or trimmed";

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Revert,
    Delete,
    Create,
    /// It has its earlier document already, perhaps from an interrupted undo.
    Same,
    ChangedSince,
    SideEffects,
    Expired,
    Incomplete,
    Refused,
    /// Its messages have not arrived, so its children may still change.
    Pending,
    /// It was created again, but without the message of a timer that had fired before its delete.
    TimerLost,
    /// It was created again, but without the confirmed amount of a pool that the schema no longer declares.
    PoolLost,
    /// It was written, but the actions that this triggers can leave it or its children in a wrong state.
    Unsettled,
}

impl Verdict {
    pub(super) fn is_skip(self) -> bool {
        self > Self::Same
    }
}

/// What has happened to the entity from some entry up to now.
#[derive(Debug, Clone, Default)]
struct Later {
    /// The oldest version that is not selected.
    foreign: Option<String>,
    /// Some of those versions lie between selected ones.
    is_interleaved: bool,
    /// The only such version is the newest one, and could be the write of an earlier run of this undo.
    may_be_undone: bool,
    /// A handler or a reservation has relied on the entity without changing it.
    used: Option<String>,
    /// Why a selected change cannot be undone.
    irreversible: Option<String>,
    /// The same, unless the entity is deleted.
    local: Option<String>,
    /// The oldest version in which a selected change or an expiry has deleted the entity.
    delete: Option<u64>,
    /// Whether `used` follows such a delete.
    is_used_after_delete: bool,
    cleared: Cleared,
    /// Until when messages belong to the selected changes, if another change has followed them.
    last_ms: Option<u64>,
    /// One message of the selected changes for each action and receiving service, as far as the timeline lists them.
    sent: Vec<SentMessage>,
}

impl Later {
    fn add_effects(&mut self, entry: &TimelineEntry) {
        if entry.after.as_ref().is_some_and(|after| !after.exists) {
            self.delete = Some(entry.id.version);
            self.is_used_after_delete = self.used.is_some();
        }
        for sent in (entry.event.sent.iter()).filter(|sent| !BOOKKEEPING.contains(&sent.action.as_str())) {
            let is_alike =
                |known: &SentMessage| (known.to.parts().0, &known.action) == (sent.to.parts().0, &sent.action);
            if !self.sent.iter().any(is_alike) {
                self.sent.push(sent.clone());
            }
        }
    }
}

/// What to do with one entity.
#[derive(Debug, Clone)]
pub(super) struct Finding {
    pub(super) verdict: Verdict,
    pub(super) detail: String,
    pub(super) current: Revision,
    pub(super) target: Revision,
    pub(super) cleared: Cleared,
    /// See [`Later::delete`].
    pub(super) delete: Option<u64>,
    /// Whether the current version has the target's document and expiry, so that only timers or pools can differ.
    pub(super) has_target: bool,
    /// The parent whose cascade made the target within the selected time, without being selected.
    pub(super) orphaned_by: Option<Position>,
    /// The schema's timers of the target that have fired, and must not fire again.
    pub(super) fired: Vec<Timer>,
    /// See [`Parents`].
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    /// The current version, if it is a selected one or undoes them. Its messages can be sent in pages after `last_ms`.
    pub(super) own_version: Option<u64>,
    /// See [`Later::sent`].
    pub(super) sent: Vec<SentMessage>,
    /// Whether those changes, or the write that undoes them, may have messages under way.
    pub(super) has_sent: bool,
    /// Whether the selected delete has removed a timer's message from the inbox. It is known only after the write.
    pub(super) has_lost_timer: bool,
    /// The confirmed amounts that the write cannot restore, for the report.
    pub(super) lost_pools: Vec<(String, i64)>,
    /// The detail of [`Verdict::Unsettled`].
    pub(super) unsettled: Option<String>,
}

pub(super) struct Examination<'a> {
    selection: &'a Selection,
    /// Lets a revert pass over side effects.
    is_forced: bool,
    /// The user who runs the command.
    operator: Option<&'a str>,
    schema: Option<&'a Schema>,
    elapsed: Elapsed,
    current: Option<Revision>,
    /// The version that the next entry should have made.
    expected: u64,
    later: Later,
    /// The oldest selected change so far: its time, its predecessor, and what has happened from it on.
    first: Option<(u64, Revision, Later)>,
    has_selected: bool,
    /// See [`Finding::orphaned_by`].
    orphaned_by: Option<Position>,
}

impl<'a> Examination<'a> {
    /// `version` is the entity's current one.
    pub(super) fn new(
        selection: &'a Selection,
        version: u64,
        is_forced: bool,
        operator: Option<&'a str>,
        schema: Option<&'a Schema>,
    ) -> Self {
        Self {
            selection,
            is_forced,
            operator,
            schema,
            elapsed: Elapsed::default(),
            current: None,
            expected: version,
            later: Later::default(),
            first: None,
            has_selected: false,
            orphaned_by: None,
        }
    }

    /// Takes the next older entry. Returns whether still older ones matter.
    pub(super) fn add(&mut self, entry: TimelineEntry, parents: &Parents) -> bool {
        let event = &entry.event;
        self.later.cleared.add(&entry);
        self.elapsed.add(&entry, self.schema);
        let Some(before) = entry.before.clone() else {
            let relies = event.is_handler || ["reserve", "confirm", "refund"].contains(&event.action.as_str());
            if relies && event.outcome == EventOutcome::Applied {
                self.later.used = Some(format!("used since: {}", cause(event)));
            }
            return true;
        };
        // A child's clock may be behind its parent's, so a message also counts by the time when it was sent.
        let sent_ms = event.queued_ms.filter(|_| event.cascaded_from().is_some());
        if self
            .selection
            .follows(entry.id.version, entry.time_ms.max(sent_ms.unwrap_or(0)))
        {
            return false;
        }
        if std::mem::replace(&mut self.expected, before.version) != entry.id.version {
            self.later.foreign = Some("changed while history was off".to_owned());
        }
        self.current
            .get_or_insert_with(|| entry.after.clone().unwrap_or_default());
        let window = event.cascaded_from().and_then(|parent| parents.get(parent));
        let is_selected = (window.zip(sent_ms)).is_some_and(|(window, sent_ms)| window.contains(&sent_ms))
            || match self.selection {
                Selection::User { name, until_ms, .. } => event.user() == Some(name) && entry.time_ms <= *until_ms,
                Selection::Versions(_, last) => entry.id.version <= *last,
                Selection::Cascades { .. } => false,
            };
        let has_older = before.version > 0 && !self.selection.follows(before.version, before.updated_ms);
        if is_selected {
            self.select(&entry, before);
        } else if event.source == EventSource::Expiry {
            // The time to live is that of a selected version, of the target, or of a version that is an obstacle itself.
            self.later.add_effects(&entry);
        } else {
            let made_target = (self.first.as_ref()).is_some_and(|(_, target, _)| target.version == entry.id.version);
            if made_target && ["delete", "detach"].contains(&event.action.as_str()) {
                self.orphaned_by = event.cascaded_from().cloned();
            }
            let cascades = event.sent.iter().any(|sent| CASCADES.contains(&sent.action.as_str()));
            let is_operators = self.operator.is_some() && event.user() == self.operator;
            self.later.may_be_undone = self.later.foreign.is_none() && is_operators && !cascades;
            self.later.is_interleaved = self.has_selected;
            self.later.foreign = Some(format!("version {}: {}", entry.id.version, cause(event)));
            if !self.has_selected {
                self.later.last_ms = Some(entry.time_ms.saturating_sub(1));
            }
        }
        has_older
    }

    fn select(&mut self, entry: &TimelineEntry, before: Revision) {
        let (event, later, version) = (&entry.event, &mut self.later, entry.id.version);
        let (effects, is_revert) = (event.side_effects, matches!(self.selection, Selection::Versions(..)));
        // Reverting the receiver of a transfer would destroy money.
        let is_received = matches!(event.source, EventSource::Message { .. })
            && (event.is_handler || !CASCADES.contains(&event.action.as_str()) && event.action != "merge");
        let irreversible = [
            (is_received && is_revert, "is the result of a message"),
            // The timer would not fire again.
            (
                matches!(event.source, EventSource::Timer { .. }),
                "is the result of a timer",
            ),
            (event.is_handler && !is_revert, "is the result of a handler"),
            (effects.messages, "sent messages"),
            (effects.reservations, "reserved, or settled a reservation"),
        ];
        let local = [
            (!event.timers.is_empty(), "changed timers"),
            (effects.pools, "reset a pool"),
        ];
        let first_of = |reasons: &[(bool, &str)]| {
            let found = reasons.iter().find(|(applies, _)| *applies && !self.is_forced);
            found.map(|(_, why)| format!("version {version} {why}"))
        };
        later.irreversible = first_of(&irreversible).or(later.irreversible.take());
        later.local = first_of(&local).or(later.local.take());
        later.add_effects(entry);
        later.last_ms = later.last_ms.map(|last_ms| last_ms.max(entry.time_ms));
        (self.has_selected, self.orphaned_by) = (true, None);
        self.first = Some((entry.time_ms, before, later.clone()));
    }

    /// Whether some entry has made a version in the selected time or later.
    pub(super) fn has_versions(&self) -> bool {
        self.current.is_some()
    }

    /// `is_complete` is false if the timeline has ended while older entries still mattered. `None` if nothing was selected.
    pub(super) fn finish(self, is_complete: bool, now_ms: u64) -> Option<Finding> {
        let schema = self.schema;
        let ((first_ms, target, later), current) = (self.first?, self.current?);
        let has_same_expiry = match (current.expires_ms, target.expires_ms) {
            (Some(now), Some(then)) => now.abs_diff(then) < EXPIRY_TOLERANCE_MS,
            (now, then) => now == then,
        };
        // With the same document, timers and pools can still differ, and the change of another can be overwritten.
        let has_lost_state =
            target.exists && later.foreign.is_none() && (later.delete.is_some() || later.local.is_some());
        // A write of the earlier document, such as that of an interrupted undo, adds the defaults of today's schema.
        let rewritten = || schema?.with_defaults(target.document.as_ref()?);
        let has_same_document = current.document == target.document
            || current.exists && rewritten().is_some_and(|json| current.document == Some(json));
        let is_same = has_same_document && has_same_expiry && !has_lost_state && !later.is_interleaved;
        // A delete clears pools and timers, so others must not have relied on them since.
        let is_cleared = current.exists && (!target.exists || later.delete.is_some()) || later.is_used_after_delete;
        let obstacles = [
            (Verdict::Incomplete, (!is_complete).then(|| ERASED.to_owned())),
            (Verdict::SideEffects, later.irreversible),
            (Verdict::SideEffects, later.local.filter(|_| target.exists && !is_same)),
            (Verdict::Same, is_same.then(String::new)),
            (Verdict::ChangedSince, later.foreign.clone()),
            (
                Verdict::ChangedSince,
                later.used.filter(|_| is_cleared && !self.is_forced),
            ),
            (
                Verdict::Expired,
                (target.expires_ms.filter(|&ms| ms <= now_ms + 1_000))
                    .map(|_| "its earlier document has expired".to_owned()),
            ),
        ];
        let write = match (current.exists, target.exists) {
            (_, false) => Verdict::Delete,
            (false, true) => Verdict::Create,
            (true, true) => Verdict::Revert,
        };
        let obstacle = obstacles.into_iter().find_map(|(verdict, why)| Some((verdict, why?)));
        let (verdict, detail) = obstacle.unwrap_or((write, String::new()));
        let was_undone = verdict == Verdict::Same && later.may_be_undone;
        let is_own = was_undone || later.foreign.is_none();
        let detail = match verdict == Verdict::ChangedSince && !later.sent.is_empty() {
            true => detail + "; what its messages did stays too",
            false => detail,
        };
        Some(Finding {
            verdict,
            detail,
            first_ms,
            last_ms: later.last_ms.filter(|_| !is_own).unwrap_or(current.updated_ms),
            own_version: is_own.then_some(current.version),
            fired: (self.elapsed).fired(declared_timers(&target, schema), later.cleared.timers.delete),
            current,
            target,
            cleared: later.cleared,
            delete: later.delete,
            has_target: has_same_document && has_same_expiry,
            orphaned_by: self.orphaned_by,
            has_sent: was_undone || !later.sent.is_empty(),
            sent: later.sent,
            has_lost_timer: false,
            lost_pools: Vec::new(),
            unsettled: None,
        })
    }
}
