//! Decides which of a schema's timers an entity has, from feature level 3 on. A timer keeps its stage for as long as its time stays
//! the same, whatever else the schema changes.
use isx_protocol::schema::{Document, Schema};
use isx_protocol::timer::{Schedule, TIMERS_MAX, Timer};

use super::schedule::{self, NamedTimer, Stage};
use crate::entity::write::draft::Draft;

/// The data of a fired timer that was renamed. It then matches no further new timer, and can still come back under its own name.
const RENAMED: &str = r#"{"isx.renamed":true}"#;

/// The timers that an entity with this document should have, given those that it has.
pub fn wanted(known: &[NamedTimer], schema: &Schema, document: &Document<'_>, wall_ms: u64) -> Vec<NamedTimer> {
    let has_rule = |named: &NamedTimer| schema.timers().any(|rule| rule.timer.name == named.timer.name);
    let is_retired = |named: &NamedTimer| named.is_declared && !has_rule(named);
    let (mut declared, mut renamed) = (Vec::new(), Vec::new());
    for timer in schema.timers().filter_map(|rule| rule.timer_for(document)) {
        let same_time = || {
            known
                .iter()
                .filter(|old| old.is_declared && has_same_time(&old.timer, &timer))
        };
        let is_former = |old: &&NamedTimer| {
            let has_same_message = (&old.timer.action, &old.timer.data) == (&timer.action, &timer.data);
            is_retired(old) && has_same_message && !renamed.contains(old)
        };
        let same_name = same_time().find(|old| old.timer.name == timer.name);
        let former = same_time().find(is_former).filter(|_| same_name.is_none());
        renamed.extend(former);
        declared.push(NamedTimer {
            stage: same_name
                .or(former)
                .map_or_else(|| first_stage(&timer, wall_ms), |old| old.stage),
            timer,
            is_declared: true,
        });
    }
    // A timer that has fired is remembered after its rule is removed, because a rollback of the schema may bring the rule back.
    let is_remembered = |named: &NamedTimer| is_retired(named) && named.stage == Stage::Fired;
    let mut surplus = known
        .iter()
        .filter(|old| is_remembered(old))
        .count()
        .saturating_sub(TIMERS_MAX);
    let mut all = Vec::new();
    for old in known {
        if let Some(at) = declared.iter().position(|new| new.timer.name == old.timer.name) {
            all.push(declared.remove(at));
        } else if is_remembered(old) && surplus > 0 {
            surplus -= 1;
        } else if is_remembered(old) || !old.is_declared && !has_rule(old) {
            let mut kept = old.clone();
            if renamed.contains(&old) {
                kept.timer.data = RENAMED.into();
            }
            all.push(kept);
        }
    }
    all.extend(declared);
    all
}

pub(crate) fn has_same_time(one: &Timer, other: &Timer) -> bool {
    fn ticks(schedule: &Schedule) -> Option<(&str, &str)> {
        match schedule {
            Schedule::Cron { expression, zone, .. } => Some((expression, zone)),
            _ => None,
        }
    }
    one.schedule == other.schedule || ticks(&one.schedule).is_some_and(|own| Some(own) == ticks(&other.schedule))
}

fn first_stage(timer: &Timer, wall_ms: u64) -> Stage {
    match timer.schedule {
        Schedule::At(at_ms) => Stage::Due(at_ms),
        _ => Stage::Unscheduled(wall_ms),
    }
}

/// Drafts the change of an entity's list from `known` to `all`.
pub(crate) fn rewrite(known: &[NamedTimer], all: &[NamedTimer], draft: &mut Draft<'_>) {
    if known == all {
        return;
    }
    for old in known.iter().filter(|old| !all.contains(old)) {
        draft.set_timer(old.purpose(), None);
    }
    for new in all.iter().filter(|new| !known.contains(new)) {
        match new.stage {
            Stage::Due(due_ms) if matches!(new.timer.schedule, Schedule::After(_)) => {
                let left_ms = due_ms.saturating_sub(draft.context.wall_ms);
                draft.set_timer(new.purpose(), Some(draft.context.shard_time_ms.saturating_add(left_ms)));
            }
            Stage::Due(due_ms) => draft.set_timer(new.purpose(), Some(due_ms)),
            Stage::Unscheduled(_) => draft.set_timer(new.purpose(), Some(0)),
            Stage::Fired => {}
        }
    }
    schedule::store(all, draft);
}
