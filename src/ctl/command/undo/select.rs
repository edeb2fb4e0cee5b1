//! Reads one entity's timeline, newest first, and decides what undoing the selected changes means for it.
use std::collections::BTreeMap;

use isx_protocol::history::{EventOutcome, EventSource, Revision, SentMessage, TimelineEntry};
use isx_protocol::key::Position;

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

/// The entities whose changes are being undone.
pub(super) type Parents = BTreeMap<Position, Window>;

/// When a parent has sent the messages whose effects are undone with it. Unit: ms since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Window {
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    /// The same for the schema's actions, which the write of an earlier undo has triggered too.
    pub(super) last_action_ms: u64,
}

impl Window {
    fn covers(self, action: &str, sent_ms: u64) -> bool {
        let is_action = !["put", "delete", "detach"].contains(&action);
        (self.first_ms..=if is_action { self.last_action_ms } else { self.last_ms }).contains(&sent_ms)
    }
}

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
}

impl Verdict {
    pub(super) fn is_skip(self) -> bool {
        self > Self::Same
    }
}

/// What has happened to the entity from some entry up to now.
#[derive(Debug, Clone, Default)]
struct Later {
    /// The oldest version that is not selected, and the number of such versions.
    foreign: Option<String>,
    foreign_count: usize,
    /// A handler or a reservation has relied on the entity without changing it.
    used: Option<String>,
    /// Why a selected change cannot be undone.
    irreversible: Option<String>,
    /// The same, unless the entity is deleted.
    local: Option<String>,
    /// The version of the oldest selected delete.
    delete: Option<u64>,
    /// Until when messages belong to the selected changes, if another change has followed them.
    last_ms: Option<u64>,
    /// One message of the selected changes for each action and receiving service, as far as the timeline lists them.
    sent: Vec<SentMessage>,
}

impl Later {
    fn add_effects(&mut self, entry: &TimelineEntry) {
        if entry.after.as_ref().is_some_and(|after| !after.exists) {
            self.delete = Some(entry.id.version);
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
    /// A selected delete, which has removed pool sums and timers.
    pub(super) delete: Option<u64>,
    pub(super) window: Window,
    /// See [`Later::sent`].
    pub(super) sent: Vec<SentMessage>,
    /// Whether those changes, or the write that undoes them, may have messages under way.
    pub(super) has_sent: bool,
}

pub(super) struct Examination<'a> {
    selection: &'a Selection,
    /// Lets a revert pass over side effects.
    is_forced: bool,
    current: Option<Revision>,
    /// The version that the next entry should have made.
    expected: u64,
    later: Later,
    /// The oldest selected change so far: its time, its predecessor, and what has happened from it on.
    first: Option<(u64, Revision, Later)>,
    has_selected: bool,
}

impl<'a> Examination<'a> {
    /// `version` is the entity's current one.
    pub(super) fn new(selection: &'a Selection, version: u64, is_forced: bool) -> Self {
        Self {
            selection,
            is_forced,
            current: None,
            expected: version,
            later: Later::default(),
            first: None,
            has_selected: false,
        }
    }

    /// Takes the next older entry. Returns whether still older ones matter.
    pub(super) fn add(&mut self, entry: TimelineEntry, parents: &Parents) -> bool {
        let event = &entry.event;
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
        let is_selected = (window.zip(sent_ms)).is_some_and(|(window, sent_ms)| window.covers(&event.action, sent_ms))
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
            self.later.foreign = Some(format!("version {}: {}", entry.id.version, cause(event)));
            self.later.foreign_count += 1;
            if !self.has_selected {
                self.later.last_ms = Some(entry.time_ms.saturating_sub(1));
            }
        }
        has_older
    }

    fn select(&mut self, entry: &TimelineEntry, before: Revision) {
        let (event, later, version) = (&entry.event, &mut self.later, entry.id.version);
        let (effects, is_revert) = (event.side_effects, matches!(self.selection, Selection::Versions(..)));
        let irreversible = [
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
        self.has_selected = true;
        self.first = Some((entry.time_ms, before, later.clone()));
    }

    /// Whether some entry has made a version in the selected time or later.
    pub(super) fn has_versions(&self) -> bool {
        self.current.is_some()
    }

    /// `is_complete` is false if the timeline has ended while older entries still mattered. `None` if nothing was selected.
    pub(super) fn finish(self, is_complete: bool, now_ms: u64) -> Option<Finding> {
        let ((first_ms, target, later), current) = (self.first?, self.current?);
        let is_same =
            (&current.document, current.expires_ms.is_some()) == (&target.document, target.expires_ms.is_some());
        // A delete clears pools and timers, so others must not have relied on them since.
        let is_cleared = !target.exists || later.delete.is_some();
        let obstacles = [
            (Verdict::Incomplete, (!is_complete).then(|| ERASED.to_owned())),
            (Verdict::SideEffects, later.irreversible),
            (Verdict::SideEffects, later.local.filter(|_| target.exists && !is_same)),
            (Verdict::Same, is_same.then(String::new)),
            (Verdict::ChangedSince, later.foreign),
            (
                Verdict::ChangedSince,
                later.used.filter(|_| is_cleared && current.exists && !self.is_forced),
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
        let last_ms = later.last_ms.unwrap_or(u64::MAX);
        let was_undone = verdict == Verdict::Same && later.foreign_count == 1;
        let window = Window {
            first_ms,
            last_ms,
            last_action_ms: if was_undone {
                last_ms.max(current.updated_ms)
            } else {
                last_ms
            },
        };
        Some(Finding {
            verdict,
            detail,
            current,
            target,
            delete: later.delete,
            has_sent: was_undone || !later.sent.is_empty(),
            sent: later.sent,
            window,
        })
    }
}
