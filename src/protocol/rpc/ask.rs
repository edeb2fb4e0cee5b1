//! Requests together with the types of their answers.
//!
//! A client sends an [`Ask`] and gets its `T`, so only this table knows which [`Response`] belongs to which [`Request`].
use bytes::Bytes;

use crate::access_list::AccessList;
use crate::activity::{ActivityFilter, ActivityItem, ActivityView, PairView};
use crate::audit::AuditEntry;
use crate::change::History;
use crate::commit::Committed;
use crate::events::{ClusterEvent, EventFilter};
use crate::history::wire::{HistoryQuery, HistoryResponse, HistorySearch, Removed, SearchPage};
use crate::history::{At, EntryId, Revision, Timeline};
use crate::id::{NodeId, OpId, RequestId, ShardId};
use crate::inbox::{
    Assignment, CallProgress, CallState, HandlerStats, InboxQuery, InboxResponse, InboxSummary, InboxView, Pull,
    ResultsReceipt,
};
use crate::inspection::{Host, Inspected, Setting, Topic};
use crate::job::{Job, JobAction, JobRequest, JobResponse, Listed, Plan, Work};
use crate::key::Position;
use crate::op::{Goal, Op, OpAction, OpBlocker, OpView, Pace, Settings};
use crate::operator::{Order, PlacementRule, PlanView, Question, RuleView, ShardEvent, Told};
use crate::quota::QuotaStatus;
use crate::reclaim::Retention;
use crate::request::{Child, Entity, ListContent, ListItem, NodeStatus, Request, Response, Write, Written};
use crate::reservation::Reservations;
use crate::schema::bundle::{NewSchema, SchemaRecord};
use crate::shard_map::{MapView, ShardDescriptor};
use crate::tentative::LedgerPage;
use crate::token::{HttpToken, TokenId, TokenView};
use crate::trace::TraceParent;
use crate::trust::{TrustState, TrustStep};
use crate::user::{CertificateView, User};
use crate::verify::Verified;
use crate::workflow::{JournalCursor, JournalPage, TurnReceipt};

/// A request whose answer is a `T`.
#[derive(Debug)]
pub struct Ask<T> {
    /// What is sent.
    pub request: Request,
    /// Returns `None` for the answer to another request, which only a faulty node gives.
    pub read: fn(Response) -> Option<T>,
}

impl<T> Clone for Ask<T> {
    fn clone(&self) -> Self {
        Self {
            request: self.request.clone(),
            read: self.read,
        }
    }
}

/// For a caller that only needs to know that the request succeeded.
impl From<Request> for Ask<Response> {
    fn from(request: Request) -> Self {
        Self { request, read: Some }
    }
}

impl<T> Ask<T> {
    /// See [`Request::with_chosen_id`].
    pub fn with_chosen_id(self) -> Self {
        Self {
            request: self.request.with_chosen_id(),
            ..self
        }
    }
}

/// A page of messages: its items, the pair after which this shard continues, and the start of the next shard.
pub type ActivityPage = (Vec<ActivityItem>, Option<(Position, Position)>, Option<Position>);

/// Each row is a function, its request, and the value of the answer. A name in brackets is the answer that wraps another enum.
macro_rules! asks {
    ($($name:ident($($argument:ident: $type:ty),*) -> $answer:ty = $request:expr, $([$outer:ident])? { $($pattern:pat => $value:expr),+ };)*) => {$(
        #[doc = concat!("Sends `", stringify!($request), "`.")]
        pub fn $name($($argument: $type),*) -> Ask<$answer> {
            let read = |response| {
                $(let response = match response {
                    Response::$outer(inner) => *inner,
                    _ => return None,
                };)?
                match response {
                    $($pattern => Some($value),)+
                    _ => None,
                }
            };
            Ask { request: $request, read }
        }
    )*};
}

fn inbox_query(service: &str, key: &str, query: InboxQuery) -> Request {
    Request::Inbox {
        service: service.into(),
        key: key.into(),
        query,
    }
}

fn retained(service: &str, key: &str, query: HistoryQuery) -> Request {
    Request::Retained {
        service: service.into(),
        key: key.into(),
        query,
    }
}

fn order(order: Order) -> Request {
    Request::Order {
        order,
        id: RequestId::random(),
        dry_run: false,
    }
}

