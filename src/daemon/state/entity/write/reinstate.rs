//! Drafts the one change that puts an entity back. Undo, revert, restore and the import of an export all make it.
//!
//! The schema checks the document, and indexes, links and sums follow. No action runs.
use std::collections::BTreeMap;

use bytes::Bytes;

use super::draft::{Draft, Lasts, Stop, refuse};
use super::effects::Rules;
use crate::entity::document::head::Head;
use crate::entity::document::lineage::Lineage;
use crate::entity::handlers::workflow;
use crate::entity::messages::outbox;
use crate::entity::pools::{settlement, tentative};
use crate::entity::schemas::schema;
use crate::entity::timers::declared;
use crate::entity::timers::schedule::{self, NamedTimer, Stage};
use crate::rows::{State, StateError};
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::reinstate::{Extras, Saved};
use isx_protocol::schema::ChangeKind;
use isx_protocol::timer::Schedule;
use isx_protocol::units::instant_text;

/// The state to go back to.
pub(crate) struct Target {
    pub version: u64,
    pub document: Option<Bytes>,
    pub lasts: Lasts,
    /// `None` keeps the timers that commits have set.
    pub timers: Option<Vec<NamedTimer>>,
    /// A timer of the schema whose stage nothing records has fired if it was due before this. Unit: ms since 1970.
    pub fired_before_ms: u64,
    pub confirmed: Vec<(String, i64)>,
    pub is_forced: bool,
}

/// `None` if the time has passed.
pub(crate) fn lasts_until(expires_ms: Option<u64>, now_ms: u64) -> Option<Lasts> {
    expires_ms.map_or(Some(Lasts::ForEver), |ms| {
        (ms > now_ms).then(|| Lasts::For(ms - now_ms))
    })
}

pub(crate) fn draft_saved(
    saved: &Saved,
    lineage: &Lineage,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
) -> Result<(), Stop> {
    if !draft.level.runs_jobs() {
        return Err(isx_protocol::level::not_finalized("putting an entity back").into());
    }
    if let Some((version, _)) = lineage
        .effect
        .filter(|_| !saved.is_forced && lineage.has_effect_after(saved.version, saved.updated_ms))
    {
        return refuse(
            Code::ConditionFailed,
            format!("{} {}", draft.position, had_effect(version)),
        );
    }
    let Some(lasts) = lasts_until(saved.expires_ms, draft.context.wall_ms) else {
        return refuse(
            Code::BadRequest,
            format!(
                "{} expired at {}",
                draft.position,
                instant_text(saved.expires_ms.unwrap_or_default())
            ),
        );
    };
    let target = Target {
        version: saved.version,
        document: Some(saved.document.clone()),
        lasts,
        timers: Some(Vec::from_iter(
            saved.extras.timers.iter().cloned().map(NamedTimer::from),
        )),
        fired_before_ms: 0,
        confirmed: saved.extras.confirmed.clone(),
        is_forced: saved.is_forced,
    };
    self::draft(target, lineage, rules, draft)
}

pub(crate) fn had_effect(version: u64) -> String {
    format!(
        "has had an outside effect: version {version} exchanged a message, reserved, reset a pool, or came from a handler or a timer"
    )
}

pub(crate) fn draft(target: Target, lineage: &Lineage, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let (entity, state) = (draft.position, draft.state);
    if workflow::is_workflow(rules) || rules.schema().is_some() && state.get(&workflow::record_row(entity))?.is_some() {
        return refuse(
            Code::NotAccepted,
            format!("{entity} is a run of a workflow, which is never rewound"),
        );
    }
    let live = schedule::drafted(draft)?;
    draft.kind = Some(if target.document.is_some() {
        ChangeKind::Put
    } else {
        ChangeKind::Delete
    });
    (draft.reinstates, draft.lasts, draft.document) =
        (Some(target.version), target.lasts, Some(target.document.clone()));
    rules.follow(draft)?;
    tentative::follow(rules, draft)?;
    match draft.after().cloned() {
        Some(document) => {
            draft_timers(&target, &document, &live, lineage, rules, draft)?;
            draft_pools(&target, lineage, rules, draft)?;
        }
        None if !target.is_forced && !draft.spent.is_empty() => {
            return refuse(
                Code::ConditionFailed,
                format!("others have confirmed amounts of the pools of {entity}"),
            );
        }
        None => {}
    }
    outbox::check(rules, draft, state)
}

