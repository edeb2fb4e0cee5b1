//! The threads that write to disk, and disks that fail. S13 STOP is checked here: a node stops when its disk fails, and only then. It breaks
//! if a node continues after a failed write, or halts without one.
use std::fmt;

use super::{Event, World};
use crate::check::{Property, Violation};
use crate::fault::Fault;
use crate::machine::StateJob;
use isx_core::input::Input;
use isx_state::time::{Span, Time};
use isx_store::Merged;

impl World {
    /// The log thread takes all that waits into one write.
    pub(super) fn write_log(&mut self, machine: usize) {
        let owner = &mut self.machines[machine];
        let boot = owner.boot;
        let Some(process) = &mut owner.process else { return };
        if !process.log_writing.is_empty() || process.log_queue.is_empty() || owner.disk.held {
            return;
        }
        process.log_writing = std::mem::take(&mut process.log_queue);
        let at = self.disk_time(machine);
        self.schedule.at(at, Event::LogDone { machine, boot });
    }

    /// Decides what a crash or damage leaves on a disk. It is fixed in scenarios, whose output must not depend on earlier draws.
    pub(super) fn disk_chance(&mut self) -> u64 {
        if self.is_manual {
            u64::MAX
        } else {
            self.fault_rng.u64(..)
        }
    }

    pub(super) fn disk_time(&mut self, machine: usize) -> Time {
        let disk = self.machines[machine].disk;
        let span = if self.is_manual {
            Span(0)
        } else {
            Span(self.machine_rng.u64(disk.sync_min.0..=disk.sync_max.0))
        };
        (self.schedule.now() + span).max(disk.stalled_until)
    }

    pub(super) fn log_done(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.schedule.now();
        let owner = &mut self.machines[machine];
        if owner.disk.stalled_until > now {
            let boot = owner.boot;
            self.schedule
                .at(owner.disk.stalled_until, Event::LogDone { machine, boot });
            return Ok(());
        }
        let Some(process) = &mut owner.process else {
            return Ok(());
        };
        let writing = std::mem::take(&mut process.log_writing);
        if std::mem::take(&mut owner.disk.fails) {
            self.counts.took_effect(Fault::FailedSync);
            owner.media.fail_log(self.fault_rng.bool());
            assert!(
                process.log.append(&writing).is_err(),
                "a write to a failed disk succeeded"
            );
            // It may have been written all the same.
            process.log_writing = writing;
            self.trace
                .line(now, || format!("{} fails to write its log and stops", owner.id));
            self.crash(machine, false);
            let down = Span::millis(self.fault_rng.u64(100..2_000));
            self.schedule.after(down, Event::Start { machine });
            return Ok(());
        }
        let seq = process
            .log
            .append(&writing)
            .map_err(|error| Violation::new(Property::Stop, format!("{} cannot write its log: {error}", owner.id)))?;
        for (_, batch) in &writing {
            self.judges.log.synced(owner.id, batch);
        }
        process.persisted = process.persisted.max(seq);
        if self.dies_with_write(machine, false) {
            return Ok(());
        }
        self.input(machine, Input::Persisted { seq });
        self.write_log(machine);
        Ok(())
    }

    /// The state thread starts its next job.
    pub(super) fn write_state(&mut self, machine: usize) {
        let owner = &self.machines[machine];
        let boot = owner.boot;
        let Some(process) = &owner.process else { return };
        if process.state_jobs.len() == 1 && !owner.disk.held {
            let more = if self.is_manual {
                Span(0)
            } else {
                Span(self.machine_rng.u64(0..20_000_000))
            };
            let at = self.disk_time(machine) + more;
            self.schedule.at(at, Event::StateDone { machine, boot });
        }
    }

    pub(super) fn state_done(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.schedule.now();
        let owner = &mut self.machines[machine];
        let boot = owner.boot;
        if owner.disk.stalled_until > now {
            self.schedule
                .at(owner.disk.stalled_until, Event::StateDone { machine, boot });
            return Ok(());
        }
        let Some(process) = &mut owner.process else {
            return Ok(());
        };
        let Some(job) = process.state_jobs.pop_front() else {
            return Ok(());
        };
        process.compared.clear();
        // A merge may have nothing to write, which can't fail.
        if !matches!(job, StateJob::Merge) && std::mem::take(&mut owner.disk.fails) {
            self.counts.took_effect(Fault::FailedSync);
            owner.media.fail_state(self.fault_rng.bool());
            let failed = match job {
                StateJob::Checkpoint { job, .. } => process.writer.checkpoint(job).is_err(),
                StateJob::Install { mut job, .. } => loop {
                    match process.writer.install(&mut job) {
                        Ok(None) => {}
                        ended => break ended.is_err(),
                    }
                },
                StateJob::Merge => false,
            };
            assert!(failed, "a write to a failed disk succeeded");
            self.trace
                .line(now, || format!("{} fails to write its state and stops", owner.id));
            self.crash(machine, false);
            let down = Span::millis(self.fault_rng.u64(100..2_000));
            self.schedule.after(down, Event::Start { machine });
            return Ok(());
        }
        let id = owner.id;
        let bad =
            |error: &dyn fmt::Display| Violation::new(Property::Stop, format!("{id} cannot write its state: {error}"));
        let (trim, input) = match job {
            StateJob::Checkpoint { job, metas } => {
                let trim = process.writer.checkpoint(job).map_err(|error| bad(&error))?;
                process.store.checkpointed();
                for meta in &metas {
                    self.judges.log.checkpointed(id, meta);
                }
                (trim, Input::Checkpointed)
            }
            StateJob::Install { mut job, shard, meta } => {
                let Some(trim) = process.writer.install(&mut job).map_err(|error| bad(&error))? else {
                    // A checkpoint may come before the next piece.
                    let is_checkpoint = |job: &StateJob| matches!(job, StateJob::Checkpoint { .. });
                    let checkpoint = process.state_jobs.iter().position(is_checkpoint);
                    let checkpoint = checkpoint.and_then(|at| process.state_jobs.remove(at));
                    process.state_jobs.push_front(StateJob::Install { job, shard, meta });
                    if let Some(checkpoint) = checkpoint {
                        process.state_jobs.push_front(checkpoint);
                    }
                    let at = self.disk_time(machine);
                    self.schedule.at(at, Event::StateDone { machine, boot });
                    return Ok(());
                };
                process.store.installed(shard);
                self.judges.log.installed(id, &meta);
                (trim, Input::Installed { shard })
            }
            StateJob::Merge => {
                match process.writer.merge().map_err(|error| bad(&error))? {
                    Merged::Nothing | Merged::Waits => {}
                    merged => {
                        if merged == Merged::Synced {
                            process.store.merged();
                        }
                        process.state_jobs.push_back(StateJob::Merge);
                    }
                }
                if !process.state_jobs.is_empty() {
                    let at = self.disk_time(machine);
                    self.schedule.at(at, Event::StateDone { machine, boot });
                }
                return Ok(());
            }
        };
        if !process.state_jobs.iter().any(|job| matches!(job, StateJob::Merge)) {
            process.state_jobs.push_back(StateJob::Merge);
        }
        if self.dies_with_write(machine, true) {
            return Ok(());
        }
        let Some(process) = &mut self.machines[machine].process else {
            return Ok(());
        };
        process.log.trim(trim).map_err(|error| bad(&error))?;
        let more_waits = !process.state_jobs.is_empty();
        self.input(machine, input);
        if more_waits {
            let at = self.disk_time(machine);
            self.schedule.at(at, Event::StateDone { machine, boot });
        }
        Ok(())
    }
}