// Entities.
asks! {
    get(service: &str, key: &str) -> Option<Entity> =
        Request::Get { service: service.into(), key: key.into() }, { Response::Entity(entity) => entity };
    write(write: Write, trace: Option<TraceParent>) -> Committed = Request::write(write, trace),
        { Response::Written(written) => Committed::new(written, None), Response::Committed(committed) => *committed };
    try_write(write: Write) -> Committed = Request::try_write(write),
        { Response::Written(written) => Committed::new(written, None), Response::Committed(committed) => *committed };
    list(from: Position, to: Position, limit: u32, content: ListContent) -> (Vec<ListItem>, Option<Position>) =
        Request::List { from, to, limit, content }, { Response::Listed { items, next } => (items, next) };
    children(service: &str, key: &str, relation: &str, after: &str) -> Vec<Child> =
        Request::Children { service: service.into(), key: key.into(), relation: relation.into(), after: after.into() },
        { Response::Children(children) => children };
    show_request(service: &str, key: &str, id: RequestId) -> Option<Written> =
        Request::ShowRequest { service: service.into(), key: key.into(), id }, { Response::Request(written) => written };
    history(service: &str, key: &str) -> History =
        Request::History { service: service.into(), key: key.into() }, { Response::History(history) => *history };
    revision(service: &str, key: &str, at: At) -> Revision =
        retained(service, key, HistoryQuery::Revision(at)), [Retained] { HistoryResponse::Revision(revision) => revision };
    timeline(service: &str, key: &str, before: Option<EntryId>, limit: u32, documents: bool) -> Timeline =
        retained(service, key, HistoryQuery::Timeline { before, limit, documents }), [Retained] { HistoryResponse::Timeline(page) => page };
    removed(service: &str, key: &str, version: u64) -> Removed =
        retained(service, key, HistoryQuery::Removed { version }), [Retained] { HistoryResponse::Removed(removed) => removed };
    search_history(search: HistorySearch) -> SearchPage =
        Request::SearchHistory(Box::new(search)), [Retained] { HistoryResponse::Found(page) => page };
    erase_history(service: &str, key: &str, resume: Bytes, id: RequestId) -> (u64, Option<Bytes>) =
        Request::EraseHistory { service: service.into(), key: key.into(), resume, id },
        [Retained] { HistoryResponse::Erased { entries, resume } => (entries, resume) };
}

// Messages and reservations.
asks! {
    pair(service: &str, key: &str, with: Position) -> PairView =
        Request::ShowPair { service: service.into(), key: key.into(), with }, { Response::Pair(pair) => *pair };
    activities(service: &str, key: &str, with: Option<Position>, after: Option<Position>, limit: u32) -> ActivityView =
        Request::Activities { service: service.into(), key: key.into(), with, after, limit }, { Response::Activities(view) => *view };
    list_activities(from: Position, to: Position, after: Option<(Position, Position)>, filter: ActivityFilter, limit: u32) -> ActivityPage =
        Request::ListActivities { from, to, after, filter, limit }, { Response::ActivitiesListed { items, after, next } => (items, after, next) };
    reservations(service: &str, key: &str, numbers: Vec<u64>) -> Reservations =
        Request::Reservations { service: service.into(), key: key.into(), numbers }, { Response::Reservations(all) => all };
    ledger(from: Position, to: Position, resume: Bytes, limit: u32) -> LedgerPage =
        Request::Ledger { from, to, resume, limit }, { Response::Ledger(page) => *page };
}

