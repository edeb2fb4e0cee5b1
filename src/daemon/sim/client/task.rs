//! One request of a client, from its first attempt to its end.
use super::{Act, Client, Mode, Next, Stage, Turn};
use crate::check::{Moment, Outcome};
use isx_protocol::id::{NodeId, ReplicaId, RequestId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::Request;
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::target::Target;
use isx_state::time::{Span, Time};

/// A read or a write of an entity, from its first attempt to its end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Served {
    /// First asked.
    pub from: Time,
    /// Answered, or given up.
    pub to: Time,
    /// Which entity: service and key.
    pub entity: (String, String),
    /// A write.
    pub is_write: bool,
    /// An answer came that is about the entity, not about the cluster.
    pub is_answered: bool,
}

/// One sending of a request.
pub(super) struct Attempt {
    pub(super) task: u64,
    pub(super) at: Moment,
    pub(super) write: Option<RequestId>,
}

pub(super) struct Task {
    pub(super) number: u64,
    pub(super) kind: Kind,
    pub(super) since: Time,
    pub(super) request: Request,
    pub(super) role: Role,
    pub(super) give_up_at: Time,
    pub(super) tries: u32,
    /// An attempt may have taken effect or may still do.
    pub(super) is_open: bool,
    pub(super) waits_for: Option<u64>,
}

#[derive(Debug, Clone)]
pub(super) enum Kind {
    Read,
    /// Index of its record.
    Write(usize),
    /// A write that the client's role does not allow.
    Forbidden,
    /// The id of an earlier write with another content.
    Reuse,
    Show(usize),
    /// A write of an entity that has messages.
    Mail,
    Budget(BudgetKind),
    Bank,
    /// The number of its job.
    Call(u64),
    /// The runs whose results it contains.
    Work(Vec<u64>),
    Family(FamilyKind),
    Visit(VisitKind),
    List {
        service: String,
        to: Position,
    },
    Map,
    Ids {
        id: RequestId,
    },
    MapForSplit {
        child: ShardId,
    },
    Split,
    Transfer,
    Watch,
    Op(Box<Step>),
    /// Any answer will do here.
    Order,
    Churn,
}

/// What a budget's client asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum BudgetKind {
    /// A write that may be refused.
    Write,
    /// A put for a time.
    Last {
        /// Begun then.
        at: Time,
    },
    /// Whether that entity is still there.
    Look,
}

/// What a family's client asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FamilyKind {
    /// New schemas.
    Schemas,
    /// A write that may be refused for what is there.
    Write,
    /// A write that is never good.
    Bad,
    /// A look at what is parked.
    Look,
    /// Something done about it.
    Mend,
}

/// What is asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum VisitKind {
    /// The only put of a key.
    Put,
    /// A read of what is there.
    Look,
    /// A message to an entity of another service.
    Send,
    /// The last write of a key.
    Delete,
    /// A look for keys whose fate was not known.
    List,
    /// The map.
    Map,
    /// A new service, or its end.
    Order,
}

/// The step of an operation that was asked for last.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Looks at the map, to choose what to do.
    Look,
    /// Gets an id for a new replica; then adds it.
    Ids {
        /// The shard, as it was.
        shard: ShardDescriptor,
        /// Where the replica will be.
        node: NodeId,
        /// Whose place it takes.
        victim: Option<ReplicaId>,
    },
    /// Adds a learner; then promotes it.
    Add {
        /// The learner.
        replica: ReplicaId,
        /// Whose place it takes.
        victim: Option<ReplicaId>,
    },
    /// Promotes a learner, perhaps in exchange for a voter.
    Promote {
        /// Who is a learner now.
        demoted: Option<ReplicaId>,
    },
    /// The last step.
    Last,
    /// Seals the right shard; then merges it.
    Seal {
        /// The left shard, as it was.
        left: ShardDescriptor,
        /// The merge will be given up.
        gives_up: bool,
    },
    /// Merges the sealed shard.
    Merge {
        /// The sealed shard.
        right: Box<ShardDescriptor>,
    },
    /// Makes the merge impossible; then unseals.
    Bump {
        /// The sealed shard.
        right: Box<ShardDescriptor>,
    },
}

impl Task {
    /// Where it is a read or a write of an entity: how long it has taken, without an answer.
    pub(super) fn served(&self, now: Time) -> Option<Served> {
        let (entity, is_write) = match (&self.kind, &self.request) {
            (Kind::Read, Request::Get { service, key }) => ((service.clone(), key.clone()), false),
            (
                Kind::Write(_) | Kind::Mail,
                Request::Write {
                    write, dry_run: false, ..
                },
            ) => ((write.service.clone(), write.key.clone()), true),
            _ => return None,
        };
        Some(Served {
            from: self.since,
            to: now,
            entity,
            is_write,
            is_answered: false,
        })
    }
}

impl Client {
    /// The next part of something that takes several requests.
    pub(super) fn go_on(&mut self, turn: &mut Turn<'_>, kind: Kind, request: Request) {
        let role = match kind {
            Kind::Split | Kind::Ids { .. } | Kind::MapForSplit { .. } | Kind::Op(_) => Role::Admin,
            Kind::Call(_) => request.role(),
            _ => Role::Viewer,
        };
        self.begin(turn, kind, request, role);
    }

