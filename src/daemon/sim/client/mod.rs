//! Clients: each does one thing at a time, asks again with the same request id when it hears nothing, and writes down
//! what it was told, "outcome unknown" included. They share a few hot keys: a fault that goes unnoticed with many keys
//! is found with few.
//!
//! | file | what its clients do |
//! |---|---|
//! | `entities.rs` | read, write and list entities |
//! | `messages.rs` | send messages between entities |
//! | `budget.rs` | reserve, confirm and cancel, and put entities for a time |
//! | `bank.rs` | transfer money with commits; confirm in part and refund |
//! | `calls.rs`, `worker.rs` | call handlers, and run them |
//! | `runs.rs` | start, signal and cancel the runs of a workflow, and write their turns |
//! | `family.rs` | put combined objects, and change parents and children |
//! | `churn.rs` | create and delete entities, which are then reclaimed |
//! | `visits.rs` | use a service that is created and dropped over and over |
//! | `hedge.rs` | send one write several times |
//! | `orders.rs` | make users, labels and drains, and ask for them back |
//! | `library.rs` | leave their attempts to the client library |
//! | `operator.rs` | split, merge, move and freeze shards |
//!
//! `task.rs` is what they have in common: one request, asked until it is answered or given up.
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use self::budget::Budget;
use self::family::FamilyClient;
use self::hedge::Hedger;
use self::task::{Attempt, FamilyKind, Kind, Step, Task, position_of};
use self::visits::Visits;
use crate::check::{Moment, Once, Property, Record, Violation, Watcher, Work};
use isx_protocol::activity::Sent;
use isx_protocol::client_record::RequestIds;
use isx_protocol::error::{Class, Code};
use isx_protocol::history::wire::HistoryResponse;
use isx_protocol::id::{NodeId, RequestId};
use isx_protocol::key::Position;
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{Request, Response, RouteHint, Write};
use isx_protocol::shard_map::ShardMap;
use isx_state::time::{Span, Time};

pub mod bank;
mod budget;
pub mod calls;
mod churn;
mod entities;
mod family;
mod hedge;
mod library;
mod messages;
mod operator;
mod orders;
pub mod runs;
pub mod schemas;
mod task;
mod visits;
mod worker;

pub use budget::{BUDGET_MAX, HOLDERS};
pub use entities::HOT_KEYS;
pub use family::{CHILDREN, Combined, LOOSE, PARENTS, RARE, RARE_CHILDREN, about};
pub use hedge::Hedged;
pub use task::Served;
pub use visits::{VISITED, VISITORS};
pub use worker::log_of;

#[derive(Debug, Clone)]
pub struct Stage {
    /// Where requests can go.
    pub nodes: Vec<NodeId>,
    /// Services with their hot keys, in order.
    pub keys: Vec<(String, Vec<String>)>,
    /// Schemas that clients are to give the cluster: service and text.
    pub schemas: Vec<(String, String)>,
    /// Every shard judges by them.
    pub is_in_effect: bool,
    /// The schemas are those of families.
    pub has_families: bool,
    /// The schema is the bank's.
    pub is_bank: bool,
    /// One service is a workflow.
    pub has_workflow: bool,
    /// Schemas have messages parked that are refused.
    pub parks: bool,
    /// Rows go bad: what has one copy only would be lost, and rightly called so.
    pub rots: bool,
    /// Deleted entities are reclaimed.
    pub reclaims: bool,
}

/// What a client wants done.
#[derive(Debug, Clone, PartialEq)]
pub enum Act {
    /// Send a request.
    Ask {
        /// Where to.
        to: NodeId,
        /// The client's name for the attempt.
        tag: u64,
        /// How long it waits. Unit: ms.
        timeout_ms: u32,
        /// On whose behalf.
        principal: Principal,
        /// What.
        request: Box<Request>,
    },
    /// Call `wake` with this token then.
    Wake {
        /// When.
        at: Time,
        /// A wake with an old token is ignored.
        token: u64,
    },
}

/// One turn of a client: when it is, what clients have in common, and what it wants done.
pub struct Turn<'a> {
    /// By the world's clock.
    pub now: Time,
    /// The same as a place in the history.
    pub moment: Moment,
    /// What clients have in common.
    pub stage: &'a Stage,
    /// Judges answers to one request id.
    pub once: &'a mut Once,
    /// Judges handlers and timers.
    pub work: &'a mut Work,
    /// Judges workflows.
    pub runs: &'a mut crate::check::Runs,
    /// What it wants done.
    pub acts: &'a mut Vec<Act>,
}

