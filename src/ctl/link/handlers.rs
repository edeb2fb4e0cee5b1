//! Reads the figures of handlers from the nodes, and inboxes from their shards.
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Cluster, unexpected, why};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::render::shell::command;
use isx_client::{Client, ClientError};
pub(crate) use isx_health::Handlers;
use isx_protocol::change::prefix_range;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{InboxQuery, InboxResponse, InboxSummary, InboxView, LIST_MAX};
use isx_protocol::key::KeyOrder;
use isx_protocol::level::{self, NodeLevels};
use isx_protocol::request::{Request, Response};

impl Cluster {
    /// Asks the nodes that answered before, if their level has handlers.
    pub(crate) async fn ask_handlers(&mut self, env: &Environment, client: &Client) {
        let (mut handlers, patience) = (Handlers::default(), self.patience(env));
        let mut forbidden = None;
        let nodes = self
            .answered
            .iter()
            .filter(|(_, status)| NodeLevels::of(status).active >= level::HANDLERS);
        let relayed = &self.relayed;
        let asked = nodes.map(|(&node, _)| async move {
            let via = relayed.get(&node).map_or(node, |relay| relay.via);
            (
                node,
                timeout(patience, client.ask(via, Request::HandlerStats(node))).await,
            )
        });
        for (node, answer) in join_all(asked).await {
            let failure = match answer {
                Ok(Ok(response)) => match inbox_response(response) {
                    Ok(InboxResponse::Stats(stats)) => {
                        handlers.by_node.insert(node, stats);
                        continue;
                    }
                    _ => unexpected().message,
                },
                Ok(Err(error)) if has_code(&error, Code::ProtocolVersion) => continue,
                Ok(Err(error)) if has_code(&error, Code::Forbidden) => {
                    forbidden = Some(error.into());
                    continue;
                }
                Ok(Err(error)) => why(error),
                Err(_) => "no answer in time".to_owned(),
            };
            handlers.unanswered.insert(node, failure);
        }
        (self.handlers, self.handlers_forbidden) = (handlers, forbidden);
    }
}

pub(super) fn has_code(error: &ClientError, code: Code) -> bool {
    error.wire().is_some_and(|error| error.code == code)
}

pub(crate) fn inbox_response(response: Response) -> Result<InboxResponse, CtlError> {
    match response {
        Response::Inbox(response) => Ok(*response),
        _ => Err(unexpected()),
    }
}

pub(crate) fn query(service: &str, key: &str, query: InboxQuery) -> Request {
    Request::Inbox {
        service: service.to_owned(),
        key: key.to_owned(),
        query,
    }
}

/// An entity's timers and inbox, with at most `limit` messages. Empty at feature level 1.
pub(crate) async fn inbox(client: &Client, service: &str, key: &str, limit: u32) -> Result<InboxView, CtlError> {
    match client.request(query(service, key, InboxQuery::Show { limit })).await {
        Err(error) if has_code(&error, Code::ProtocolVersion) => Ok(InboxView::default()),
        answer => match inbox_response(answer?)? {
            InboxResponse::View(view) => Ok(view),
            _ => Err(unexpected()),
        },
    }
}

/// What the first message of an inbox is doing. `None` if it has left, or if the shard cannot say, as below feature level 3.
pub(crate) async fn progress(client: &Client, service: &str, key: &str, id: RequestId) -> Option<String> {
    let answer = client.request(query(service, key, InboxQuery::Progress { request: id }));
    match inbox_response(answer.await.ok()?) {
        Ok(InboxResponse::Progress(progress)) => progress.map(|progress| progress.cause),
        _ => None,
    }
}

/// Refuses a user whose scope has only a part of the service. The nodes omit such a service's figures, which would look like zeros.
/// An error with another exit code than `NOT_ALLOWED` means that the scope is unknown.
pub(crate) async fn require_whole_service(client: &Client, service: &str) -> Result<(), CtlError> {
    match each_inbox(client, (service, ""), true, |_| false).await {
        Err(error) if error.exit == crate::exit::NOT_ALLOWED => {
            Err(error.next(command!("isxctl why {}/KEY   explains one entity", service)))
        }
        Err(error) if error.exit == crate::exit::NOT_FOUND => Ok(()),
        result => result,
    }
}

/// Visits the inboxes whose keys start with `prefix`, until `visit` returns false. There are none at feature level 1.
pub(crate) async fn each_inbox(
    client: &Client,
    (service, prefix): (&str, &str),
    only_parked: bool,
    mut visit: impl FnMut(InboxSummary) -> bool,
) -> Result<(), CtlError> {
    let shards = client.cached_map().shards;
    let is_ordered = shards
        .iter()
        .any(|shard| shard.range.service() == service && shard.range.order() == KeyOrder::Ordered);
    let range = prefix_range(service, if is_ordered { prefix } else { "" });
    let mut start = Some(range.start);
    while let Some(from) = start {
        let request = Request::ListInboxes {
            from,
            to: range.end.clone(),
            only_parked,
            limit: LIST_MAX,
        };
        let response = match client.request(request).await {
            Err(error) if has_code(&error, Code::ProtocolVersion) => break,
            answer => inbox_response(answer?)?,
        };
        let InboxResponse::Listed { items, next } = response else {
            return Err(unexpected());
        };
        if !items
            .into_iter()
            .filter(|item| item.key.starts_with(prefix))
            .all(&mut visit)
        {
            break;
        }
        start = next;
    }
    Ok(())
}
