//! Named timers. The row `Queued t` lists an entity's timers, and each one that is set has a work row with its time.
use bytes::Bytes;
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::inbox::Origin;
use isx_protocol::key::{Position, RowKind};
pub use isx_protocol::reinstate::Stage;
use isx_protocol::schema::{Document, Schema};
use isx_protocol::timer::{Schedule, TIMERS_MAX, Timer};
use serde::{Deserialize, Serialize};

use super::{declared, messages, timer};
use crate::cron;
use crate::entity::document::subject::Subject;
use crate::entity::handlers as queue;
use crate::entity::handlers::arrival::{self, Arrival};
use crate::entity::messages::message::{Letter, read_row};
use crate::entity::messages::{outbox, receive};
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Draft, Stop, refuse};
use crate::entity::write::effects::Rules;
use crate::history::recorder;
use crate::released;
use crate::rows::{State, StateError};
use isx_protocol::reinstate::SavedTimer;

pub(crate) const TIMERS: u8 = b't';
/// A timer whose entity has a full inbox or outbox is tried again after this. Unit: ms.
const RETRY_MS: u64 = 5_000;
/// The same for a schedule that the leader cannot compute, for example in a zone that only newer nodes have.
const RESCHEDULE_MS: u64 = 600_000;

/// One of an entity's timers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedTimer {
    pub timer: Timer,
    pub stage: Stage,
    pub is_declared: bool,
}

/// A timer of the wall clock that is due, with what its leader has computed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tick {
    pub due: timer::Timer,
    /// Of the timer as the leader read it, because it may be replaced before the entry is applied.
    checksum: u32,
    fires: bool,
    /// The next tick of a schedule.
    next_ms: Option<u64>,
}

pub(crate) fn list_row(entity: &Position) -> Bytes {
    queue::row(entity, TIMERS, b"")
}

pub fn list(entity: &Position, state: &dyn State) -> Result<Vec<NamedTimer>, StateError> {
    Ok(read_row(&list_row(entity), state)?.unwrap_or_default())
}

impl From<SavedTimer> for NamedTimer {
    fn from(
        SavedTimer {
            timer,
            stage,
            is_declared,
        }: SavedTimer,
    ) -> Self {
        Self {
            timer,
            stage,
            is_declared,
        }
    }
}

impl From<NamedTimer> for SavedTimer {
    fn from(
        NamedTimer {
            timer,
            stage,
            is_declared,
        }: NamedTimer,
    ) -> Self {
        Self {
            timer,
            stage,
            is_declared,
        }
    }
}

impl NamedTimer {
    /// The rest of its work row.
    pub fn purpose(&self) -> Bytes {
        timer::of_name(&self.timer.name, !matches!(self.timer.schedule, Schedule::After(_)))
    }

    fn checksum(&self) -> u32 {
        crc32c::crc32c(&codec::encode(self))
    }
}

pub(crate) fn drafted(draft: &Draft<'_>) -> Result<Vec<NamedTimer>, StateError> {
    let Some(value) = draft.row(RowKind::Queued, &[TIMERS])? else {
        return Ok(Vec::new());
    };
    codec::decode(&value).map_err(|error| StateError::Malformed(format!("the timers of {}: {error}", draft.position)))
}

/// Drafts the removal of the timer `name`, and then `new` in its place.
pub(crate) fn replace(name: &str, new: Option<Timer>, is_declared: bool, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let (mut all, context) = (drafted(draft)?, draft.context);
    for old in all.extract_if(.., |old| old.timer.name == name) {
        draft.set_timer(old.purpose(), None);
    }
    if let Some(timer) = new {
        let pending = || all.iter().filter(|named| named.stage != Stage::Fired).count();
        if all.len() >= TIMERS_MAX && (!draft.level.has_lasting_timers() || pending() >= TIMERS_MAX) && !draft.is_run {
            return refuse(
                Code::TooLarge,
                format!("{} already has {TIMERS_MAX} timers", draft.position),
            );
        }
        let (stage, due_ms) = match timer.schedule {
            Schedule::After(delay_ms) => (
                Stage::Due(context.wall_ms.saturating_add(delay_ms)),
                context.shard_time_ms.saturating_add(delay_ms),
            ),
            Schedule::At(at_ms) => (Stage::Due(at_ms), at_ms),
            _ => (Stage::Unscheduled(context.wall_ms), 0),
        };
        let named = NamedTimer {
            timer,
            stage,
            is_declared,
        };
        draft.set_timer(named.purpose(), Some(due_ms));
        all.push(named);
    }
    store(&all, draft);
    Ok(())
}

pub(super) fn store(all: &[NamedTimer], draft: &mut Draft<'_>) {
    let value = (!all.is_empty()).then(|| codec::encode(&all));
    draft.rows.insert(list_row(draft.position), value);
}

