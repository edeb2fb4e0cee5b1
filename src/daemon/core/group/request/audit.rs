//! The audit trail on the node that a caller asked: entries are told as events at once and reported to the directory,
//! which keeps the latest of them on every replica.
use std::collections::{BTreeMap, VecDeque};

use crate::event::Event;
use crate::input::SessionId;
use crate::turn::Turn;
use crate::waiting::Waiter;
use isx_protocol::about::about;
use isx_protocol::audit::DELETES;
use isx_protocol::audit::{AUDIT_REPORT_MAX, AuditEntry, FindingChange, Repeated, Report};
use isx_protocol::backup::DirectoryStep;
use isx_protocol::erasure::{Cursor, Step};
use isx_protocol::error::Class;
use isx_protocol::error::Code;
use isx_protocol::history::wire::HistoryResponse;
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Request, Response};
use isx_state::time::{Span, Time};

/// Requests whose outcome is waited for; beyond it an entry is told at once, as one of unknown outcome. Unit: requests.
const OPEN_MAX: usize = 4_096;
/// Entries that wait to be reported; the oldest go first, and are in the log only. Unit: entries.
const PENDING_MAX: usize = 512;
/// A refusal that comes again within this is only counted, and told with its count afterwards.
const REPEATS_FOR: Span = Span::secs(60);
/// Refusals that are told apart at a time. What more there is comes from callers in any number: it is in the log, and counted. Unit:
/// refusals.
const REPEATS_MAX: usize = 256;

/// What this node has to tell.
#[derive(Debug, Default)]
pub(crate) struct Trail {
    open: BTreeMap<(SessionId, u64), AuditEntry>,
    pending: VecDeque<Report>,
    repeats: BTreeMap<Repeated, Repeats>,
    /// Entries that were not kept for a report, and not told as such yet.
    unreported: u64,
    /// A report may be made in the next round.
    pub(crate) is_due: bool,
    /// Entries ever made by this process.
    numbered: u64,
    /// Deletes without an answer yet. The bounds on waiting requests limit them.
    deleting: BTreeMap<(SessionId, u64), AuditEntry>,
    deletes: super::deletes::Deletes,
}

/// How often a refusal came again.
#[derive(Debug)]
struct Repeats {
    until: Time,
    /// The latest of them, with their count. `None`: it came once.
    again: Option<AuditEntry>,
}

impl Trail {
    /// A caller of this node asks something that belongs in the trail: its outcome will be told.
    pub(super) fn asked(&mut self, waiter: Waiter, principal: &Principal, request: &Request, turn: &mut Turn) {
        let Waiter::Client { session, tag, .. } = waiter else {
            return;
        };
        match request {
            Request::Write {
                write, dry_run: false, ..
            } if write.change.deletes() => {
                self.deleting.insert(
                    (session, tag),
                    entry_of(turn, principal, DELETES, write.service.clone()),
                );
            }
            // A backup or a restore has thousands of these. Its steps at the directory are in the trail.
            Request::BackupShard { .. } | Request::BackupNode { .. } | Request::Salvage(_) => return,
            Request::BackupDirectory(step) if step.is_routine() => return,
            // Its caller could stop before the last step, which is the one that is recorded.
            Request::EraseHistory { resume, .. }
                if Cursor::decode(resume).is_some_and(|cursor| cursor.step == Step::Purge && cursor.row.is_empty()) =>
            {
                self.note(principal, "BeginErase", about(request), None, turn)
            }
            _ => {}
        }
        // Reads and writes of entities have their own history, and what only looks changes nothing: both take less than an admin.
        // Nor does a dry run, which comes before many a change.
        // A viewer's backups stay out as well, because they could push every other entry out of the trail.
        let is_admins_backup = principal.role == Role::Admin
            && matches!(request, Request::BackupDirectory(step) if matches!(**step, DirectoryStep::Record { .. }));
        if request.role() < Role::Admin && !is_admins_backup || request.is_dry_run() {
            return;
        }
        let mut entry = entry_of(turn, principal, request.call().name, about(request));
        let unheard = match self.open.len() < OPEN_MAX {
            // A caller that gives two requests one tag hears two answers; which is whose is not known here either.
            true => self.open.insert((session, tag), entry),
            false => Some(entry),
        };
        if let Some(unheard) = unheard {
            entry = unheard;
            entry.error = Some(Code::OutcomeUnknown);
            self.tell(entry, turn);
        }
    }

    /// A caller was refused for want of rights, or for what its certificate or token is.
    pub(super) fn refused(
        &mut self,
        waiter: Waiter,
        principal: &Principal,
        request: &Request,
        code: Code,
        turn: &mut Turn,
    ) {
        // A refusal of what a peer handed on is told by the node that the caller asked.
        if let Waiter::Client { session, tag, .. } = waiter {
            self.open.remove(&(session, tag));
            self.note(principal, request.call().name, about(request), Some(code), turn);
        }
    }

    /// Something that the shell did or refused by itself: `Input::Noted`.
    pub(crate) fn note(
        &mut self,
        principal: &Principal,
        call: &str,
        about: String,
        error: Option<Code>,
        turn: &mut Turn,
    ) {
        let mut entry = entry_of(turn, principal, call, about);
        entry.error = error;
        self.tell(entry, turn);
    }

