//! Faults: how each kind is done and undone.
use super::{Event, FREE_BYTES, World};
use crate::check::replicas;
use crate::clock::DRIFT_PPM_MAX;
use crate::fault::Fault;
use crate::machine::DiskManner;
use crate::network::Place;
use isx_core::input::Input;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_state::limits::DISK_RESERVE_BYTES;
use isx_state::time::{Span, Time};

/// How a fault ends.
#[derive(Debug, Clone)]
pub(super) enum Relief {
    Mend(Vec<(Place, Place)>),
    Disk(usize),
    Space(usize),
    Fast(usize),
    Lose(usize),
    /// The machine restarts, so that its peers store a start that the image lacks.
    OutdateImage(usize),
    LoseToImage(usize),
    Undrain(usize),
    DamageTail {
        victim: usize,
        laggard: usize,
    },
    /// A process restarts at once, and its connection to one peer takes longer.
    Blink {
        machine: usize,
        from: usize,
    },
    /// The power goes off in the next commit of the state file, if there is one until then.
    PowerOff {
        machine: usize,
        until: Time,
    },
    Flap {
        cuts: Vec<(Place, Place)>,
        is_cut: bool,
        times: u32,
        every: Span,
    },
}

impl World {
    pub(super) fn strike(&mut self) {
        if self.is_healed {
            return;
        }
        let gap = Span(self.fault_rng.u64(50_000_000..=self.plan.gap_max.0.max(60_000_000)));
        let is_quiet = self.fault_rng.u32(..1000) < self.plan.quiet_spells;
        self.schedule
            .after(if is_quiet { Span::secs(4) } else { gap }, Event::Strike);
        let kind = self.plan.kinds[self.fault_rng.usize(..self.plan.kinds.len())];
        let length = Span(self.fault_rng.u64(20_000_000..=self.plan.length_max.0.max(30_000_000)));
        let machine = self.choose_victim();
        self.counts.faults += 1;
        let now = self.schedule.now();
        let id = self.machines[machine].id;
        self.trace.note(&[13, kind as u64, id.0, length.0]);
        self.trace.line(now, || format!("--- {kind:?} at {id} for {length}"));
        let may_miss = matches!(
            kind,
            Fault::Rot
                | Fault::Wipe
                | Fault::ReorderedWrites
                | Fault::FailedSync
                | Fault::DamagedTail
                | Fault::OldImage
                | Fault::Split
                | Fault::Merge
                | Fault::Move
                | Fault::Drain
        );
        if !may_miss && self.machines[machine].process.is_some() {
            self.counts.took_effect(kind);
            self.count_lane_fault(kind, machine);
        }
        self.inflict(kind, machine, length);
        self.inflict_on_siblings(kind, machine, length);
    }

    /// The directory's leader dies, with all that it was about to ask for; or another node, which may have yet to confirm the seal.
    pub(super) fn forsake(&mut self) {
        if self.is_healed {
            return;
        }
        let any = self.fault_rng.usize(..2 * self.machines.len());
        if let Some(machine) = (any < self.machines.len()).then_some(any).or(self.directory_leader()) {
            let length = Span(self.fault_rng.u64(20_000_000..=self.plan.length_max.0.max(30_000_000)));
            self.counts.faults += 1;
            let (now, id) = (self.schedule.now(), self.machines[machine].id);
            self.trace.line(now, || format!("--- forsaken by {id} for {length}"));
            self.inflict(Fault::Crash, machine, length);
        }
    }

    /// The one machine whose rows go bad.
    pub(super) fn rot_victim(&self) -> usize {
        self.seed as usize % self.machines.len()
    }

    pub(super) fn directory_leader(&self) -> Option<usize> {
        self.machines.iter().position(|machine| {
            let mut replicas = machine.process.iter().flat_map(|process| process.node.replicas());
            replicas.any(|replica| replica.is_leader() && replica.shard.id == DIRECTORY_SHARD)
        })
    }

    /// `Fault::Laggard`.
    fn leave_behind(&mut self, machine: usize, length: Span) {
        self.inflict(Fault::Pause, machine, length);
        let others = (0..self.machines.len()).filter(|&other| other != machine);
        self.cut(
            others.map(|other| (other, machine)).collect(),
            Span(length.0 + Span::millis(400).0),
        );
    }

