//! How long requests of callers take, and what is told of it.
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::Driver;
use crate::metrics::{Format, Histogram, Requests, Series, Sources, exposition};

use crate::shell::session::Session;
use isx_core::shares::Held;
use isx_core::time::{Clock, Time};
use isx_protocol::key::Position;
use isx_protocol::request::{Request, RequestFrame, Response};

/// What only the driver counts.
#[derive(Default)]
pub(super) struct Measured {
    requests: Requests,
    /// How long requests waited for their turn.
    queue: Histogram,
    /// The latest look at the clock: one serves for all answers that leave together.
    pub(super) now: Time,
}

/// A request that has no answer yet.
pub(super) struct Timed {
    series: Series,
    arrived: Time,
    wants_metrics: Option<Format>,
}

/// What callers hold of a node, under the names that it has for who monitors it.
const HELD: [(Held, &str, &str); 4] = [
    (Held::Requests, "isx_requests_pending", "Requests without an answer."),
    (Held::RequestBytes, "isx_requests_pending_bytes", "What these take."),
    (
        Held::AnswerBytes,
        "isx_answers_unread_bytes",
        "Answers that callers have not read.",
    ),
    (
        Held::Streams,
        "isx_streams_open",
        "Streams of callers, and connections over HTTP.",
    ),
];

impl Driver {
    /// A request's turn has come.
    pub(super) fn begins(&mut self, session: &Arc<Session>, frame: &RequestFrame, arrived: Time, clock: Clock) {
        let wants_metrics = match frame.request {
            Request::Metrics => Some(Format::Text),
            Request::MetricsProtobuf => Some(Format::Protobuf),
            _ if self.shared.times_requests => None,
            _ => return,
        };
        self.measured.now = clock.now;
        self.measured.queue.add(span(arrived, clock.now));
        let Some(open) = self.sessions.get_mut(&session.id) else {
            return;
        };
        let request = &frame.request;
        let service = service_of(request);
        let exists = || self.node.map().find(&Position::new(service, "")).is_some();
        let series = self.measured.requests.series(service, request.counter(), exists);
        let timed = Timed {
            series,
            arrived,
            wants_metrics,
        };
        open.timed.insert(frame.tag, timed);
    }

    /// Adds what only the shell knows to this node's status.
    pub(super) fn complete_status(&self, response: &mut Response) {
        if let Response::Status(status) = response
            && status.node == self.shared.node
        {
            status.counters.extend(self.shared.counters.list());
            // A number that only grows is a connection that is not let go.
            let tasks = tokio::runtime::Handle::current().metrics().num_alive_tasks();
            status.counters.push(("shell.tasks".to_owned(), tasks as u64));
            status.certificate_ends_ms = self.shared.credentials.current().facts.validity.ends_ms;
            status.findings.extend(self.shared.credentials.findings());
        }
    }

    /// A request is answered.
    pub(super) fn ends(&mut self, timed: Timed, response: Response) -> Response {
        self.measured
            .requests
            .add(timed.series, span(timed.arrived, self.measured.now), &response);
        let (Response::Status(status), Some(format)) = (&response, timed.wants_metrics) else {
            return response;
        };
        let counters = &self.shared.counters;
        let held = HELD.map(|(what, name, help)| (name, help, self.shared.accounts.total(what)));
        let sources = Sources {
            status,
            requests: &self.measured.requests,
            queue: &self.measured.queue,
            log_sync: &counters.log_sync,
            checkpoint: &counters.checkpoint,
            authority_ends_ms: self.shared.credentials.current().authority.validity.ends_ms,
            clients: self.shared.places.clients(),
            held: &held,
            snapshot_bytes: self.shared.copy_pace.taken.load(Ordering::Relaxed),
        };
        exposition(&sources, format)
    }
}

fn span(from: Time, to: Time) -> Duration {
    Duration::from_nanos(to.since(from).0)
}

/// The service whose traffic a request is part of; empty: none's.
fn service_of(request: &Request) -> &str {
    match request {
        Request::Get { service, .. } | Request::Children { service, .. } | Request::History { service, .. } => service,
        Request::Write(write) | Request::TracedWrite(write, _) | Request::TryWrite(write) => &write.service,
        Request::List { from, .. } => from.parts().0,
        Request::Changes { ranges, .. } => ranges.first().map_or("", |first| first.range.service()),
        _ => "",
    }
}