/// Drafts a commit's part that sets or cancels a timer.
pub(crate) fn set(name: &str, new: Option<&Timer>, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    if let Some(schema) = rules.schema() {
        if schema.timers().any(|rule| rule.timer.name == name) {
            return refuse(Code::BadOperation, format!("the schema sets the timer `{name}`"));
        }
        new.map_or(Ok(()), |timer| schema.check_timer(timer))
            .or_else(|why| refuse(Code::NotAccepted, why))?;
    } else if let Some(timer) = new.filter(|timer| !["put", "merge", "delete"].contains(&timer.action.as_str())) {
        return refuse(
            Code::NotAccepted,
            format!(
                "{} has no schema, so it has no handler `{}`",
                draft.position.parts().0,
                timer.action
            ),
        );
    }
    replace(name, new.cloned(), false, draft)
}

/// Drafts a commit's part that gives a declared timer its stage from a backup.
pub(crate) fn restore(timer: &Timer, has_fired: bool, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    if matches!(timer.schedule, Schedule::Cron { .. }) {
        return set(&timer.name, Some(timer), rules, draft);
    }
    let is_declared = |schema: &Schema| schema.timers().any(|rule| rule.timer.name == timer.name);
    let known = drafted(draft)?;
    // A timer that the schema no longer has matters only if it has fired: it may have been renamed, or come back.
    let is_name_free = known.iter().all(|old| old.is_declared || old.timer.name != timer.name);
    let is_remembered = has_fired && is_name_free && known.len() < 3 * TIMERS_MAX;
    let is_wanted = rules
        .schema()
        .is_some_and(|schema| is_declared(schema) || is_remembered);
    let (Schedule::At(at_ms), true) = (&timer.schedule, is_wanted) else {
        return Ok(());
    };
    let mut all = Vec::from_iter(known.iter().filter(|old| old.timer.name != timer.name).cloned());
    all.push(NamedTimer {
        timer: timer.clone(),
        stage: if has_fired { Stage::Fired } else { Stage::Due(*at_ms) },
        is_declared: true,
    });
    declared::rewrite(&known, &all, draft);
    Ok(())
}

/// Drafts the timers that the current schema gives to an entity that is not being changed.
pub(crate) fn renew(rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    match (rules.schema(), draft.before.map(|json| Document::parse(json))) {
        (Some(schema), Some(Ok(document))) => follow(schema, &document, draft),
        _ => Ok(()),
    }
}

/// Makes the entity's declared timers those that the schema gives to this document.
pub(crate) fn follow(schema: &Schema, document: &Document<'_>, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let known = drafted(draft)?;
    if !draft.level.has_lasting_timers() {
        return released::entity::follow_timers(&known, schema, document, draft);
    }
    let wanted = declared::wanted(&known, schema, document, draft.context.wall_ms);
    declared::rewrite(&known, &wanted, draft);
    Ok(())
}

/// The timers that an undo of the next change gives back. A timer whose message a delete removes counts as pending.
pub(crate) fn before_change(
    entity: &Position,
    is_delete: bool,
    state: &dyn State,
) -> Result<Vec<NamedTimer>, StateError> {
    let mut all = list(entity, state)?;
    for message in if is_delete {
        queue::cancel::timer_messages(entity, state)?
    } else {
        Vec::new()
    } {
        if let Origin::Timer { name, due_ms } = message.origin
            && all.len() < 2 * TIMERS_MAX
            && all.iter().all(|known| known.timer.name != name)
        {
            let timer = Timer::new(&name, Schedule::At(due_ms)).sending(&message.handler, message.data);
            all.push(NamedTimer {
                timer,
                stage: Stage::Due(due_ms),
                is_declared: false,
            });
        }
    }
    Ok(all)
}

/// Cancels all timers of an entity that was deleted.
pub(crate) fn clear(entity: &Position, state: &mut dyn State, delta: &mut Delta) -> Result<(), StateError> {
    let all = list(entity, state)?;
    for named in &all {
        timer::set(entity, named.purpose(), None, state, delta);
    }
    if !all.is_empty() {
        state.put(list_row(entity), None);
    }
    Ok(())
}

/// Computes a tick at the leader. Entities often share a schedule, so `last` keeps the latest result.
pub fn plan(
    due: timer::Timer,
    now_ms: u64,
    last: &mut Option<(Schedule, u64, Option<u64>)>,
    state: &dyn State,
) -> Result<Tick, StateError> {
    let named = list(&due.entity, state)?
        .into_iter()
        .find(|named| named.purpose() == due.what);
    let mut tick = Tick {
        due,
        checksum: named.as_ref().map_or(0, NamedTimer::checksum),
        fires: true,
        next_ms: None,
    };
    if let Some(NamedTimer { timer, stage, .. }) = named
        && let Schedule::Cron {
            expression,
            zone,
            missed,
        } = &timer.schedule
    {
        let after_ms;
        (tick.fires, after_ms) = match stage {
            Stage::Due(due_ms) => cron::catch_up(*missed, due_ms, now_ms),
            Stage::Unscheduled(set_ms) => (false, set_ms),
            Stage::Fired => (false, now_ms),
        };
        tick.next_ms = match last {
            Some((schedule, second, next_ms)) if *schedule == timer.schedule && *second == after_ms / 1_000 => *next_ms,
            _ => cron::next_tick(expression, zone, after_ms).ok(),
        };
        *last = Some((timer.schedule, after_ms / 1_000, tick.next_ms));
    }
    Ok(tick)
}

