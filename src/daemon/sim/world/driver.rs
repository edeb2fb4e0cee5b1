//! What a real driver does with threads and sockets: rounds of steps, and effects carried out with delays.
use std::collections::BTreeMap;

use super::retaining::tapped;
use super::{Event, World};
use crate::check::{Property, Violation};
use crate::check::{judge_answer, judge_turn};
use crate::machine::{Process, StateJob};
use crate::trace::BriefRequest;
use crate::window::Phase;
use isx_core::effect::{Effect, Effects};
use isx_core::event::Event as CoreEvent;
use isx_core::input::Input;
use isx_protocol::codec;
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::message::{Message, PeerFrame};
use isx_state::time::{Clock, Span, Time};

impl World {
    pub(super) fn process_of(&mut self, machine: usize, boot: u64) -> Option<&mut Process> {
        let machine = &mut self.machines[machine];
        if machine.boot == boot {
            machine.process.as_mut()
        } else {
            None
        }
    }

    /// Puts an input into the queue of a machine's driver; lost if nothing runs there.
    pub(super) fn input(&mut self, machine: usize, input: Input) {
        let now = self.schedule.now();
        let owner = &mut self.machines[machine];
        let (boot, runs_at) = (owner.boot, owner.runs_at(now));
        let Some(process) = &mut owner.process else { return };
        process.inbox.push_back(input);
        if !process.round_is_due {
            process.round_is_due = true;
            self.schedule.at(runs_at, Event::Round { machine, boot });
        }
    }

    /// One round of a driver: all inputs that wait, one settle, all effects.
    pub(super) fn round(&mut self, machine: usize) -> Result<(), Violation> {
        let now = self.schedule.now();
        let owner = &mut self.machines[machine];
        let clock = owner.clock.read(now);
        let cost = Span(self.machine_rng.u64(0..=owner.round_max.0));
        owner.busy_until = now + cost;
        let Some(process) = &mut owner.process else {
            return Ok(());
        };
        process.round_is_due = false;
        if std::mem::take(&mut owner.was_stopped) && self.machine_rng.bool() {
            // Connections are read in any order: callers may be heard before peers that wrote long before them.
            let (asked, others): (Vec<_>, Vec<_>) = process
                .inbox
                .drain(..)
                .partition(|input| matches!(input, Input::Asked { .. }));
            process.inbox.extend(asked.into_iter().chain(others));
        }
        let mut effects = Effects::new();
        let wanted_before = process.node.wanted_peers_version();
        self.judges.commands.begins(&process.node);
        while let Some(input) = process.inbox.pop_front() {
            self.trace.note(&[10, owner.id.0, clock.now.0, kind_of(&input)]);
            if matches!(input, Input::Asked { .. } | Input::SnapshotReceived { .. }) {
                self.trace.line(now, || format!("{} {}", owner.id, brief_input(&input)));
            }
            self.judges.promises.hears(&input);
            self.judges.why.hears(owner.id, &input);
            let Process { node, store, .. } = process;
            tapped(&mut self.retaining, store, |rows| {
                node.step(clock, input, rows, &mut effects)
            });
        }

        let Process { node, store, .. } = process;
        tapped(&mut self.retaining, store, |rows| {
            node.settle(clock, rows, &mut effects)
        });
        judge_turn(owner.id, &process.node, &effects, self.plan.turn_work)?;
        owner.busy_until = owner.busy_until + Span(process.node.last_turn_work().0 * owner.ns_per_work);
        self.judges.commands.judge(owner.id, &process.node)?;
        self.judges.why.answers(owner.id, &effects);
        if process.node.wanted_peers_version() != wanted_before {
            self.schedule
                .after(Span::millis(self.machine_rng.u64(1..40)), Event::Dialled);
        }
        // Every fourth run has a driver that leaves the plans to the node.
        if let Some(job) = (!self.seed.is_multiple_of(4))
            .then(|| process.node.next_plan_job())
            .flatten()
        {
            let (boot, planned) = (owner.boot, Box::new(job.run()));
            let pause = Span::millis(self.machine_rng.u64(..300));
            self.schedule.after(pause, Event::Planned { machine, boot, planned });
        }
        // In a scenario the world's time stands still.
        if !self.is_manual {
            self.judges.promises.judge(owner.id, &process.node, &effects, now)?;
        }
        if self.dies_unseen(machine, &mut effects) {
            return Ok(());
        }
        self.carry_out(machine, clock, effects)?;
        if let Some(process) = &self.machines[machine].process {
            assert_eq!(process.store.check(), Ok(()), "on {}", self.machines[machine].id);
        }
        self.inspect(machine)?;
        self.set_wake(machine);
        self.dies_now(machine, Phase::Sent);
        Ok(())
    }

