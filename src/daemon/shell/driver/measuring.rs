//! How long requests of callers take, and what is told of it.
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Driver;
use crate::config::Config;
use crate::metrics::timeline::Timeline;
use crate::metrics::{Figures, Format, Histogram, Observation, Outcome, Requests, Series, Sources, exposition};
use crate::shell::clients::session::Session;
use crate::shell::os::clock;
use crate::shell::peers::link::response_bytes;
use crate::shell::telemetry::samples::{Sample, Samples};
use crate::shell::telemetry::slow::Slow;
use isx_core::input::SessionId;
use isx_core::shares::Held;
use isx_protocol::inbox::InboxQuery;
use isx_protocol::inspection::{SLOW_MS, SlowRequest};
use isx_protocol::key::Position;
use isx_protocol::request::{NodeStatus, Request, RequestFrame, Response};
use isx_protocol::target::Target;
use isx_state::time::{Span, Time};

/// What only the driver counts.
pub(super) struct Measured {
    requests: Requests,
    timeline: Timeline,
    /// How long requests waited for their turn.
    queue: Histogram,
    /// The last wait for a turn, and the last time until an answer.
    waited: Observation,
    took: Observation,
    /// The service, the verb and the series of the last request, which are mostly those of the next one.
    last: Option<(String, &'static str, Series)>,
    /// Requests of the round under way, in order. Most reads are answered in their round and in this order, and never get into their
    /// session's table.
    begun: VecDeque<(SessionId, u64, Timed)>,
    /// `None` where sampling is switched off.
    pub(super) samples: Option<Samples>,
    pub(super) slow: Slow,
    /// When the round under way began.
    pub(super) round: Time,
    /// The latest look at the clock: one serves for all answers that leave together.
    pub(super) now: Time,
}

impl Measured {
    pub(super) fn new(config: &Config, now: Time) -> Self {
        Self {
            requests: Requests::default(),
            timeline: Timeline::new(now, clock::now_ms()),
            queue: Histogram::default(),
            waited: Observation::new(0),
            took: Observation::new(0),
            last: None,
            begun: VecDeque::new(),
            samples: config.sampling.then(|| Samples::new(now, fastrand::u64(..))),
            slow: Slow::default(),
            round: now,
            now,
        }
    }
}

/// A request that has no answer yet.
pub(super) struct Timed {
    series: Series,
    arrived: Time,
    /// When the core took it.
    served: Time,
    /// Its entity, if it is traffic that may be sampled.
    position: Option<Position>,
    bytes: u32,
    is_range: bool,
    is_write: bool,
    is_traffic: bool,
    /// It may wait for a worker, so its time says nothing about the node.
    waits: bool,
}

impl Timed {
    fn sample(&self, position: Position, response: &Response, now: Time) -> Sample {
        Sample {
            position,
            is_range: self.is_range,
            is_write: self.is_write,
            bytes: self.bytes.saturating_add(response_bytes(response) as u32),
            took_us: u32::try_from(micros(self.arrived, now)).unwrap_or(u32::MAX),
        }
    }
}

/// What callers hold of a node, under the names that it has for who monitors it.
const HELD: [(Held, &str, &str); 4] = [
    (
        Held::Requests,
        "isx_requests_pending",
        "Requests that the node has received and not yet answered.",
    ),
    (
        Held::RequestBytes,
        "isx_requests_pending_bytes",
        "Size of the requests that are not yet answered.",
    ),
    (
        Held::AnswerBytes,
        "isx_answers_unread_bytes",
        "Size of the answers that clients have not yet read.",
    ),
    (
        Held::Streams,
        "isx_streams_open",
        "Open QUIC streams of clients, and HTTP connections.",
    ),
];

impl Driver {
    /// A request's turn has come.
    pub(super) fn begins(
        &mut self,
        session: &Arc<Session>,
        frame: &RequestFrame,
        target: Target,
        (arrived, bytes): (Time, usize),
    ) {
        if !self.shared.config.request_metrics && !matches!(frame.request, Request::Metrics { .. }) {
            return;
        }
        let served = self.measured.round;
        self.measured.now = served;
        self.measured
            .queue
            .observe(self.measured.waited.set(micros(arrived, served)));
        let request = &frame.request;
        let (service, verb) = (service_of(request), verb_of(request));
        let series = match &self.measured.last {
            Some((of, last, series)) if std::ptr::eq(*last, verb) && of == service => *series,
            _ => self.series(service, verb),
        };
        let timed = Timed {
            series,
            arrived,
            served,
            position: match target {
                Target::Position(position) if self.measured.samples.is_some() && request.is_traffic() => Some(position),
                _ => None,
            },
            bytes: bytes as u32,
            is_range: matches!(
                request,
                Request::List { .. }
                    | Request::Changes { .. }
                    | Request::SearchHistory(_)
                    | Request::ListActivities { .. }
            ),
            is_write: request.is_remembered(),
            is_traffic: request.is_traffic(),
            waits: request.wait_ms() > 0,
        };
        self.measured.begun.push_back((session.id, frame.tag, timed));
    }