// Handlers and workflows.
asks! {
    call(write: Write, trace: Option<TraceParent>) -> CallState = Request::write(write, trace), [Inbox] { InboxResponse::Call(state) => state };
    results(write: Write) -> (ResultsReceipt, Option<u64>) = Request::write(write, None),
        [Inbox] { InboxResponse::Receipt(receipt) => (receipt, None), InboxResponse::EarlyReceipt { receipt, version } => (receipt, Some(version)) };
    turn(write: Write) -> TurnReceipt = Request::write(write, None), [Inbox] { InboxResponse::Turn(receipt) => receipt };
    pull(pull: Box<Pull>, isolates: bool) -> Vec<Assignment> = Request::Pull { pull, isolates }, [Inbox] { InboxResponse::Assignments(all) => all };
    reply(service: &str, key: &str, request: RequestId, wait_ms: u32) -> CallState =
        inbox_query(service, key, InboxQuery::Reply { request, wait_ms }), [Inbox] { InboxResponse::Call(state) => state };
    extend(service: &str, key: &str, id: RequestId, lease_ms: u32) -> bool =
        inbox_query(service, key, InboxQuery::Extend { id, lease_ms }), [Inbox] { InboxResponse::Flag(is_held) => is_held };
    inbox(service: &str, key: &str, limit: u32) -> InboxView =
        inbox_query(service, key, InboxQuery::Show { limit }), [Inbox] { InboxResponse::View(view) => view };
    progress(service: &str, key: &str, request: RequestId) -> Option<CallProgress> =
        inbox_query(service, key, InboxQuery::Progress { request }), [Inbox] { InboxResponse::Progress(progress) => progress };
    journal(service: &str, key: &str, after: JournalCursor) -> Option<JournalPage> =
        inbox_query(service, key, InboxQuery::Journal { after }), [Inbox] { InboxResponse::Journal(page) => page };
    list_inboxes(from: Position, to: Position, only_parked: bool, limit: u32) -> (Vec<InboxSummary>, Option<Position>) =
        Request::ListInboxes { from, to, only_parked, limit }, [Inbox] { InboxResponse::Listed { items, next } => (items, next) };
    handler_stats(node: NodeId) -> Vec<HandlerStats> = Request::HandlerStats(node), [Inbox] { InboxResponse::Stats(stats) => stats };
}

// Nodes and shards.
asks! {
    map() -> MapView = Request::Map, { Response::Map(map) => map };
    map_from(from: Position) -> MapView = Request::MapFrom { from }, { Response::Map(map) => map };
    status() -> NodeStatus = Request::Status, { Response::Status(status) => *status };
    status_of(node: NodeId) -> NodeStatus = Request::StatusOf(node), { Response::Status(status) => *status };
    metrics(protobuf: bool) -> Bytes = Request::Metrics { protobuf }, { Response::Metrics(bytes) => bytes };
    gateway() -> (Vec<String>, String, u64) = Request::Gateway, { Response::Gateway { urls, login, login_ends_ms } => (urls, login, login_ends_ms) };
    inspect(topic: Topic) -> Inspected = Request::Inspect(topic), { Response::Inspected(inspected) => *inspected };
    host() -> Host = Request::Inspect(Topic::Host), [Inspected] { Inspected::Host(host) => host };
    config() -> Vec<Setting> = Request::Inspect(Topic::Config), [Inspected] { Inspected::Config(settings) => settings };
    file_system() -> Option<String> = Request::Inspect(Topic::FileSystem), [Inspected] { Inspected::FileSystem(kind) => kind };
    skip_time(limit_ms: u64) -> Result<u64, String> = Request::SkipTime { limit_ms }, { Response::Skipped(skipped) => skipped };
    certificates() -> Vec<CertificateView> = Request::Certificates, { Response::Certificates(views) => views };
    sign_certificate(csr_pem: &str, user: Option<&str>, ttl_s: u64) -> (String, String) =
        Request::SignCertificate { csr_pem: csr_pem.into(), user: user.map(Into::into), ttl_s },
        { Response::Signed { certificate_pem, ca_pem } => (certificate_pem, ca_pem) };
    trust(step: TrustStep) -> TrustState = Request::Trust(step), { Response::Trust(state) => *state };
    samples(shard: ShardId) -> Vec<String> = Request::Samples { shard }, { Response::Samples(keys) => keys };
    verify(shard: ShardId) -> Verified = Request::VerifyShard { shard }, { Response::Verified(verified) => *verified };
    freeze(shard: ShardId, for_ms: u64) -> Box<ShardDescriptor> =
        Request::HoldShard { shard, for_ms, id: RequestId::random(), dry_run: false }, { Response::Shard(shard) => shard };
}