    /// A node that leads something, or any.
    pub(super) fn choose_victim(&mut self) -> usize {
        let any = self.fault_rng.usize(..self.machines.len());
        if self.fault_rng.u32(..1000) >= self.plan.aimed {
            return any;
        }
        let mut leaders = Vec::new();
        for (number, machine) in self.machines.iter().enumerate() {
            if let Some(process) = &machine.process {
                replicas(&process.node, |replica| {
                    if replica.is_leader {
                        leaders.push(number);
                    }
                });
            }
        }
        if leaders.is_empty() {
            any
        } else {
            leaders[self.fault_rng.usize(..leaders.len())]
        }
    }

    pub(super) fn inflict(&mut self, kind: Fault, machine: usize, length: Span) {
        let now = self.schedule.now();
        let nodes = self.machines.len();
        let until = now + length + Span::secs(3);
        // A cut is felt on both sides of it. The faults listed here keep no replica from catching up.
        let is_harmless = matches!(
            kind,
            Fault::WallClock
                | Fault::Drift
                | Fault::ClientCut
                | Fault::Forgery
                | Fault::Split
                | Fault::Merge
                | Fault::Move
                | Fault::Drain
        );
        for place in (0..nodes).filter(|_| !is_harmless) {
            let known = self.troubled_until.entry(place).or_default();
            *known = until.max(*known);
        }
        let other = (machine + 1 + self.fault_rng.usize(..nodes.max(2) - 1)) % nodes;
        match kind {
            Fault::Crash => {
                let power = self.fault_rng.bool();
                self.crash(machine, power);
                self.schedule.after(length, Event::Start { machine });
            }
            Fault::PowerCut => {
                for machine in 0..nodes {
                    self.crash(machine, true);
                    let down = Span(self.fault_rng.u64(10_000_000..=length.0.max(20_000_000)));
                    self.schedule.after(down, Event::Start { machine });
                }
            }
            Fault::Restart => {
                let process = self.machines[machine].process.as_mut();
                if let Some(process) = process.filter(|process| !process.is_stopping) {
                    process.is_stopping = true;
                    self.input(machine, Input::StopAsked);
                }
            }
            Fault::Pause => {
                let owner = &mut self.machines[machine];
                owner.stopped_until = owner.stopped_until.max(now + length);
                owner.was_stopped = true;
            }
            Fault::SlowNode => {
                self.machines[machine].round_max = Span::millis(8);
                self.machines[machine].ns_per_work = 30;
                self.schedule.after(length, Event::Relief(Relief::Fast(machine)));
            }
            Fault::SlowDisk => {
                let disk = &mut self.machines[machine].disk;
                (disk.sync_min, disk.sync_max) = (Span::millis(20), Span::millis(900));
                self.schedule.after(length, Event::Relief(Relief::Disk(machine)));
            }
            Fault::StalledDisk => {
                let disk = &mut self.machines[machine].disk;
                disk.stalled_until = disk.stalled_until.max(now + length);
            }
            Fault::FailedSync => self.machines[machine].disk.fails = true,
            Fault::FullDisk => {
                // Where others have room they lead instead: writes are refused only where no node has.
                let everywhere = self.fault_rng.bool();
                for number in (0..nodes).filter(|&number| everywhere || number == machine) {
                    self.machines[number].free_bytes = DISK_RESERVE_BYTES / 2;
                    self.tell_space(number);
                    self.schedule.after(length, Event::Relief(Relief::Space(number)));
                }
            }
            Fault::Isolate => self.part(&[machine], length),
            Fault::Partition => {
                let mut side = vec![machine];
                for node in 0..nodes {
                    if node != machine && side.len() < nodes / 2 + 1 && self.fault_rng.bool() {
                        side.push(node);
                    }
                }
                self.part(&side, length);
            }
            Fault::OneWay => {
                let cuts = if self.fault_rng.bool() {
                    vec![(machine, other)]
                } else {
                    vec![(other, machine)]
                };
                self.cut(cuts, length);
            }
            Fault::Pair => self.cut(vec![(machine, other), (other, machine)], length),
            Fault::Blink => {
                let pause = Span::millis(self.fault_rng.u64(200..900));
                self.cut(vec![(machine, other), (other, machine)], Span(pause.0 + length.0));
                for third in (0..nodes).filter(|third| ![machine, other].contains(third)) {
                    self.schedule.after(
                        pause,
                        Event::Relief(Relief::Blink {
                            machine: third,
                            from: machine,
                        }),
                    );
                }
            }
            Fault::Flap => {
                let every = Span::millis(self.fault_rng.u64(50..1_500));
                let cuts = self.between_hosts(vec![(machine, other), (other, machine)]);
                let times = self.fault_rng.u32(2..8);
                self.relieve(Relief::Flap {
                    cuts,
                    is_cut: false,
                    times,
                    every,
                });
            }
            Fault::Rot => {
                let victim = self.rot_victim();
                let chance = self.fault_rng.u64(..);
                let told = self.machines[victim].media.rot(chance);
                if told.is_some() {
                    self.counts.took_effect(Fault::Rot);
                }
                let id = self.machines[victim].id;
                self.trace.line(now, || {
                    format!("{id} rots: {}", told.as_deref().unwrap_or("nothing there"))
                });
            }
            Fault::DamagedTail => self.begin_tail_damage(machine, other, length),
            Fault::Wipe => self.begin_loss(machine),
            Fault::OldImage => self.take_image(machine),
            Fault::StalledLink => {
                self.network.stall(machine, other, now + length);
                if self.fault_rng.bool() {
                    self.network.stall(other, machine, now + length);
                }
            }
            Fault::Split | Fault::Merge | Fault::Move | Fault::Drain => self.reconfigure(kind, machine, length),
            Fault::Forgery => self.schedule.after(Span(0), Event::Forge { machine }),
            Fault::Laggard => self.leave_behind(self.directory_leader().unwrap_or(machine), length),
            Fault::Leap => self.leap(length),
            Fault::ReorderedWrites => self.power_off_in_commit(machine, now + COMMIT_WITHIN),
            Fault::WallClock => {
                let hour = 3_600_000;
                let jumps = [-87_600 * hour, -hour, -2_000, 0, 500, hour, 87_600 * hour];
                let jump = jumps[self.fault_rng.usize(..jumps.len())];
                self.machines[machine].clock.set_wall_offset(jump);
            }
            Fault::Drift => {
                let drift = self.fault_rng.i64(-DRIFT_PPM_MAX..=DRIFT_PPM_MAX);
                self.machines[machine].clock.set_drift(now, drift);
                self.reset_wake(machine);
            }
            Fault::ClientCut => {
                let place = nodes + self.fault_rng.usize(..self.clients.len());
                let cuts = match self.fault_rng.u32(..3) {
                    0 => vec![(place, machine)],
                    1 => vec![(machine, place)],
                    _ => vec![(place, machine), (machine, place)],
                };
                self.cut(cuts, length);
            }
        }
    }

