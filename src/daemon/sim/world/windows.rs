//! What ends a process in its window.
use super::{Event, World};
use crate::window::{Phase, Step, counts};
use isx_core::effect::{Effect, Effects};
use isx_state::time::Span;

impl World {
    /// A round has these effects. Whether the process dies before any of them is seen; where it dies among them, the rest is taken away.
    /// About every other node dies in a window, so that now and then two do, and one goes on.
    pub(super) fn dies_unseen(&mut self, machine: usize, effects: &mut Effects) -> bool {
        if self.plan.windows.is_empty() || self.is_healed {
            return false;
        }
        let dies = &mut self.machines[machine].dies;
        if dies.is_none() {
            let steps = self.plan.windows.chunk_by(|a, b| a.step == b.step);
            let met = steps.filter(|windows| windows[0].step.is_in(effects)).flatten();
            let window = met.min_by_key(|window| self.counts.windows.get(window));
            *dies = window
                .filter(|_| self.fault_rng.bool())
                .map(|window| (*window, window.phase));
        }
        if let Some((_, phase)) = dies
            && let Phase::Effect(left) = phase
        {
            effects.retain(|effect| {
                // Events leave no process; the checkers need them.
                let stays = *left > 0 || matches!(effect, Effect::Event(_));
                *left = left.saturating_sub(counts(effect).into());
                stays
            });
            if *left == 0 {
                *phase = Phase::Sent;
            }
        }
        self.dies_now(machine, Phase::Unseen)
    }

    /// A write to the log or the state file is done. Whether the process dies before it hears of it.
    pub(super) fn dies_with_write(&mut self, machine: usize, is_state: bool) -> bool {
        let Some((window, phase)) = &mut self.machines[machine].dies else {
            return false;
        };
        let is_its_file = is_state
            == matches!(
                window.step,
                Step::Install | Step::Checkpoint | Step::Born | Step::Dropped
            );
        match phase {
            Phase::Told if is_its_file => {
                // At the end of the round in which it hears of it.
                *phase = Phase::Sent;
                false
            }
            Phase::Synced if is_its_file => self.dies_now(machine, Phase::Synced),
            _ => self.dies_with_operation(machine),
        }
    }

    /// Any disk operation is done. Whether the process dies behind it.
    pub(super) fn dies_with_operation(&mut self, machine: usize) -> bool {
        if let Some((_, Phase::Write(left))) = &mut self.machines[machine].dies {
            *left = left.saturating_sub(1);
        }
        self.dies_now(machine, Phase::Write(0))
    }

    /// Ends the process if this is when it is to die.
    pub(super) fn dies_now(&mut self, machine: usize, phase: Phase) -> bool {
        let owner = &self.machines[machine];
        let Some((window, _)) = owner
            .dies
            .filter(|&(_, due)| due == phase && owner.process.is_some() && !self.is_healed)
        else {
            return false;
        };
        *self.counts.windows.entry(window).or_default() += 1;
        self.counts.faults += 1;
        for (other, _) in self
            .machines
            .iter()
            .filter(|other| other.process.is_none())
            .filter_map(|other| other.dies)
        {
            self.counts
                .pairs
                .insert((other.step.min(window.step), other.step.max(window.step)));
        }
        let (now, id) = (self.schedule.now(), owner.id);
        self.trace.line(now, || format!("--- {id} dies in {window}"));
        let power = self.fault_rng.bool();
        self.crash(machine, power);
        let down = Span::millis(self.fault_rng.u64(10..600));
        self.schedule.after(down, Event::Start { machine });
        true
    }
}