/// What a client does with its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// Draws reads and writes of entities.
    Entities,
    /// Draws messages between entities.
    Messages,
    /// Draws tentative operations, and entities that end by themselves.
    Budget,
    /// Draws puts, deletes and messages of short-lived entities.
    Churn,
    /// Draws transfers between accounts.
    Bank,
    /// Draws calls of handlers, and direct writes of their entities.
    Calls,
    /// Runs handlers, with every mistake that a worker can make.
    Work,
    /// Runs handlers correctly, and retries all parked messages.
    WorkOut,
    /// Draws combined objects, and changes of parents and children.
    Family,
    /// Puts into a service that comes and goes, reads, and deletes what it has put.
    Visits,
    /// Looks at what it has put there a last time, deletes all, then is quiet.
    VisitOut,
    /// Creates that service and drops it, over and over.
    Drops,
    /// Drops it, then is quiet.
    DropOut,
    /// Creates it once more, sees that it is empty and takes a put, then is quiet.
    ComeAgain,
    /// Draws splits, moves, merges and leader transfers.
    Operator,
    /// Makes users, labels and drains, and asks for them back.
    Orders,
    /// Asks for these over and over.
    Settle(VecDeque<Request>),
    /// Reads these entities, in order, each until it is answered; then is quiet.
    Read(VecDeque<(String, String)>),
    /// Asks for these writes, in order, as an operator; then is quiet.
    Mend(VecDeque<Write>),
    /// Asks for the same writes again and again, through any nodes.
    Hedges,
    /// Follows the changes of a service.
    Watch,
    /// Reads all changes that there are, then is quiet.
    WatchOut,
    /// Ends what it is at, then nothing.
    Quiet,
}

/// One client.
pub struct Client {
    number: usize,
    rng: fastrand::Rng,
    mode: Mode,
    /// Sends requests to where its map says the leader is, instead of to any node.
    uses_map: bool,
    map: ShardMap,
    attempt_timeout: Span,
    patience: Span,
    /// It never gives up by chance.
    is_patient: bool,
    think_max: Span,
    task: Option<Task>,
    token: u64,
    next_tag: u64,
    next_number: u64,
    /// Ids of its writes of entities.
    ids: RequestIds,
    /// The client number that they began with.
    ids_of: u64,
    /// Attempts whose answers would still be understood.
    attempts: BTreeMap<u64, Attempt>,
    splits_left: u32,
    known: BTreeMap<(String, String), u64>,
    /// Every entity it ever spoke of.
    heard_of: BTreeSet<(String, String)>,
    last_written: Option<Write>,
    /// What it follows, if that is what it does.
    pub watcher: Option<Watcher>,
    budget: Budget,
    family: FamilyClient,
    visits: Visits,
    hedger: Hedger,
    agenda: worker::Agenda,
    library: Option<Box<library::Library>>,
    /// Combined objects that it has asked for.
    pub combined: Vec<Combined>,
    /// Everything it was told.
    pub records: Vec<Record>,
    /// Messages that it was told its writes have sent.
    pub sent: Vec<(Position, Vec<Sent>)>,
    /// Its reads and writes of entities that are over, and how long they took.
    pub served: Vec<Served>,
}

enum Next {
    Wait(Task),
    Retry(Task, Span),
    Then(Kind, Request),
    Done,
}