    /// The wake event in the schedule was computed at another rate.
    pub(super) fn reset_wake(&mut self, machine: usize) {
        if let Some(process) = &mut self.machines[machine].process {
            process.wake_at = Time(u64::MAX);
        }
        self.set_wake(machine);
    }

    /// Cuts the nodes of one side, and some clients with them, off the others.
    pub(super) fn part(&mut self, side: &[usize], length: Span) {
        let places = self.machines.len() + self.clients.len();
        let mut inside = vec![false; places];
        for (place, is_inside) in inside.iter_mut().enumerate() {
            *is_inside = if place < self.machines.len() {
                self.siblings(place).any(|lane| side.contains(&lane))
            } else {
                self.fault_rng.u32(..3) == 0
            };
        }
        let mut cuts = Vec::new();
        for a in 0..places {
            for b in 0..places {
                if inside[a] != inside[b] {
                    cuts.push((a, b));
                }
            }
        }
        self.cut(cuts, length);
    }

    pub(super) fn cut(&mut self, cuts: Vec<(Place, Place)>, length: Span) {
        let cuts = self.between_hosts(cuts);
        for &(from, to) in &cuts {
            self.network.cut(from, to);
        }
        self.schedule.after(length, Event::Relief(Relief::Mend(cuts)));
    }