/// Fires a named timer, if it is still set for that time. One of the shard's clock has no `tick`.
pub fn fire(
    (due, tick): (&timer::Timer, Option<&Tick>),
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<(), StateError> {
    let (entity, now_ms) = (
        &due.entity,
        if tick.is_some() {
            context.wall_ms
        } else {
            context.shard_time_ms
        },
    );
    if read_row(&timer::timer_row(entity, &due.what), state)? != Some(due.due_ms) || due.due_ms > now_ms {
        return Ok(());
    }
    let Some(named) = list(entity, state)?
        .into_iter()
        .find(|named| named.purpose() == due.what)
    else {
        timer::set(entity, due.what.clone(), None, state, delta);
        return Ok(());
    };
    if tick.is_some_and(|tick| tick.checksum != named.checksum()) {
        return Ok(());
    }
    let mut subject = Subject::load(entity.clone(), rules, state)?;
    if named.is_declared && !adopt_schema(&mut subject, &named, context, rules, state, delta)? {
        return Ok(());
    }
    let (fires, next_ms) = tick.map_or((true, None), |tick| (tick.fires, tick.next_ms));
    let is_cron = matches!(named.timer.schedule, Schedule::Cron { .. });
    if is_cron && next_ms.is_none() {
        timer::set(entity, due.what.clone(), Some(now_ms + RESCHEDULE_MS), state, delta);
        return Ok(());
    }
    let mut to_apply = None;
    if let (true, Stage::Due(due_ms)) = (fires, named.stage) {
        let origin = Origin::Timer {
            name: named.timer.name.clone(),
            due_ms,
        };
        let letter = Letter {
            depth: 1,
            wall_ms: context.wall_ms,
            returns: false,
            body: named.timer.body(),
        };
        let arrival = match outbox::is_choked(entity, rules.level(), state)? {
            true => Arrival::Later,
            false => arrival::arrive(&subject, (origin.clone(), &letter), context, rules, state, delta)?,
        };
        match arrival {
            Arrival::Later => {
                timer::set(entity, due.what.clone(), Some(now_ms + RETRY_MS), state, delta);
                return Ok(());
            }
            Arrival::Queued => {}
            Arrival::Apply | Arrival::Refused(_) => to_apply = Some((origin, letter, arrival)),
        }
        if subject.level.keeps_lineage() && !queue::workflow::is_workflow(rules) {
            subject.head_mut().lineage.note_tick(&named.timer.name, due_ms, false);
        }
    }
    let mut all = list(entity, state)?;
    all.retain_mut(|known| {
        if known.timer.name != named.timer.name {
            return true;
        }
        known.stage = next_ms.map_or(Stage::Fired, Stage::Due);
        known.is_declared || is_cron
    });
    state.put(list_row(entity), (!all.is_empty()).then(|| codec::encode(&all)));
    timer::set(entity, due.what.clone(), next_ms, state, delta);
    // Last, because the message may delete the entity or move this timer.
    if let Some((origin, letter, arrival)) = to_apply {
        let is_parked = match &arrival {
            Arrival::Refused(error) => messages::park(
                &mut subject,
                (&origin, &letter.body),
                (error.code, &error.text),
                context,
                rules,
                state,
                delta,
            )?,
            _ => false,
        };
        if !is_parked {
            receive::take_from(&mut subject, (origin, letter, arrival), context, rules, state, delta)?;
        } else if let Arrival::Refused(error) = &arrival {
            recorder::record_refusal(&subject, (&origin, &letter), &error.text, context, state, delta);
        }
    }
    subject.store(state, delta);
    Ok(())
}

/// Returns whether the schema still declares this timer. If not, the entity gets the schema's current ones.
fn adopt_schema(
    subject: &mut Subject,
    named: &NamedTimer,
    context: Context,
    rules: &dyn Rules,
    state: &mut dyn State,
    delta: &mut Delta,
) -> Result<bool, StateError> {
    let bytes = subject.head.document.clone();
    let (Some(schema), Ok(document)) = (rules.schema(), Document::parse(&bytes)) else {
        return Ok(true);
    };
    let mut same_name = schema.timers().filter(|rule| rule.timer.name == named.timer.name);
    if same_name.any(|rule| rule.timer_for(&document).as_ref() == Some(&named.timer)) {
        return Ok(true);
    }
    let mut draft = subject.draft(context, 0, state);
    // Below level 3, a new timer that does not fit is left out, and the outdated one goes in any case.
    let _ = crate::entity::write::draft::outcome(match rules.level().has_lasting_timers() {
        true => renew(rules, &mut draft),
        false => {
            replace(&named.timer.name, None, true, &mut draft).and_then(|()| follow(schema, &document, &mut draft))
        }
    })?;
    let decided = draft.decided();
    subject.commit(decided, Default::default(), None, context, state, delta)?;
    Ok(false)
}
