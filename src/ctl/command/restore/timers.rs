//! Gives an entity the timers that it had in a backup.
use isx_protocol::commit::Commit;
use isx_protocol::inbox::TimerView;
use isx_protocol::schema::Schema;
use isx_protocol::timer::{Schedule, Timer};
use isx_state::entity::timers::schedule::{NamedTimer, Stage};

use crate::render::text::now_ms;

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TimerCounts {
    /// Timers that had not fired in the backup.
    pub(super) restored: u64,
    /// Those of them whose time has passed since.
    pub(crate) overdue: u64,
    /// Timers that were set after the backup.
    pub(super) cancelled: u64,
    /// Timers of the schema that had fired, and may fire again under a new name and message.
    pub(super) repeated: u64,
    /// Timers that a commit had set under a name that the schema has taken since.
    pub(super) displaced: u64,
}

/// The parts of a commit that turn the `live` timers into the `saved` ones.
pub(crate) fn restore(saved: &[NamedTimer], live: &[TimerView], schema: Option<&Schema>) -> (Commit, TimerCounts) {
    let (mut commit, mut counts, now_ms) = (Commit::new(), TimerCounts::default(), now_ms());
    let has_rule = |name: &str| schema.is_some_and(|schema| schema.timers().any(|rule| rule.timer.name == name));
    for name in live
        .iter()
        .filter(|view| !view.is_declared)
        .map(|view| &view.timer.name)
    {
        if !has_rule(name) && saved.iter().all(|named| named.is_declared || named.timer.name != *name) {
            commit = commit.cancel_timer(name);
            counts.cancelled += 1;
        }
    }
    let rules = || schema.into_iter().flat_map(Schema::timers).map(|rule| &rule.timer);
    let has_new_rule = rules().any(|rule| saved.iter().all(|named| named.timer.name != rule.name));
    // The record of a fired timer outlasts its rule.
    let is_wanted =
        |named: &&NamedTimer| named.is_declared == has_rule(&named.timer.name) || named.stage == Stage::Fired;
    let is_displaced = |named: &&NamedTimer| !named.is_declared && has_rule(&named.timer.name);
    counts.displaced = saved.iter().filter(is_displaced).count() as u64;
    for named in saved.iter().filter(is_wanted) {
        let (mut timer, has_fired) = (named.timer.clone(), named.stage == Stage::Fired);
        let is_cron = matches!(timer.schedule, Schedule::Cron { .. });
        counts.restored += u64::from(!has_fired);
        counts.overdue += u64::from(!is_cron && matches!(named.stage, Stage::Due(due_ms) if due_ms <= now_ms));
        if let (Schedule::After(delay_ms), Stage::Due(due_ms)) = (&mut timer.schedule, named.stage) {
            *delay_ms = due_ms.saturating_sub(now_ms).min(*delay_ms);
        }
        // The write itself sets the schema's timers, as if none had fired.
        match named.is_declared {
            // A node would respell or refuse a schedule that an earlier release took, if it were set as a new one.
            false if is_cron => commit = commit.restore_timer(timer, false),
            false => commit = commit.set_timer(timer),
            true if is_cron => {}
            true => {
                let is_same = |rule: &Timer| {
                    rule.name == timer.name || (&rule.action, &rule.data) == (&timer.action, &timer.data)
                };
                counts.repeated += u64::from(has_new_rule && !rules().any(is_same));
                commit = commit.restore_timer(timer, has_fired);
            }
        }
    }
    (commit, counts)
}

/// The parts of a commit that keep a schema's timers from firing again in a copy of an entity.
pub(super) fn keep_fired(saved: &[NamedTimer], schema: Option<&Schema>) -> (Commit, TimerCounts) {
    let has_rules = schema.is_some_and(|schema| schema.timers().next().is_some());
    let fired = (saved.iter()).filter(|named| has_rules && named.is_declared && named.stage == Stage::Fired);
    restore(&Vec::from_iter(fired.cloned()), &[], schema)
}

impl TimerCounts {
    pub(super) fn add(&mut self, other: Self) {
        self.restored += other.restored;
        self.overdue += other.overdue;
        self.cancelled += other.cancelled;
        self.repeated += other.repeated;
        self.displaced += other.displaced;
    }

    /// The lines of a plan, or with `tense` 1 those of a run.
    pub(super) fn text(self, tense: usize) -> String {
        let lines = [
            (self.restored, ["to be restored", "restored"][tense]),
            (self.overdue, "of them overdue, which fire at once"),
            (
                self.cancelled,
                [
                    "set since the backup, to be cancelled",
                    "set since the backup, cancelled",
                ][tense],
            ),
            (
                self.repeated,
                "that had fired may fire again, because the schema has changed",
            ),
            (
                self.displaced,
                "left out, because the schema now has a timer of that name",
            ),
        ];
        let lines = lines.into_iter().filter(|&(count, _)| count > 0);
        lines
            .map(|(count, words)| format!("timers    {count} {words}\n"))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timer_whose_name_the_schema_has_taken_is_counted() {
        let text = "service = 'a'\nhandler.fee = {}\ntimer.fee.cron = '@daily'";
        let schema = Schema::parse(text).unwrap();
        let saved = NamedTimer {
            timer: schema.timers().next().unwrap().timer.clone(),
            stage: Stage::Due(1),
            is_declared: false,
        };
        let (commit, counts) = restore(&[saved], &[], Some(&schema));
        assert!(commit.parts().is_empty());
        assert!(counts.text(0).starts_with("timers    1 left out"));
    }
}