    pub(super) fn relieve(&mut self, relief: Relief) {
        match relief {
            // `heal` has taken back all cuts already.
            _ if self.is_healed
                && matches!(
                    relief,
                    Relief::Mend(_) | Relief::Flap { .. } | Relief::PowerOff { .. } | Relief::Blink { .. }
                ) => {}
            Relief::PowerOff { machine, until } => self.power_off_in_commit(machine, until),
            Relief::Blink { machine, from } => {
                self.crash(machine, false);
                self.cut(vec![(machine, from), (from, machine)], Span::millis(300));
                let down = Span::millis(self.fault_rng.u64(20..250));
                self.schedule.after(down, Event::Start { machine });
            }
            Relief::DamageTail { victim, laggard } => self.damage_tail(victim, laggard),
            Relief::Lose(machine) => self.lose(machine),
            Relief::OutdateImage(machine) => self.outdate_image(machine),
            Relief::LoseToImage(machine) => self.take_down(machine),
            Relief::Undrain(machine) => self.undrain(machine),
            Relief::Mend(cuts) => {
                for (from, to) in cuts {
                    self.network.mend(from, to);
                }
            }
            Relief::Disk(machine) => self.machines[machine].disk = calm_disk(self.machines[machine].disk),
            Relief::Space(machine) => {
                self.machines[machine].free_bytes = FREE_BYTES;
                self.tell_space(machine);
            }
            Relief::Fast(machine) => {
                let owner = &mut self.machines[machine];
                (owner.round_max, owner.ns_per_work) = (Span::micros(60), 1);
            }
            Relief::Flap {
                cuts,
                is_cut,
                times,
                every,
            } => {
                for &(from, to) in &cuts {
                    if is_cut {
                        self.network.mend(from, to);
                    } else {
                        self.network.cut(from, to);
                    }
                }
                if is_cut && times == 0 {
                    return;
                }
                let next = Relief::Flap {
                    cuts,
                    is_cut: !is_cut,
                    times: times.saturating_sub(1),
                    every,
                };
                self.schedule.after(every, Event::Relief(next));
            }
        }
    }

    /// Commits are seldom and short, so that a crash at any time hardly ever meets one: this waits for it. Without one it does nothing,
    /// or no machine would ever run for long enough to commit.
    fn power_off_in_commit(&mut self, machine: usize, until: Time) {
        let process = self.machines[machine].process.as_ref();
        if process.is_some_and(|process| !process.state_jobs.is_empty()) {
            self.counts.took_effect(Fault::ReorderedWrites);
            self.crash(machine, true);
            let down = Span(self.fault_rng.u64(10_000_000..500_000_000));
            self.schedule.after(down, Event::Start { machine });
        } else if self.schedule.now() < until {
            let again = Event::Relief(Relief::PowerOff { machine, until });
            self.schedule.after(Span::millis(1), again);
        }
    }

    /// All faults end; what is down is started. Returns when the last disk that stands still comes back.
    pub fn heal(&mut self) -> Time {
        let now = self.schedule.now();
        // A sync that is under way on a disk that stands still comes back when that would have ended.
        let writes = self.machines.iter().filter(|owner| owner.process.is_some());
        let last = writes.map(|owner| owner.disk.stalled_until).fold(now, Time::max);
        self.is_healed = true;
        self.network.heal();
        self.trace.line(now, || String::from("--- healed"));
        for machine in 0..self.machines.len() {
            let owner = &mut self.machines[machine];
            owner.held_down = 0;
            owner.stopped_until = now;
            (owner.round_max, owner.ns_per_work) = (Span::micros(60), 1);
            owner.disk = calm_disk(owner.disk);
            owner.disk.fails = false;
            owner.disk.stalled_until = now;
            owner.free_bytes = FREE_BYTES;
            owner.clock.set_wall_offset(0);
            self.tell_space(machine);
            self.schedule.after(Span(0), Event::Start { machine });
        }
        last
    }
}

fn calm_disk(disk: DiskManner) -> DiskManner {
    DiskManner {
        sync_min: Span::micros(100),
        sync_max: Span::micros(500),
        ..disk
    }
}

/// Machines commit their state files every 5 to 8 s. This is short enough that some of the commits in a run come to their end.
const COMMIT_WITHIN: Span = Span::secs(1);