// The directory.
asks! {
    schemas(service: Option<&str>) -> Vec<SchemaRecord> = Request::ShowSchemas { service: service.map(Into::into) }, { Response::Schemas(all) => all };
    set_schemas(schemas: Vec<NewSchema>, allow_breaking: bool, because: String, dry_run: bool) -> Vec<SchemaRecord> =
        Request::SetSchemas { schemas, allow_breaking, because, dry_run, id: RequestId::random() }, { Response::Schemas(all) => all };
    settings() -> Settings = Request::ShowSettings, { Response::Settings(settings) => settings };
    ops(all: bool) -> Vec<OpView> = Request::ListOps { all }, { Response::Ops(ops) => ops };
    start_op(goal: Goal, pace: Option<Pace>, protect_p99_us: Option<u64>, because: &str, at: Option<u64>, undoes: Option<OpId>, id: RequestId) -> Op =
        Request::StartOp { goal, pace, protect_p99_us, because: because.into(), at, undoes, id, dry_run: false }, { Response::Op(op) => *op };
    control_op(op: OpId, action: OpAction) -> Op =
        Request::ControlOp { op, action, id: RequestId::random(), dry_run: false }, { Response::Op(op) => *op };
    plan(goal: Goal, pace: Option<Pace>, at: Option<u64>) -> PlanView = Request::Question(Question::Plan { goal, pace, at }), [Told] { Told::Plan(plan) => *plan };
    rules() -> Vec<RuleView> = Request::Question(Question::Rules), [Told] { Told::Rules { rules, .. } => rules };
    check_rule(rule: PlacementRule) -> (Vec<RuleView>, Vec<OpBlocker>) =
        Request::Question(Question::CheckRule(rule)), [Told] { Told::Rules { rules, blockers } => (rules, blockers) };
    restart_order(max_parallel: u32) -> Vec<Vec<NodeId>> = Request::Question(Question::RestartOrder { max_parallel }), [Told] { Told::Batches(all) => all };
    audit(limit: u32) -> Vec<AuditEntry> = Request::Question(Question::Audit { limit }), [Told] { Told::Audit(entries) => entries };
    users() -> Vec<User> = Request::Question(Question::Users { name: None }), [Told] { Told::Users(users) => users };
    change_user(change: Order) -> Vec<User> = order(change), [Told] { Told::Users(users) => users };
    join_tokens() -> Vec<TokenView> = Request::Question(Question::Tokens), [Told] { Told::Tokens(tokens) => tokens };
    create_join_token(creation: Order) -> Vec<TokenView> = order(creation), [Told] { Told::Tokens(tokens) => tokens };
    http_tokens() -> Vec<(TokenId, HttpToken)> = Request::Question(Question::HttpTokens), [Told] { Told::HttpTokens(tokens) => tokens };
    create_http_token(creation: Order) -> Vec<(TokenId, HttpToken)> = order(creation), [Told] { Told::HttpTokens(tokens) => tokens };
    shard_history(shard: ShardId) -> (Vec<ShardEvent>, bool) =
        Request::Question(Question::ShardHistory(shard)), [Told] { Told::ShardHistory { events, is_whole } => (events, is_whole) };
    events(filter: EventFilter) -> Vec<ClusterEvent> = Request::Question(Question::Events(filter)), [Told] { Told::Events(events) => events };
    access() -> AccessList = Request::Question(Question::Access), [Told] { Told::Access(list) => list };
    retention() -> Retention = Request::Question(Question::Retention), [Told] { Told::Retention(all) => all };
    quotas() -> QuotaStatus = Request::Question(Question::Quotas), [Told] { Told::Quotas(status) => status };
}

fn job_request(request: JobRequest) -> Request {
    Request::Job(Box::new(request))
}

// Jobs.
asks! {
    plan_job(work: Work) -> Plan = job_request(JobRequest::Plan(work)), [Job] { JobResponse::Plan(plan) => plan };
    start_job(work: Work, rate: u32, expected: u64, id: RequestId) -> Job =
        job_request(JobRequest::Start { work, rate, expected, id }), [Job] { JobResponse::Job(job, _) => job };
    jobs() -> Vec<Job> = job_request(JobRequest::List), [Job] { JobResponse::Jobs(all) => all };
    job(job: OpId, skip: Option<u32>) -> (Job, Vec<Listed>) =
        job_request(JobRequest::Show { job, skip }), [Job] { JobResponse::Job(job, listed) => (job, listed) };
    control_job(job: OpId, action: JobAction, id: RequestId) -> Job =
        job_request(JobRequest::Control { job, action, is_admin: false, id }), [Job] { JobResponse::Job(job, _) => job };
}