impl Client {
    /// A client with its own chance and habits.
    pub fn new(number: usize, seed: u64, mode: Mode) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let think_max = match mode {
            Mode::Operator => Span::millis([600, 2_000, 6_000][rng.usize(..3)]),
            Mode::Watch => Span::millis(20),
            Mode::Churn => Span::millis(100),
            Mode::Calls => Span::millis(150),
            Mode::Work => Span::millis(4),
            _ => Span::millis([20, 60, 150, 300][rng.usize(..4)]),
        };
        Self {
            number,
            uses_map: rng.u32(..10) < 6,
            map: ShardMap::default(),
            attempt_timeout: match mode {
                Mode::Watch => Span::secs(2),
                _ => Span::millis(rng.u64(150..1000)),
            },
            patience: Span::millis(match mode {
                Mode::Operator => rng.u64(2000..9000),
                _ => rng.u64(1000..6000),
            }),
            is_patient: false,
            think_max,
            task: None,
            token: 0,
            next_tag: 1,
            next_number: 1,
            ids: RequestIds::new(seed),
            ids_of: seed,
            attempts: BTreeMap::new(),
            mode,
            splits_left: 10,
            known: BTreeMap::new(),
            heard_of: BTreeSet::new(),
            last_written: None,
            watcher: None,
            budget: Budget::default(),
            visits: Visits::default(),
            hedger: Hedger::default(),
            agenda: Default::default(),
            library: None,
            family: FamilyClient::new(seed),
            combined: Vec::new(),
            records: Vec::new(),
            sent: Vec::new(),
            served: Vec::new(),
            rng,
        }
    }

    /// A client that follows all changes of a service.
    pub fn watching(number: usize, seed: u64, watcher: Watcher) -> Self {
        Self {
            watcher: Some(watcher),
            ..Self::new(number, seed, Mode::Watch)
        }
    }

    /// So much time has passed that no node need remember a request id.
    pub fn forget_ids(&mut self) {
        self.last_written = None;
        self.restart_ids();
    }

    /// The program starts again. What it has left open stays open, and its requests count from 1 under a new client number.
    fn restart_ids(&mut self) {
        self.ids_of = self.ids_of.wrapping_add(1);
        self.ids = RequestIds::new(self.ids_of);
    }

    /// Gives it other things to do from its next task on; call `wake` with `token` to start it.
    pub fn set_mode(&mut self, mode: Mode) -> u64 {
        self.mode = mode;
        self.visits.begin_anew();
        self.token
    }

    /// Its latest acknowledged write, which it has not called answered.
    pub fn last_written(&self) -> Option<&Write> {
        self.last_written.as_ref()
    }

    /// What it does with its time.
    pub fn mode(&self) -> &Mode {
        &self.mode
    }

    /// It does not give up on anything for long. `answer`: answers take long, and it asks again after twice to four times that.
    pub fn be_patient(&mut self, answer: Option<Span>, patience: Span) {
        if let Some(Span(answer)) = answer {
            self.attempt_timeout = Span(self.rng.u64(2 * answer..4 * answer));
        }
        (self.patience, self.is_patient) = (patience, true);
        // A cluster in which little goes wrong would do nothing but serve.
        self.think_max = self.think_max.max(Span::millis(250));
    }

    /// Raises the longest pause between two requests. Workers keep theirs.
    pub fn pause_for_up_to(&mut self, pause: Span) {
        if self.mode != Mode::Work {
            self.think_max = self.think_max.max(pause);
        }
    }

    /// An operator hardly pauses from now on, and any other client does.
    pub fn hurry_operators(&mut self) {
        self.think_max = match self.mode {
            Mode::Operator => Span::millis(200),
            Mode::Work => self.think_max,
            _ => self.think_max.max(Span::millis(150)),
        };
    }

    /// The read or write of an entity that it is at, as if it were given up now.
    pub fn under_way(&self, now: Time) -> Option<Served> {
        self.task.as_ref()?.served(now)
    }

    /// Whether it has nothing under way and nothing it wants to start.
    pub fn is_quiet(&self) -> bool {
        self.task.is_none()
            && match &self.mode {
                Mode::Quiet => true,
                Mode::Read(left) => left.is_empty(),
                Mode::VisitOut | Mode::DropOut | Mode::ComeAgain => self.visits.is_done,
                Mode::Mend(left) => left.is_empty(),
                Mode::WatchOut => self.watcher.as_ref().is_none_or(Watcher::is_done),
                _ => false,
            }
    }

    /// The entity it is trying to read, for a message about why it takes so long.
    pub fn reads(&self) -> Option<String> {
        match &self.task.as_ref()?.request {
            Request::Get { service, key } => Some(format!("{service}/{key}")),
            _ => None,
        }
    }

    /// The token that `wake` wants.
    pub fn token(&self) -> u64 {
        self.token
    }
    /// The time that a `Wake` named has come.
    pub fn wake(&mut self, token: u64, turn: &mut Turn<'_>) -> Result<(), Violation> {
        if token != self.token {
            return Ok(());
        }
        match &mut self.task {
            None => self.start(turn),
            Some(_) if self.library.is_some() => self.wake_call(turn)?,
            Some(task) => {
                if task.waits_for.take().is_some() {
                    // Nothing heard: the request or its answer may be lost, or only late.
                    task.is_open = true;
                    if let Some(position) = position_of(&task.request).filter(|_| task.request != WHOLE_MAP)
                        && let Some(id) = self.map.find(&position).map(|shard| shard.id)
                        && let Some((_, leader)) = self.map.leader(id)
                    {
                        self.map.doubt_leader(id, leader);
                    }
                }
                self.try_again(turn);
            }
        }
        Ok(())
    }

    /// The connection that an attempt went over broke, or was never there (`sent` is false then).
    pub fn lost(&mut self, tag: u64, sent: bool, turn: &mut Turn<'_>) -> Result<(), Violation> {
        if self.library.is_some() {
            return self.call_lost(tag, sent, turn);
        }
        if self.hedge_lost(tag, sent) {
            return Ok(());
        }
        let Some(task) = &mut self.task else { return Ok(()) };
        if task.waits_for != Some(tag) {
            return Ok(());
        }
        task.waits_for = None;
        task.is_open |= sent;
        let pause = Span::millis(self.rng.u64(5..80));
        self.wake_after(turn, pause);
        Ok(())
    }

    /// An answer, perhaps to an attempt that was given up on.
    pub fn answered(
        &mut self,
        tag: u64,
        response: Response,
        hint: Option<&RouteHint>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Violation> {
        if self.library.is_some() {
            return self.call_answered(tag, response, hint, turn);
        }
        if let Some(hint) = hint {
            hint.correct(&mut self.map);
        }
        if let Some(judged) = self.hedge_answered(tag, &response, turn) {
            return judged;
        }
        let Some(attempt) = self.attempts.remove(&tag) else {
            return Ok(());
        };
        let Some(task) = self.task.take_if(|task| task.number == attempt.task) else {
            // The task is over; the answer must still agree with what was said before.
            if let (Some(id), Response::Written(written)) = (attempt.write, &response) {
                turn.once.written(id, written)?;
            }
            return Ok(());
        };
        let served = task.served(turn.now);
        let is_refused = matches!(&response, Response::Error(error) if error.code == Code::DiskFull);
        let verdict = self.take_answer(task, attempt.at, tag, response, turn)?;
        if let (Next::Done, Some(served)) = (&verdict, served)
            && self.served.last().is_none_or(|last| last.from != served.from)
        {
            self.served.push(Served {
                is_answered: !is_refused,
                ..served
            });
        }
        self.go_to(verdict, turn);
        Ok(())
    }

    fn go_to(&mut self, next: Next, turn: &mut Turn<'_>) {
        match next {
            Next::Wait(task) => self.task = Some(task),
            Next::Retry(task, pause) => {
                self.task = Some(task);
                self.wake_after(turn, pause);
            }
            Next::Done => self.rest(turn),
            Next::Then(kind, request) => self.go_on(turn, kind, request),
        }
    }

    fn take_answer(
        &mut self,
        mut task: Task,
        asked_at: Moment,
        tag: u64,
        response: Response,
        turn: &mut Turn<'_>,
    ) -> Result<Next, Violation> {
        let is_current = task.waits_for == Some(tag);
        if let Response::Error(error) = &response {
            match error.class() {
                Class::Bug | Class::Corrupt => {
                    let text = format!("client {} asked {:?} and got: {error}", self.number, task.request);
                    return Err(Violation::new(Property::Calm, text));
                }
                Class::Retry | Class::Unknown => {
                    task.is_open |= error.class() == Class::Unknown;
                    if !is_current {
                        return Ok(Next::Wait(task));
                    }
                    task.waits_for = None;
                    let pause = Span::millis(u64::from(error.retry_after_ms).min(500) + self.rng.u64(2..60));
                    let is_over = turn.now + pause >= task.give_up_at;
                    // A final read that gave up would count as served.
                    let is_patient = self.is_patient || matches!(self.mode, Mode::Read(_));
                    if is_over || (task.is_open && !is_patient && self.rng.u32(..10) == 0) {
                        return Ok(self.give_up(task, turn));
                    }
                    return Ok(Next::Retry(task, pause));
                }
                // The last reads name shards that the checkers know. A node has until the bound of L1 BACK to hear of their service.
                Class::Refused if error.code == Code::NoService && matches!(self.mode, Mode::Read(_)) => {
                    task.waits_for = None;
                    return Ok(Next::Retry(task, Span::millis(50)));
                }
                Class::Refused => {}
            }
        }
        let request = &task.request;
        let taken = match (&task.kind, response) {
            (Kind::Map, Response::Map(view)) => {
                self.map.learn(&view);
                Ok(())
            }
            (Kind::Watch, Response::Changed(changed)) => match &mut self.watcher {
                Some(watcher) => watcher.took(&changed, turn.stage.reclaims),
                None => Ok(()),
            },
            (Kind::Watch, Response::Retained(ref response))
                if let (Some(watcher), HistoryResponse::Versions(changed, items)) =
                    (&mut self.watcher, &**response) =>
            {
                watcher.took_versions(changed, items)
            }
            (Kind::Watch, Response::Error(error))
                if turn.stage.reclaims
                    && error.code == Code::NoService
                    && let Some(watcher) = &mut self.watcher =>
            {
                watcher.restart();
                Ok(())
            }
            (Kind::Map | Kind::Watch, response) => Err(unexpected(request, &response)),
            (Kind::Order, _) => Ok(()),
            (Kind::Churn, response) => self.take_churn(request, response),
            (Kind::Bank, response) => self.take_bank(request, response),
            (&Kind::Call(job), response) => return self.take_call(job, request, response, turn),
            (Kind::Work(runs), response) => self.take_work(runs, request, response, turn),
            (Kind::Mail, response) => self.take_mail(request, response),
            (Kind::Budget(kind), response) => self.take_budget(kind, request, response, turn.now),
            (&Kind::Visit(kind), response) => self.take_visit(kind, request, response, turn.now),
            (&Kind::Family(kind), response) => self.take_family(kind, request, response),
            (Kind::Ids { .. } | Kind::MapForSplit { .. } | Kind::Split | Kind::Transfer | Kind::Op(_), response) => {
                return self.take_order(&task, response, turn);
            }
            (_, response) => return self.take_entity(task, asked_at, response, turn),
        };
        taken.map(|()| Next::Done)
    }

    fn start(&mut self, turn: &mut Turn<'_>) {
        match &mut self.mode {
            Mode::Quiet => {}
            Mode::Read(left) => {
                let Some((service, key)) = left.pop_front() else { return };
                self.begin(turn, Kind::Read, Request::Get { service, key }, Role::Viewer);
            }
            Mode::Mend(left) => {
                let Some(mut write) = left.pop_front() else { return };
                write.id = self.request_id();
                let kind = Kind::Family(FamilyKind::Mend);
                self.begin(turn, kind, Request::write(write, None), Role::Admin);
            }
            Mode::Operator => self.start_operator(turn),
            Mode::Orders => self.start_order(turn),
            Mode::Watch | Mode::WatchOut => {
                let Some(watcher) = &mut self.watcher else { return };
                if self.mode == Mode::WatchOut {
                    watcher.finish();
                    if watcher.is_done() {
                        return;
                    }
                }
                let request = watcher.ask(&mut self.rng, &self.map);
                self.begin(turn, Kind::Watch, request, Role::Viewer);
            }
            Mode::Settle(asks) => {
                let Some(mut request) = asks.pop_front() else { return };
                asks.push_back(request.clone());
                let fresh = self.request_id();
                if let Request::ChangeNode { id, .. } | Request::SetSettings { id, .. } | Request::StartOp { id, .. } =
                    &mut request
                {
                    *id = fresh;
                }
                let kind = Kind::Op(Box::new(Step::Last));
                self.begin(turn, kind, request, Role::Admin);
            }
            Mode::Entities => self.start_entities(turn),
            Mode::Messages => self.start_messages(turn),
            Mode::Budget => self.start_budget(turn),
            Mode::Family => self.start_family(turn),
            Mode::Churn => self.start_churn(turn),
            Mode::Bank => self.start_bank(turn),
            Mode::Calls => self.start_call(turn),
            Mode::Work | Mode::WorkOut => self.start_work(turn),
            Mode::Hedges => self.start_hedge(turn),
            Mode::Visits | Mode::VisitOut => self.start_visit(turn),
            Mode::Drops | Mode::DropOut | Mode::ComeAgain => self.start_drop(turn),
        }
    }

    fn request_id(&mut self) -> RequestId {
        RequestId(self.rng.u128(..))
    }
}

/// S16 CALM: an answer that does not belong to its request.
fn unexpected(request: &Request, response: &Response) -> Violation {
    Violation::new(Property::Calm, format!("{request:?} was answered with {response:?}"))
}

/// A large cluster answers `Request::Map` without shards. The map of a run always fits into this one part.
pub(crate) const WHOLE_MAP: Request = Request::MapFrom {
    from: isx_protocol::key::Position(bytes::Bytes::new()),
};
