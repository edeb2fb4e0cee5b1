//! The cluster and its driver: takes events off the schedule, gives them to the cores, carries out their effects with
//! delays and faults, and lets the checkers look after every round.
//!
//! | file | what of it |
//! |---|---|
//! | `options.rs`, `founding.rs`, `ending.rs` | what a run is like, how it begins, how it ends and is judged |
//! | `life.rs`, `driver.rs`, `storage.rs`, `copying.rs`, `lanes.rs` | a process: its start and end, its lanes, its rounds and effects, its disk, its snapshots |
//! | `callers.rs` | requests of clients, and their answers |
//! | `trouble.rs`, `sick.rs`, `loss.rs`, `tail.rs`, `leap.rs`, `late.rs`, `stragglers.rs`, `forgery.rs`, `windows.rs` | what goes wrong |
//! | `inspect.rs`, `draining.rs`, `inboxes.rs`, `visits.rs` | shows nodes to the judges |
//! | `looking.rs`, `views.rs`, `cluster_views.rs`, `quorum.rs` | the checkers' own requests |
//! | `upgrade.rs`, `backups.rs`, `continuous.rs`, `standby.rs` | a rolling upgrade; backups and a restore; continuous backup; a standby |
//! | `in_place.rs` | a lost majority, and its recovery in place |
//! | `manual.rs` | a cluster that is driven by hand, for scenario files |
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use self::loss::Loss;
use self::options::Counts;
use self::sick::Sick;
use self::trouble::Relief;
use crate::check::{Judges, Moment, Property, Violation, replicas};
use crate::client::{Client, Mode, Stage};
use crate::fault::Plan;
use crate::machine::Machine;
use crate::network::Network;
use crate::schedule::Schedule;
use crate::trace::{BriefResponse, Trace};
use isx_core::input::{Input, SessionId};
use isx_protocol::id::{NodeId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::{Message, Principal, Role, SliceSum};
use isx_protocol::request::{Request, Response, RouteHint};
use isx_state::stored::LogSeq;
use isx_state::time::{Span, Time};

mod access;
mod backups;
mod callers;
mod cluster_views;
mod continuous;
mod copying;
mod draining;
mod driver;
mod ending;
mod forgery;
mod founding;
mod in_place;
mod inboxes;
mod inspect;
mod jobs;
mod lanes;
mod late;
mod leap;
mod life;
mod links;
mod looking;
mod loss;
mod manual;
mod options;
mod quorum;
mod reclaiming;
mod reconfiguring;
mod retaining;
mod second_loss;
mod sick;
mod standby;
mod storage;
mod stragglers;
mod tail;
mod trouble;
mod upgrade;
mod views;
mod visits;
mod windows;

pub use ending::{run, story};
pub use options::{Failure, Options, Report};
pub use retaining::Retains;

/// A cluster with its clients and everything that goes wrong.
pub struct World {
    seed: u64,
    compares: bool,
    allows_damage: bool,
    plan: Plan,
    schedule: Schedule<Event>,
    network: Network,
    /// Lane 0 of each host, and then the other lanes.
    machines: Vec<Machine>,
    lanes: u32,
    /// When the hosts give up their last lane.
    shrinks_at: Option<Time>,
    clients: Vec<Client>,
    /// Number of the first of three clients that are quiet until the end.
    janitor: usize,
    /// Clients of the service that comes and goes; the last one is its operator.
    visitors: Range<usize>,
    /// Clients that run handlers.
    workers: Range<usize>,
    stage: Stage,
    services: Vec<String>,
    trace: Trace,
    judges: Judges,
    counts: Counts,
    /// Until when a machine has an excuse for being behind.
    troubled_until: BTreeMap<usize, Time>,
    /// Attempts that a node has not answered yet: client and tag.
    asked: BTreeMap<(usize, u64), usize>,
    moment: Moment,
    /// Draws faults.
    fault_rng: fastrand::Rng,
    /// Draws latencies of disks and processors.
    machine_rng: fastrand::Rng,
    is_healed: bool,
    /// Every so many frames one goes through the codec.
    frames: u64,
    /// Holders whose rows are to be looked at, by machine.
    to_audit: BTreeSet<(usize, Position)>,
    /// Messages between entities that were on their way once, and may come again.
    old_mail: Vec<(usize, usize, Vec<Message>)>,
    /// Draws late copies.
    mail_rng: fastrand::Rng,
    /// Draws answers between nodes that get lost.
    hedge_rng: fastrand::Rng,
    /// How long everything has stood still.
    leapt: Span,
    is_manual: bool,
    /// In a scenario: frames on their way.
    held: BTreeMap<(usize, usize), Vec<Vec<Message>>>,
    /// Snapshots under way, by number.
    copies: BTreeMap<u64, copying::Copy>,
    next_copy: u64,
    /// A machine is about to be lost.
    losing: bool,
    /// The disk that this machine is to come back with, and the start in which it was copied.
    image: Option<(u64, crate::disk::Media)>,
    tails: tail::Tails,
    /// The machine that was lost for good.
    lost: Option<Loss>,
    sick: Sick,
    upgrade: Option<upgrade::Upgrade>,
    backs_up: bool,
    collects: bool,
    /// Set if the run ends with a recovery in place.
    in_place: Option<in_place::InPlace>,
    /// How often reclaiming was ordered.
    retention_orders: u64,
    retaining: Option<retaining::Retaining>,
    jobs: Option<jobs::Jobs>,
    backups: backups::Backups,
    stragglers: stragglers::Stragglers,
    /// By client and tag.
    audited: BTreeMap<(usize, u64), cluster_views::Audited>,
    /// The tag of the checkers' latest request, and its answer.
    looked: (u64, Option<Response>),
}

enum Event {
    /// The process has inputs and is free.
    Round {
        machine: usize,
        boot: u64,
    },
    /// The time that the node named has come.
    Wake {
        machine: usize,
        boot: u64,
        at: Time,
    },
    /// A frame arrives.
    Frame {
        to: usize,
        from: usize,
        /// The sender's log was synced up to here when it was sent.
        persisted: LogSeq,
        messages: Vec<Message>,
    },
    /// A request arrives.
    Asked {
        machine: usize,
        client: usize,
        tag: u64,
        timeout_ms: u32,
        principal: Principal,
        request: Box<Request>,
    },
    /// A request or a frame arrives seconds late, unless all faults have ended.
    Late(Box<Event>),
    /// The driver hands an answer to the connection.
    HandOut {
        machine: usize,
        boot: u64,
        session: SessionId,
        tag: u64,
        response: Box<Response>,
        hint: Option<Box<RouteHint>>,
        valid_until: Option<Time>,
    },
    /// An answer arrives.
    Answer {
        client: usize,
        tag: u64,
        response: Box<Response>,
        hint: Option<Box<RouteHint>>,
    },
    /// A connection broke, or could not be made.
    Lost {
        client: usize,
        tag: u64,
        sent: bool,
    },
    /// A client has something to do.
    ClientWake {
        client: usize,
        token: u64,
    },
    /// The log thread is done.
    LogDone {
        machine: usize,
        boot: u64,
    },
    /// The state thread is done.
    StateDone {
        machine: usize,
        boot: u64,
    },
    /// The next part of a snapshot arrives.
    Copy {
        id: u64,
    },
    /// The sender of a snapshot learns what became of it.
    SnapshotSent {
        machine: usize,
        boot: u64,
        to: NodeId,
        shard: ShardId,
        attempt: u64,
        delivered: bool,
    },
    /// A slice of rows is summed up.
    Hashed {
        machine: usize,
        boot: u64,
        shard: ShardId,
        index: u64,
        sum: SliceSum,
    },
    /// The planner's thread is done.
    Planned {
        machine: usize,
        boot: u64,
        planned: Box<isx_core::node::Planned>,
    },
    /// Connections are looked at, disks measured, replicas compared.
    Housekeeping,
    Jobs,
    /// Something goes wrong.
    Strike,
    /// A fault ends.
    Relief(Relief),
    /// A node is started.
    Start {
        machine: usize,
    },
    /// Requests arrive whose senders have no right to them.
    Forge {
        machine: usize,
    },
    /// The directory's leader dies.
    Forsake,
    /// A node's dials have had their time.
    Dialled,
    /// The sickness of the plan begins.
    FallSick,
    /// The cluster has had time to adapt to it.
    Settled,
    /// What is full has room again.
    GetRoom,
    /// A node hears that its peers refuse it, and ends.
    TurnedAway {
        machine: usize,
        boot: u64,
    },
}

const HOUSEKEEPING: Span = Span::millis(500);
const FREE_BYTES: u64 = 64 << 30;

impl World {
    /// Gives a client other things to do.
    fn tell(&mut self, client: usize, mode: Mode) {
        let token = self.clients[client].set_mode(mode);
        self.schedule.after(Span(0), Event::ClientWake { client, token });
    }

    /// Runs until the virtual clock shows `until`.
    pub fn run_to(&mut self, until: Time) -> Result<(), Violation> {
        while self.schedule.next_at().is_some_and(|at| at <= until) {
            self.step()?;
        }
        self.schedule.advance(until);
        Ok(())
    }

    /// Runs until `lacks` finds nothing lacking; a violation of `property` if that takes longer than `span`.
    pub fn run_until(
        &mut self,
        property: Property,
        span: Span,
        lacks: impl Fn(&World) -> Option<String>,
    ) -> Result<(), Violation> {
        let began = self.schedule.now();
        let until = began + span;
        while let Some(lack) = lacks(self) {
            let next = self.schedule.next_at();
            if next.is_none_or(|at| at > until) {
                let text = format!("{span} after the last fault: {lack}\n{}", self.describe());
                return Err(Violation::new(property, text));
            }
            // A look for what is left of messages reads all rows, so its pauses grow.
            let longest = Span::millis(if property == Property::Drain { 310 } else { 20 });
            let pause = Span(self.schedule.now().since(began).0 / 8).clamp(Span::millis(20), longest);
            let pause = (self.schedule.now() + pause).min(until);
            self.run_to(pause.max(next.unwrap_or(pause)))?;
        }
        Ok(())
    }

    /// What every node thinks it is.
    pub fn describe(&self) -> String {
        let mut text = String::new();
        for machine in &self.machines {
            let state = match &machine.process {
                None => "down",
                Some(_) if machine.stopped_until > self.schedule.now() => "stopped",
                Some(_) => "up",
            };
            text.push_str(&format!("  {} is {state}\n", machine.id));
            let Some(process) = &machine.process else { continue };
            for line in process.node.undertakings() {
                text.push_str(&format!("    {line}\n"));
            }
            replicas(&process.node, |replica| {
                let part = if replica.is_leader { "leads" } else { "follows" };
                text.push_str(&format!(
                    "    {} {} {} t{} {part}, applied {}, committed {}, log {}..={}\n",
                    replica.shard.id,
                    replica.shard.epoch,
                    replica.shard.range,
                    replica.term,
                    replica.applied,
                    replica.committed,
                    replica.first_index,
                    replica.last_index
                ));
            });
        }
        text
    }

    /// Takes one event.
    fn step(&mut self) -> Result<(), Violation> {
        let Some(event) = self.schedule.take() else {
            return Ok(());
        };
        let now = self.schedule.now();
        match event {
            Event::Answer { .. } | Event::Lost { .. } | Event::ClientWake { .. } if self.has_lost_a_majority() => {}
            Event::Round { machine, boot } => {
                if self.machines[machine].boot != boot {
                    return Ok(());
                }
                let runs_at = self.machines[machine].runs_at(now);
                if runs_at > now {
                    self.schedule.at(runs_at, Event::Round { machine, boot });
                    return Ok(());
                }
                self.round(machine)?;
            }
            Event::Wake { machine, boot, at } => {
                let Some(process) = self.process_of(machine, boot) else {
                    return Ok(());
                };
                if process.wake_at == at {
                    process.wake_at = Time(u64::MAX);
                    self.input(machine, Input::Ticked);
                }
            }
            Event::Frame {
                to,
                from,
                persisted,
                messages,
            } => {
                self.greet(to, from);
                if !self.hears(to, from) {
                    return Ok(());
                }
                let from = self.machines[from].id;
                if !self.is_manual {
                    let (peer, seq) = (from, persisted);
                    self.input(to, Input::PeerPersisted { peer, seq });
                }
                self.input(to, Input::Received { from, messages });
            }
            Event::Asked {
                machine,
                client,
                tag,
                timeout_ms,
                principal,
                request,
            } => {
                if self.machines[machine].process.is_none() {
                    return self.lost(client, tag, false);
                }
                self.asked.insert((client, tag), machine);
                let deletes =
                    matches!(&*request, Request::Write { write, dry_run: false, .. } if write.change.deletes());
                if deletes || request.role() >= Role::Admin && !request.is_dry_run() {
                    let call = if deletes {
                        isx_protocol::audit::DELETES
                    } else {
                        request.call().name
                    };
                    let (boot, who) = (self.machines[machine].boot, principal.name.clone());
                    self.audited.insert(
                        (client, tag),
                        cluster_views::Audited {
                            machine,
                            boot,
                            who,
                            call,
                            is_done: false,
                        },
                    );
                }
                let session = SessionId(client as u64 + 1);
                self.judges.operators.asked((session.0, tag), &request, now);
                let request = match &mut self.upgrade {
                    Some(upgrade) => upgrade.declare(*request),
                    None => *request,
                };
                if let Some(audited) = self.audited.get_mut(&(client, tag)).filter(|_| !deletes) {
                    audited.call = request.call().name;
                }
                self.input(
                    machine,
                    Input::Asked {
                        session,
                        tag,
                        timeout_ms,
                        principal,
                        request,
                        bytes: 0,
                    },
                );
            }
            Event::HandOut {
                machine,
                boot,
                session,
                tag,
                response,
                hint,
                valid_until,
            } => self.hand_out(machine, boot, session, tag, response, hint, valid_until)?,
            Event::Answer {
                client,
                tag,
                response,
                hint,
            } => {
                self.moment += 1;
                self.copy_later(client, tag, &response);
                self.trace.note(&[20, client as u64, tag]);
                self.trace.line(now, || {
                    format!("c{} hears {tag}: {}", client + 1, BriefResponse(&response))
                });
                self.take_turn(client, |client, turn| {
                    client.answered(tag, *response, hint.as_deref(), turn)
                })?;
            }
            Event::Lost { client, tag, sent } => self.lost(client, tag, sent)?,
            Event::ClientWake { client, token } => {
                self.moment += 1;
                self.take_turn(client, |client, turn| client.wake(token, turn))?;
            }
            Event::LogDone { machine, boot } => {
                if self.process_of(machine, boot).is_some() {
                    self.log_done(machine)?;
                }
            }
            Event::StateDone { machine, boot } => {
                if self.process_of(machine, boot).is_some() {
                    self.state_done(machine)?;
                    self.dies_with_operation(machine);
                }
            }
            Event::Copy { id } => self.copy_step(id)?,
            Event::SnapshotSent {
                machine,
                boot,
                to,
                shard,
                attempt,
                delivered,
            } => {
                if self.process_of(machine, boot).is_some() {
                    let sent = Input::SnapshotSent {
                        to,
                        shard,
                        attempt,
                        delivered,
                    };
                    self.input(machine, sent);
                }
            }
            Event::Hashed {
                machine,
                boot,
                shard,
                index,
                sum,
            } => {
                if self.process_of(machine, boot).is_some() {
                    self.input(machine, Input::Hashed { shard, index, sum });
                }
            }
            Event::Planned { machine, boot, planned } => {
                if let Some(process) = self.process_of(machine, boot) {
                    process.node.take_plan(*planned);
                }
            }
            Event::Housekeeping => {
                self.housekeeping()?;
                self.tend_lanes()?;
                self.advance_upgrade();
                self.change_users();
                self.order_retention();
                self.tend_history()?;
                self.schedule.after(HOUSEKEEPING, Event::Housekeeping);
            }
            Event::Jobs => self.tend_jobs()?,
            Event::Late(_) if self.is_healed => {}
            Event::Late(event) => self.schedule.after(Span(0), *event),
            Event::Strike => self.strike(),
            Event::Relief(relief) => self.relieve(relief),
            Event::Start { machine } => self.start_host(machine)?,
            Event::Forge { machine } => self.forge(machine)?,
            Event::Forsake => self.forsake(),
            Event::Dialled => self.look_at_connections(),
            Event::FallSick => self.fall_sick(),
            Event::Settled => self.sick.elections = self.counts.elections,
            Event::GetRoom => self.get_room()?,
            Event::TurnedAway { machine, boot } => self.turned_away(machine, boot),
        }
        Ok(())
    }
}

/// A seed of its own for each purpose: a draw more here does not shift the draws there.
fn stream(seed: u64, purpose: u64) -> u64 {
    let mut z = seed
        .wrapping_add(purpose.wrapping_mul(0x9e37_79b9_7f4a_7c15))
        .wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