    fn series(&mut self, service: &str, verb: &'static str) -> Series {
        let mut is_own = true;
        let exists = || {
            is_own = self.node.map().find(&Position::new(service, "")).is_some();
            is_own
        };
        let series = self.measured.requests.series(service, verb, exists);
        // A service that is not there may be made.
        if is_own {
            let (of, last, its) = self.measured.last.get_or_insert_with(|| (String::new(), verb, series));
            service.clone_into(of);
            (*last, *its) = (verb, series);
        }
        series
    }

    /// What was noted of a request that is answered now.
    pub(super) fn take_timed(&mut self, session: SessionId, tag: u64) -> Option<Timed> {
        let is_it = |(of, its, _): &mut (SessionId, u64, Timed)| (*of, *its) == (session, tag);
        if let Some((.., timed)) = self.measured.begun.pop_front_if(is_it) {
            return Some(timed);
        }
        if let Some(timed) = self.sessions.get_mut(&session)?.timed.remove(&tag) {
            return Some(timed);
        }
        self.keep_begun();
        self.sessions.get_mut(&session)?.timed.remove(&tag)
    }

    /// The requests of this round that have no answer yet will get it later.
    pub(super) fn keep_begun(&mut self) {
        for (session, tag, timed) in self.measured.begun.drain(..) {
            if let Some(open) = self.sessions.get_mut(&session) {
                open.timed.insert(tag, timed);
            }
        }
    }

    /// Adds what only the shell knows to this lane's status.
    pub(super) fn complete_status(&mut self, status: &mut NodeStatus) {
        status.counters.extend(self.shared.counters.list());
        // A number that only grows is a connection that is not let go.
        let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
        status.counters.push(("shell.tasks".to_owned(), tasks as u64));
        status.waits = isx_core::waits::told(&self.waits().0);
        status.load = self.load();
        if self.shared.node.lane() > 0 {
            return;
        }
        status.certificate_ends_ms = self.shared.credentials.current().facts.validity.ends_ms;
        status
            .findings
            .extend(self.shared.credentials.findings(&self.shared.access));
        status.findings.extend(self.shared.peers.findings());
        status.findings.extend(self.shared.places.finding());
        status
            .findings
            .extend(self.shared.access.token_findings(clock::now_ms()));
        status.observations = self
            .shared
            .peers
            .observations()
            .iter()
            .chain(&self.shared.exits)
            .cloned()
            .chain(self.shared.attempts.observations())
            .chain(crate::shell::os::stalls::observation())
            .collect();
        status.findings.extend(self.address_finding(status.uptime_ms));
        status.gateway = self.shared.urls.iter().find(|url| url.starts_with("https:")).cloned();
    }

    /// A request is answered.
    pub(super) fn ends(&mut self, mut timed: Timed, session: &Session, response: &Response) {
        if session.is_http() && Outcome::after_retries(response).is_some() {
            return;
        }
        let took = self.measured.took.set(micros(timed.arrived, self.measured.now));
        let outcome = Outcome::of(response);
        self.measured.requests.add(timed.series, took, outcome);
        if timed.is_traffic && timed.waits && matches!(outcome, Outcome::Ok | Outcome::Refused) {
            self.measured.timeline.add_call(self.measured.now);
        } else if timed.is_traffic {
            self.measured
                .timeline
                .add(self.measured.now, timed.is_write, took, outcome);
        }
        if let Some(position) = timed.position.take() {
            self.sample(&timed, position, session, response);
        }
    }

    /// Counts an HTTP request whose attempts have all failed.
    pub(super) fn gave_up(&mut self, request: &Request, outcome: Outcome, took: Duration, now: Time) {
        if !self.shared.config.request_metrics {
            return;
        }
        let series = self.series(service_of(request), verb_of(request));
        let took = Observation::new(took.as_micros() as u64);
        self.measured.requests.add(series, &took, outcome);
        if request.is_traffic() {
            self.measured.timeline.add(now, request.is_remembered(), &took, outcome);
        }
    }