    pub(super) fn set_wake(&mut self, machine: usize) {
        if self.is_manual {
            return;
        }
        let owner = &mut self.machines[machine];
        let boot = owner.boot;
        let Some(process) = &mut owner.process else { return };
        let at = process.node.next_deadline();
        if at != process.wake_at && at != Time(u64::MAX) {
            process.wake_at = at;
            self.schedule
                .at(owner.clock.when(at), Event::Wake { machine, boot, at });
        }
    }

    /// Counts what was done to shards: each once, however many copies did it.
    fn count(&mut self, event: &CoreEvent) {
        let (what, shard) = match event {
            CoreEvent::Changed { shard } => (0, (shard.id, shard.epoch.0)),
            CoreEvent::Sealed { shard, .. } => (1, (*shard, self.epoch_of(*shard))),
            CoreEvent::Merged { left, .. } => (2, (left.id, left.epoch.0)),
            CoreEvent::Unsealed { shard } => (3, (*shard, self.epoch_of(*shard))),
            CoreEvent::Destroyed { shard, replica, .. } => (4, (*shard, replica.0)),

            CoreEvent::Quarantined { shard, replica } => {
                self.counts.quarantined.insert((*shard, *replica));
                return;
            }
            _ => return,
        };
        let is_first = self.counts.operations[what].insert(shard);
        if is_first && what == 1 && self.plan.forsaken > 0 && self.fault_rng.u32(..1000) < self.plan.forsaken {
            // Before the next step, or some steps later.
            let pause = Span::micros(self.fault_rng.u64(..20_000) * self.fault_rng.u64(..2));
            self.schedule.after(pause, Event::Forsake);
        }
    }

    fn epoch_of(&self, shard: ShardId) -> u64 {
        self.judges.cover.shard(shard).map_or(0, |shard| shard.epoch.0)
    }