/// A confirmed amount never falls. What a delete has removed is added to what the next entity of the key has confirmed.
fn draft_pools(target: &Target, lineage: &Lineage, rules: &dyn Rules, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let mut pools = BTreeMap::<&str, (i64, i64)>::new();
    for (_, pool, amount) in lineage.spent.iter().filter(|(delete, ..)| *delete > target.version) {
        let (removed, _) = pools.entry(pool).or_default();
        *removed = removed.saturating_add(*amount);
    }
    for (pool, amount) in &target.confirmed {
        pools.entry(pool).or_default().1 = *amount;
    }
    if pools.is_empty() {
        return Ok(());
    }
    for (pool, (removed, saved)) in pools {
        let mut sums = settlement::sums(pool, draft)?;
        sums.confirmed = sums.confirmed.saturating_add(removed).max(saved);
        settlement::store_sums(pool, sums, draft);
    }
    tentative::check_pools(rules, draft)
}

/// A timer that has fired in either state stays fired, and any other fires once.
fn draft_timers(
    target: &Target,
    document: &Bytes,
    live: &[NamedTimer],
    lineage: &Lineage,
    rules: &dyn Rules,
    draft: &mut Draft<'_>,
) -> Result<(), Stop> {
    let saved = target.timers.as_deref().unwrap_or(live);
    let mut all = match rules.schema() {
        Some(schema) => declared::wanted(
            saved,
            schema,
            &schema::parse(draft.position, document)?,
            draft.context.wall_ms,
        ),
        None => Vec::from_iter(saved.iter().filter(|named| !named.is_declared).cloned()),
    };
    for named in &mut all {
        let is_it = |other: &&NamedTimer| {
            other.timer.name == named.timer.name && declared::has_same_time(&other.timer, &named.timer)
        };
        let is_cron = matches!(named.timer.schedule, Schedule::Cron { .. });
        let is_delay = matches!(named.timer.schedule, Schedule::After(_));
        let due_ms = match (named.stage, &named.timer.schedule) {
            (Stage::Due(due_ms) | Stage::Unscheduled(due_ms), _) | (Stage::Fired, &Schedule::At(due_ms)) => due_ms,
            (Stage::Fired, _) => continue,
        };
        let is_recorded = saved.iter().any(|other| is_it(&other));
        named.stage = match (
            live.iter().find(is_it).filter(|_| !is_delay),
            lineage.last_tick(&named.timer.name),
        ) {
            (Some(live), _) if is_cron || live.stage == Stage::Fired => live.stage,
            (None, Some(tick)) if tick.is_dropped && (tick.due_ms == due_ms || is_cron) => Stage::Due(tick.due_ms),
            (None, Some(tick)) if tick.due_ms >= due_ms && is_cron => Stage::Unscheduled(tick.due_ms),
            (None, Some(tick)) if tick.due_ms >= due_ms && !tick.is_dropped => Stage::Fired,
            (None, _) if !is_recorded && !is_cron && due_ms < target.fired_before_ms => Stage::Fired,
            _ => named.stage,
        };
    }
    all.retain(|named| named.is_declared || named.stage != Stage::Fired);
    let refusal = |named: &NamedTimer| {
        let schema = rules.schema().filter(|_| !named.is_declared && !live.contains(named))?;
        Some(format!(
            "the timer `{}` of {}: {}",
            named.timer.name,
            draft.position,
            schema.check_timer(&named.timer).err()?
        ))
    };
    if let Some(why) = all.iter().find_map(refusal).filter(|_| !target.is_forced) {
        return refuse(Code::NotAccepted, why);
    }
    all.retain(|named| refusal(named).is_none());
    declared::rewrite(&schedule::drafted(draft)?, &all, draft);
    Ok(())
}

/// `None` if a put of its document is enough to restore the entity.
pub fn extras(
    entity: &Position,
    head: &Head,
    rules: &dyn Rules,
    state: &dyn State,
) -> Result<Option<Extras>, StateError> {
    let timers = Vec::from_iter(schedule::list(entity, state)?.into_iter().map(Into::into));
    let sums = if rules.pools().is_empty() {
        Vec::new()
    } else {
        tentative::all_sums(&Draft::to_read(entity, state))?
    };
    let confirmed = Vec::from_iter(
        sums.into_iter()
            .map(|(pool, sums)| (pool, sums.confirmed))
            .filter(|(_, amount)| *amount > 0),
    );
    let acts = rules.schema().is_some_and(|schema| {
        schema.has_actions_or_timers()
            || !schema.accepts.is_empty()
            || !schema.pools.is_empty()
            || schema.handlers().next().is_some()
    });
    let extras = Extras { timers, confirmed };
    Ok((acts || head.lineage.effect.is_some() || extras != Extras::default()).then_some(extras))
}