    /// Completes this lane's answer to a console's `StatusOf`.
    pub(super) fn add_timeline(&mut self, status: &mut NodeStatus) {
        if self.shared.config.request_metrics {
            status.timeline = Some(self.measured.timeline.report(self.measured.round));
        }
    }

    /// A copy of what this lane has measured.
    pub(super) fn figures(&self) -> Figures {
        let services = self.node.service_sizes().into_iter();
        let mut figures = Figures {
            handlers: self.node.handler_stats(),
            services: services.map(|(service, sizes)| (service.to_owned(), sizes)).collect(),
            ..Figures::default()
        };
        figures.requests.merge(&self.measured.requests);
        figures.queue.merge(&self.measured.queue);
        figures.log_sync.merge(&self.shared.counters.log_sync);
        figures.checkpoint.merge(&self.shared.counters.checkpoint);
        figures
    }

    pub(super) fn metrics(&self, status: &NodeStatus, figures: &Figures, format: Format) -> Response {
        let held = HELD.map(|(what, name, help)| (name, help, self.shared.accounts.total(what)));
        let sources = Sources {
            status,
            requests: &figures.requests,
            handlers: &figures.handlers,
            services: &figures.services,
            gateway_ends_ms: self
                .shared
                .credentials
                .current()
                .gateway
                .map(|validity| validity.ends_ms),
            queue: &figures.queue,
            log_sync: &figures.log_sync,
            checkpoint: &figures.checkpoint,
            authority_ends_ms: self.shared.credentials.current().authority.validity.ends_ms,
            clients: self.shared.places.clients(),
            held: &held,
            shards_without_quorum: self.node.shards_without_quorum(),
            snapshot_bytes: self.shared.copy_pace.taken.load(Ordering::Relaxed),
        };
        exposition(&sources, format)
    }

    fn sample(&mut self, timed: &Timed, position: Position, session: &Session, response: &Response) {
        let took = self.measured.now.since(timed.arrived);
        if took >= Span::millis(SLOW_MS) && !timed.waits {
            self.note_slow(timed, position.clone(), session);
        }
        if let Some(samples) = &mut self.measured.samples
            && samples.draws()
        {
            samples.add(timed.sample(position, response, self.measured.now), self.measured.now);
        }
    }

    fn note_slow(&mut self, timed: &Timed, position: Position, session: &Session) {
        let (
            Measured {
                slow,
                requests,
                round,
                now,
                ..
            },
            map,
        ) = (&mut self.measured, self.node.map());
        let shard = map
            .find(&position)
            .map(|shard| (shard.id, map.leader(shard.id).map(|(_, node)| node)));
        let waited = round.since(timed.served);
        let disk = match shard {
            Some((_, leader)) if timed.is_write && leader == Some(self.shared.node) => {
                slow.disk_time(timed.served, *now).min(waited)
            }
            _ => Span(0),
        };
        slow.add(SlowRequest {
            wall_ms: clock::now_ms(),
            position,
            verb: requests.verb(timed.series).to_owned(),
            who: session.principal.name.clone(),
            shard,
            queue_us: timed.served.since(timed.arrived).0 / 1_000,
            disk_us: disk.0 / 1_000,
            raft_us: (waited.0 - disk.0) / 1_000,
            apply_us: now.since(*round).0 / 1_000,
        });
    }
}

fn micros(from: Time, to: Time) -> u64 {
    to.since(from).0 / 1_000
}

/// The label `verb`. Requests that wait have their own, so that they do not distort the latencies of others.
fn verb_of(request: &Request) -> &'static str {
    match request {
        Request::Inbox { query, .. } => match query {
            InboxQuery::Reply { .. } => "reply",
            InboxQuery::Extend { .. } => "extend",
            InboxQuery::Show { .. }
            | InboxQuery::IsQueued { .. }
            | InboxQuery::Progress { .. }
            | InboxQuery::Journal { .. } => request.counter(),
        },
        _ => request.counter(),
    }
}

/// The service whose traffic a request is part of; empty: none's.
fn service_of(request: &Request) -> &str {
    match request {
        Request::Get { service, .. }
        | Request::Children { service, .. }
        | Request::History { service, .. }
        | Request::Retained { service, .. }
        | Request::Inbox { service, .. } => service,
        Request::Write { write, .. } => &write.service,
        Request::List { from, .. } => from.parts().0,
        Request::SearchHistory(search) => search.from.parts().0,
        Request::Changes { ranges, .. } => ranges.first().map_or("", |first| first.range.service()),
        _ => "",
    }
}