    /// What a driver does with effects, in order.
    pub(super) fn carry_out(&mut self, machine: usize, clock: Clock, effects: Effects) -> Result<(), Violation> {
        let now = self.schedule.now();
        let id = self.machines[machine].id;
        self.watch_upgrade(machine, &effects)?;
        let mut frames: BTreeMap<NodeId, Vec<Message>> = BTreeMap::new();
        for effect in effects {
            // What callers did stands in the trace as their requests.
            if !matches!(effect, Effect::Event(CoreEvent::Audited(_))) {
                self.trace.effect(now, id, &effect);
            }
            match effect {
                Effect::Send { to, message } => {
                    // A lost node has forgotten what it synced, so `judge_wiped` checks it instead.
                    if let Message::Raft(raft) = &message
                        && !self.is_lost(machine)
                    {
                        self.judges.log.told(id, raft)?;
                    }
                    self.judges.commands.sent(id, &message, &self.judges.log)?;
                    frames.entry(to).or_default().push(message);
                }
                Effect::Persist { seq, batch } => {
                    if !self.is_lost(machine) {
                        self.judges.log.written(id, &batch)?;

                        self.judges.commands.written(&batch)?;
                    }
                    let Some(process) = &mut self.machines[machine].process else {
                        return Ok(());
                    };
                    process.log_queue.push((seq, batch));
                    self.write_log(machine);
                }
                Effect::Reply {
                    session,
                    tag,
                    response,
                    hint,
                    valid_until,
                    ..
                } => {
                    judge_answer(id, valid_until, clock.now)?;
                    self.continue_erasure(machine, tag, &response);
                    self.continue_jobs(tag, &response);
                    let boot = self.machines[machine].boot;
                    let pause = if self.is_manual {
                        Span(0)
                    } else {
                        Span(self.machine_rng.u64(0..30_000))
                    };
                    let hand_out = Event::HandOut {
                        machine,
                        boot,
                        session,
                        tag,
                        response: Box::new(response),
                        hint,
                        valid_until,
                    };
                    self.schedule.after(pause, hand_out);
                }
                Effect::Checkpoint { replicas } => {
                    self.judges.destroy(&replicas);
                    self.witness_logs();
                    let Some(process) = &mut self.machines[machine].process else {
                        return Ok(());
                    };
                    let job = process.store.checkpoint(replicas.clone());
                    process
                        .state_jobs
                        .push_back(StateJob::Checkpoint { job, metas: replicas });
                    self.write_state(machine);
                }
                Effect::Install(install) => {
                    self.judges.destroy(std::slice::from_ref(&install.meta));
                    self.judges.destroy(&install.also);
                    let Some(process) = &mut self.machines[machine].process else {
                        return Ok(());
                    };
                    let (shard, meta) = (install.meta.shard.id, Box::new(install.meta.clone()));
                    let is_snapshot = !meta.destroyed;
                    let job = process.store.install(*install);
                    process.state_jobs.push_back(StateJob::Install { job, shard, meta });
                    self.counts.snapshots += u64::from(is_snapshot);
                    self.write_state(machine);
                }
                Effect::Refuse { peer, .. } if self.is_lost_node(peer) => self.turn_away(machine),
                Effect::Refuse { peer, error } => {
                    let text = format!("{id} refuses {peer}, whose disk is as it should be: {error}");
                    return Err(Violation::new(Property::Log, text));
                }
                Effect::HashSlice { shard, index } => {
                    let owner = &mut self.machines[machine];
                    let boot = owner.boot;
                    let Some(process) = &mut owner.process else {
                        return Ok(());
                    };
                    if let Some(slice) = process.store.take_kept(shard, index) {
                        let sum = slice.sum();
                        let pause = match self.is_manual {
                            true => Span(0),
                            false => Span::micros(self.machine_rng.u64(50..20_000)),
                        };
                        let hashed = Event::Hashed {
                            machine,
                            boot,
                            shard,
                            index,
                            sum,
                        };
                        self.schedule.after(pause, hashed);
                    }
                }
                Effect::SendSnapshot {
                    to,
                    header,
                    range,
                    attempt,
                } => self.send_snapshot(machine, to, header.raft, &range, attempt)?,
                Effect::KeepView { cut, shard, range } => {
                    self.keep_view(machine, (cut, shard), &range, Default::default())
                }
                Effect::KeepChangedView {
                    cut,
                    shard,
                    range,
                    changes,
                } => self.keep_view(machine, (cut, shard), &range, changes),
                Effect::Unstage(copy) => {
                    if let Some(process) = &self.machines[machine].process {
                        process.store.staging().release(&copy);
                    }
                }
                // A copy that applies its own removal is not there any more when the checkers look.
                Effect::Event(event) => {
                    self.count_reconfiguration(&event);
                    if let CoreEvent::Changed { shard } = &event {
                        self.judges.cover.learn(id, shard)?;
                    }
                    if let CoreEvent::Stalled { .. } = &event {
                        // It would be replaced, and the fault that caused it would stay hidden.
                        return Err(Violation::new(Property::CatchUp, format!("{event} (on {id})")));
                    }
                    if matches!(&event, CoreEvent::Damage { why, .. } if why.starts_with("WRITES_LOST")) {
                        return Err(Violation::new(Property::Log, format!("{event} (on {id})")));
                    }
                    if let CoreEvent::Quarantined { shard, replica } = &event {
                        // A replay can repeat the entry after the replica has left.
                        let holder = self
                            .judges
                            .cover
                            .shard(*shard)
                            .and_then(|shard| shard.replica(*replica));
                        let holder = holder.map_or(self.machines[self.rot_victim()].id, |holder| holder.node);
                        self.judge_damage(holder, &event)?;
                    }
                    if let Some(own) = &mut self.in_place {
                        own.judge.see(&event)?;
                    }
                    // The following judges assume that no write is lost.
                    if self.has_lost_a_majority() {
                        continue;
                    }
                    // Restored messages were recorded in another cluster.
                    if !self.backups.is_target {
                        self.judges.mail.see(&event)?;
                        self.judges.parking.see(&event)?;
                    }
                    if self.stage.has_families {
                        self.judges.family.see(&event)?;
                    }
                    // `Ledger` does not model commits and refunds, so `judge_bank` checks bank runs.
                    if !self.stage.is_bank
                        && let Some(holder) = self.judges.ledger.see(&event, self.schedule.now())?
                    {
                        self.to_audit.insert((machine, holder));
                    }
                    self.count(&event);
                }
                Effect::Stopped => {
                    self.send(machine, std::mem::take(&mut frames));
                    self.crash(machine, false);
                    let down = Span::millis(self.fault_rng.u64(10..800));
                    self.schedule.after(down, Event::Start { machine });
                    return Ok(());
                }
                Effect::Halt { reason } => {
                    let text = format!("{id} halts, and nothing is wrong with its disk: {reason}");
                    return Err(Violation::new(Property::Stop, text));
                }
            }
        }

        self.audit()?;
        self.send(machine, frames);
        Ok(())
    }