    /// The answer to a caller leaves.
    pub(super) fn answered(&mut self, session: SessionId, tag: u64, response: &Response, turn: &mut Turn) {
        if let Some(entry) = self.deleting.remove(&(session, tag)) {
            let is_new = match response {
                Response::Written(written) => !written.repeated,
                Response::Committed(committed) => !committed.written.repeated,
                _ => false,
            };
            if is_new && let Some(surplus) = self.deletes.add(entry, turn.now()) {
                self.record(surplus, turn);
            }
        }
        let Some(mut entry) = self.open.remove(&(session, tag)) else {
            return;
        };
        match response {
            // An erasure has steps at every shard, and repeats one while it waits.
            Response::Retained(answer) if matches!(**answer, HistoryResponse::Erased { resume: Some(_), .. }) => return,
            Response::Error(error) if entry.call == "EraseHistory" && error.class() == Class::Retry => return,
            Response::Error(error) => entry.error = Some(error.code),
            _ => {}
        }
        self.tell(entry, turn);
    }

    /// What is to be reported to the directory now; what it has taken in is forgotten here.
    pub(crate) fn report(&mut self, turn: &mut Turn) -> Vec<Report> {
        if !std::mem::take(&mut self.is_due) {
            return Vec::new();
        }
        for entry in self.deletes.take_due(turn.now()) {
            self.record(entry, turn);
        }
        self.tell_repeats(turn);
        self.tell_unreported(turn);
        self.pending.iter().take(AUDIT_REPORT_MAX).cloned().collect()
    }

    /// The directory has answered a report that ended with this entry.
    pub(crate) fn reported(&mut self, number: u64, response: &Response) {
        if !matches!(response, Response::Error(_)) {
            self.pending.retain(|entry| entry.number() > number);
        }
    }

    /// Tells an entry, unless it is what was told within the last minute and costs its caller nothing.
    fn tell(&mut self, mut entry: AuditEntry, turn: &mut Turn) {
        if let Some(key) = entry.repeated() {
            if let Some(repeats) = self.repeats.get_mut(&key) {
                entry.times = repeats.again.as_ref().map_or(1, |again| again.times + 1);
                repeats.again = Some(entry);
                return;
            }
            if self.repeats.len() >= REPEATS_MAX {
                self.unreported += 1;
                turn.tell(Event::Audited(Box::new(entry)));
                return;
            }
            let until = turn.now() + REPEATS_FOR;
            self.repeats.insert(key, Repeats { until, again: None });
        }
        self.record(entry, turn);
    }

    fn record(&mut self, mut entry: AuditEntry, turn: &mut Turn) {
        entry.number = self.make_room();
        self.pending.push_back(Report::Audit(entry.clone()));
        turn.tell(Event::Audited(Box::new(entry)));
    }

    /// `Input::Finding`.
    pub(crate) fn note_finding(&mut self, code: String, what: String, turn: &Turn) {
        let change = FindingChange {
            wall_ms: turn.clock.wall_ms,
            node: turn.config.node,
            number: self.make_room(),
            code,
            what,
        };
        // Every replica must apply what it would decode.
        self.pending.push_back(AuditEntry::from(Report::Finding(change)).into());
    }

    /// Returns the number of the next report.
    fn make_room(&mut self) -> u64 {
        if self.pending.len() >= PENDING_MAX {
            self.pending.pop_front();
            self.unreported += 1;
        }
        self.numbered += 1;
        self.numbered
    }

    /// Tells how often refusals came again in the minute that is over.
    fn tell_repeats(&mut self, turn: &mut Turn) {
        let now = turn.now();
        let is_over = |repeats: &Repeats| repeats.until <= now;
        let over: Vec<AuditEntry> = self
            .repeats
            .values_mut()
            .filter(|repeats| is_over(repeats))
            .filter_map(|repeats| repeats.again.take())
            .collect();
        self.repeats.retain(|_, repeats| !is_over(repeats));
        for entry in over {
            // A caller that keeps repeating is counted for another minute.
            if let Some(key) = entry.repeated() {
                let until = now + REPEATS_FOR;
                self.repeats.insert(key, Repeats { until, again: None });
            }
            self.record(entry, turn);
        }
    }

    /// Says in the trail itself what is missing in it.
    fn tell_unreported(&mut self, turn: &mut Turn) {
        if self.unreported == 0 || self.pending.len() >= PENDING_MAX {
            return;
        }
        let count = std::mem::take(&mut self.unreported);
        let about = format!("{count} entries of this node are in its log only: there were too many for a report");
        let entry = AuditEntry {
            times: count,
            ..entry_of(turn, &Principal::isx(), "NoteAudit", about)
        };
        self.record(entry, turn);
    }
}

fn entry_of(turn: &Turn, principal: &Principal, call: &str, about: String) -> AuditEntry {
    AuditEntry {
        wall_ms: turn.clock.wall_ms,
        node: turn.config.node,
        number: 0,
        who: principal.name.clone(),
        role: principal.role,
        from: principal.from,
        call: call.to_owned(),
        about,
        error: None,
        times: 1,
    }
    .bounded()
}
