//! Answers that describe a whole host: lane 0 asks each of the other lanes for its part, and adds them up.
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::Driver;
use crate::metrics::{Figures, Format};
use crate::shell::inbox::Report;
use crate::shell::lanes::{fold, merge};
use crate::shell::os::clock;
use isx_core::input::SessionId;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::inbox::InboxResponse;
use isx_protocol::inspection::Topic;
use isx_protocol::message::Message;
use isx_protocol::request::{Request, Response};

/// How long lane 0 waits for the others.
const TIMEOUT: Duration = Duration::from_secs(2);

/// Who waits for an answer: a session with its tag, or a peer with the id of its forwarded request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Recipient {
    Caller(SessionId, u64),
    Peer(NodeId, u64),
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Survey {
    Status { with_timeline: bool },
    Metrics(Format),
    Handlers,
    Inspect(Topic),
}

/// One lane's answer.
struct Part {
    response: Response,
    figures: Option<Box<Figures>>,
}

impl Driver {
    /// Remembers a request whose answer has to cover the whole host.
    pub(super) fn note_survey(&mut self, recipient: Recipient, request: &Request) {
        let survey = match *request {
            Request::Status => Survey::Status { with_timeline: false },
            Request::StatusOf(node) if node == self.shared.node => Survey::Status { with_timeline: true },
            Request::Metrics { protobuf: false } => Survey::Metrics(Format::Text),
            Request::Metrics { protobuf: true } => Survey::Metrics(Format::Protobuf),
            Request::HandlerStats(node) if node == self.shared.node => Survey::Handlers,
            Request::Inspect(topic @ (Topic::Traffic { .. } | Topic::Slow)) => Survey::Inspect(topic),
            _ => return,
        };
        self.surveys.insert(recipient, survey);
    }

    pub(super) fn take_survey(&mut self, recipient: Recipient) -> Option<Survey> {
        match self.surveys.is_empty() {
            true => None,
            false => self.surveys.remove(&recipient),
        }
    }

    /// Completes this lane's answer, and sends it. With other lanes, that happens in a later round.
    pub(super) fn survey(&mut self, survey: Survey, response: Response, recipient: Recipient) {
        if matches!(response, Response::Error(_)) {
            return self.reply_to(recipient, response);
        }
        let own = self.complete(survey, response);
        if self.shared.node.lane() > 0 || self.shared.lanes.threads() == 1 {
            return self.finish_survey(survey, own, Vec::new(), recipient);
        }
        let pending = Vec::from_iter(self.shared.lanes.others().map(|lane| {
            let (sender, part) = oneshot::channel();
            lane.inbox.push(Report::Run(Box::new(move |driver| {
                drop(sender.send(driver.part(survey)))
            })));
            (lane.node.lane(), part)
        }));
        let (inbox, deadline) = (self.shared.inbox.clone(), Instant::now() + TIMEOUT);
        tokio::spawn(async move {
            let mut parts = Vec::new();
            for (lane, part) in pending {
                match timeout_at(deadline, part).await {
                    Ok(Ok(part)) => parts.push((lane, Some(part))),
                    // The lane has stopped.
                    Ok(Err(_)) => {}
                    Err(_) => parts.push((lane, None)),
                }
            }
            inbox.push(Report::Run(Box::new(move |driver| {
                driver.finish_survey(survey, own, parts, recipient)
            })));
        });
    }

    fn part(&mut self, survey: Survey) -> Part {
        let response = match survey {
            Survey::Status { .. } | Survey::Metrics(_) => Response::Status(Box::new(self.node.status())),
            Survey::Handlers => InboxResponse::Stats(self.node.handler_stats()).into(),
            Survey::Inspect(topic) => self.inspect(topic, clock::now()),
        };
        self.complete(survey, response)
    }

    fn complete(&mut self, survey: Survey, mut response: Response) -> Part {
        if let Response::Status(status) = &mut response {
            self.complete_status(status);
            if matches!(survey, Survey::Status { with_timeline: true }) {
                self.add_timeline(status);
            }
        }
        let figures = matches!(survey, Survey::Metrics(_)).then(|| Box::new(self.figures()));
        Part { response, figures }
    }

    fn finish_survey(&mut self, survey: Survey, mut own: Part, parts: Vec<(u32, Option<Part>)>, recipient: Recipient) {
        let mut responses = Vec::new();
        for (lane, part) in parts {
            // A sum without this lane would be wrong. A node that does not answer is a case that every command knows.
            let Some(Part { response, figures }) = part else {
                let text = format!("lane {lane} of {} did not answer within {TIMEOUT:?}", self.shared.node);
                return self.reply_to(recipient, Response::Error(WireError::new(Code::NotServing, text)));
            };
            responses.push(response);
            if let Some((sum, figures)) = own.figures.as_mut().zip(figures) {
                sum.merge(*figures);
            }
        }
        merge::responses(&self.shared.lanes, &mut own.response, responses);
        if own.figures.is_some() {
            fold::response(&mut own.response);
        }
        let response = match (survey, &own.response, &own.figures) {
            (Survey::Metrics(format), Response::Status(status), Some(figures)) => self.metrics(status, figures, format),
            _ => own.response,
        };
        self.reply_to(recipient, response);
    }

    fn reply_to(&mut self, recipient: Recipient, response: Response) {
        match recipient {
            Recipient::Caller(session, tag) => self.deliver(session, tag, response, None),
            Recipient::Peer(to, id) => {
                self.sends.entry(to).or_default().push(Message::ForwardReply {
                    id,
                    response,
                    hint: None,
                });
            }
        }
    }
}