    pub(super) fn send(&mut self, machine: usize, frames: BTreeMap<NodeId, Vec<Message>>) {
        let now = self.schedule.now();
        let persisted = self.machines[machine].process.as_ref().map(|process| process.persisted);
        let persisted = persisted.unwrap_or_default();
        for (to, messages) in frames {
            let Some(to) = self.machines.iter().position(|machine| machine.id == to) else {
                continue;
            };
            if !self.is_link_wanted(machine, to) {
                continue;
            }
            self.frames += 1;
            let messages = if self.frames.is_multiple_of(64) {
                recoded(messages)
            } else {
                messages
            };
            if self.is_manual {
                self.held.entry((machine, to)).or_default().push(messages);
                continue;
            }
            let messages = self.lose_replies(messages);
            let messages = self.hold_up_forwards(machine, to, messages);
            self.keep_mail(machine, to, &messages);
            let [first, second] = self.network.send(now, machine, to);
            if let Some(at) = second {
                let messages = messages.clone();
                self.schedule.at(
                    at,
                    Event::Frame {
                        to,
                        from: machine,
                        persisted,
                        messages,
                    },
                );
            }
            if let Some(at) = first {
                self.schedule.at(
                    at,
                    Event::Frame {
                        to,
                        from: machine,
                        persisted,
                        messages,
                    },
                );
            }
        }
    }
}

/// The same messages after a journey through the codec.
fn recoded(messages: Vec<Message>) -> Vec<Message> {
    let mut wire = bytes::BytesMut::new();
    let frame = PeerFrame { persisted: 7, messages };
    codec::encode_frame(&frame, &mut wire).expect("a node sends only frames within the limit");
    let content = codec::take_frame(&mut wire).expect("just encoded").expect("whole");
    let back: PeerFrame = codec::decode(&content).expect("just encoded");
    assert_eq!(back, frame, "a frame changed on its way through the codec");
    back.messages
}

fn kind_of(input: &Input) -> u64 {
    match input {
        Input::Ticked => 1,
        Input::Received { from, messages } => 2 | from.0 << 8 | (messages.len() as u64) << 16,
        Input::Asked { session, tag, .. } => 3 | session.0 << 8 | tag << 16,
        Input::Persisted { seq } => 4 | seq.0 << 8,
        Input::Checkpointed => 5,
        Input::Installed { shard } => 6 | shard.0 << 8,
        Input::SnapshotReceived { copy, .. } => 7 | copy.rows << 8,
        Input::SnapshotProgress { bytes, .. } => 14 | *bytes << 8,
        Input::SnapshotSent { delivered, .. } => 8 | u64::from(*delivered) << 8,
        Input::Connected { peer, up } => 9 | peer.0 << 8 | u64::from(*up) << 16,
        Input::DiskSpace { .. } => 10,
        Input::StopAsked => 11,
        Input::Greeted { hello } => 14 | hello.node.0 << 8 | hello.life << 16,
        Input::PeerPersisted { peer, seq } => 15 | peer.0 << 8 | seq.0 << 16,
        Input::Hashed { shard, index, .. } => 12 | shard.0 << 8 | index << 16,
        Input::Damaged { shard, .. } => 13 | shard.0 << 8,
        Input::Noted { .. } | Input::Finding { .. } => 16,
        Input::PeerLevel { peer, level } => 17 | peer.0 << 8 | u64::from(*level) << 16,
    }
}

fn brief_input(input: &Input) -> String {
    match input {
        Input::Asked {
            session, tag, request, ..
        } => format!("is asked {}.{tag}: {}", session.0, BriefRequest(request)),
        Input::SnapshotReceived { from, raft, copy } => {
            format!("gets a snapshot of {} from {from}, {} rows", raft.shard, copy.rows)
        }
        other => format!("{other:?}"),
    }
}