    pub(super) fn begin(&mut self, turn: &mut Turn<'_>, kind: Kind, request: Request, role: Role) {
        // The simulated operator takes the steps of operations by itself, as a conductor would that leaves them half done.
        let role = match request.role() {
            Role::Node => Role::Node,
            _ => role,
        };
        let patience = if matches!(self.mode, Mode::Read(_)) {
            Span::secs(3600)
        } else {
            self.patience
        };
        self.task = Some(Task {
            number: self.next_number,
            kind,
            since: turn.now,
            request,
            role,
            give_up_at: turn.now + patience,
            tries: 0,
            is_open: false,
            waits_for: None,
        });
        self.next_number += 1;
        match self.library {
            Some(_) => self.begin_call(turn),
            None => self.try_again(turn),
        }
    }

    /// Sends the task's request once more, or gives up.
    pub(super) fn try_again(&mut self, turn: &mut Turn<'_>) {
        let Some(mut task) = self.task.take() else { return };
        if turn.now >= task.give_up_at {
            match self.give_up(task, turn) {
                Next::Then(kind, request) => self.go_on(turn, kind, request),
                _ => self.rest(turn),
            }
            return;
        }
        let to = self.choose_node(&task.request, task.tries, turn.stage);
        task.tries += 1;
        let tag = self.next_tag;
        self.next_tag += 1;
        task.waits_for = Some(tag);
        let write = match (&task.kind, &task.request) {
            (
                Kind::Write(_),
                Request::Write {
                    write, dry_run: false, ..
                },
            ) => Some(write.id),
            _ => None,
        };
        let attempt = Attempt {
            task: task.number,
            at: turn.moment,
            write,
        };
        self.attempts.insert(tag, attempt);
        while self.attempts.len() > 16 {
            self.attempts.pop_first();
        }
        let left = task.give_up_at.since(turn.now);
        let timeout = if self.rng.bool() {
            self.attempt_timeout.min(left)
        } else {
            left
        };
        turn.acts.push(Act::Ask {
            to,
            tag,
            timeout_ms: timeout.as_millis().clamp(1, 60_000) as u32,
            principal: Principal {
                from: None,
                name: format!("client-{}", self.number),
                role: task.role,
            },
            request: Box::new(task.request.clone()),
        });
        self.task = Some(task);
        self.wake_after(turn, self.attempt_timeout.min(left));
    }

    pub(super) fn choose_node(&mut self, request: &Request, tries: u32, stage: &Stage) -> NodeId {
        let any = stage.nodes[self.rng.usize(..stage.nodes.len())];
        if !self.uses_map || self.rng.u32(..20) == 0 || tries % 3 == 2 {
            return any;
        }
        let shard = match request.target() {
            Target::Position(position) => self.map.find(&position),
            Target::Shard(shard) => self.map.shard(shard),
            Target::Any => None,
        };
        let Some(shard) = shard else { return any };
        match self.map.leader(shard.id) {
            Some((_, leader)) => leader,
            None if shard.replicas.is_empty() => any,
            None => shard.replicas[self.rng.usize(..shard.replicas.len())].node,
        }
    }

    /// The task ends without an answer that settles it.
    pub(super) fn give_up(&mut self, task: Task, turn: &Turn<'_>) -> Next {
        self.served.extend(task.served(turn.now));
        let record = match task.kind {
            Kind::Write(record) => record,
            Kind::Op(step) => {
                let id = self.request_id();
                return op(step.after_failure(id));
            }
            Kind::Churn => {
                self.restart_ids();
                return Next::Done;
            }
            _ => return Next::Done,
        };
        let written = &mut self.records[record];
        if !task.is_open {
            // Every attempt was told that nothing happened, or never left.
            written.outcome = Outcome::Fail;
            written.to = Some(turn.moment);
            written.id.iter().for_each(|&id| self.ids.answered(id));
            return Next::Done;
        }
        let (Some(id), (service, key)) = (written.id, written.entity.clone()) else {
            return Next::Done;
        };
        self.ids.left_open(id, || self.rng.u64(..));
        if self.rng.bool() {
            return Next::Then(Kind::Show(record), Request::ShowRequest { service, key, id });
        }
        Next::Done
    }

    pub(super) fn rest(&mut self, turn: &mut Turn<'_>) {
        let pause = match self.mode {
            Mode::Read(_) | Mode::Mend(_) | Mode::Quiet => 1,
            _ => self.rng.u64(1..=self.think_max.0),
        };
        self.wake_after(turn, Span(pause));
    }

    pub(super) fn wake_after(&mut self, turn: &mut Turn<'_>, pause: Span) {
        self.token += 1;
        let (at, token) = (turn.now + pause, self.token);
        turn.acts.push(Act::Wake { at, token });
    }
}

/// An operation goes on, or is over.
pub(super) fn op(next: Option<(Step, Request)>) -> Next {
    match next {
        Some((step, request)) => Next::Then(Kind::Op(Box::new(step)), request),
        None => Next::Done,
    }
}

/// The position that decides where a request goes; `None` where any node will do.
pub(super) fn position_of(request: &Request) -> Option<Position> {
    match request {
        Request::Get { service, key } | Request::ShowRequest { service, key, .. } => Some(Position::new(service, key)),
        Request::Write {
            write, dry_run: false, ..
        } if write.key.is_empty() => Some(Position::new(&write.service, &write.id.entity_key())),
        Request::Write {
            write, dry_run: false, ..
        } => Some(Position::new(&write.service, &write.key)),
        Request::List { from, .. } => Some(from.clone()),
        Request::Changes { ranges, .. } => ranges.first().map(|since| since.range.start.clone()),
        _ => None,
    }
}
