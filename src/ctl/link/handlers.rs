//! Reads the figures of handlers from the nodes, and inboxes from their shards.
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Cluster, why};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::render::shell::command;
use isx_client::{Client, ClientError};
pub(crate) use isx_health::Handlers;
use isx_protocol::ask;
use isx_protocol::change::prefix_range;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{InboxSummary, InboxView, LIST_MAX};
use isx_protocol::key::KeyOrder;

impl Cluster {
    /// Asks the nodes that answered before.
    pub(crate) async fn ask_handlers(&mut self, env: &Environment, client: &Client) {
        let (mut handlers, patience) = (Handlers::default(), self.patience(env));
        let relayed = &self.relayed;
        let asked = self.answered.keys().map(|&node| async move {
            let via = relayed.get(&node).map_or(node, |relay| relay.via);
            (node, timeout(patience, client.ask(via, ask::handler_stats(node))).await)
        });
        for (node, answer) in join_all(asked).await {
            let failure = match answer {
                Ok(Ok(stats)) => {
                    handlers.by_node.insert(node, stats);
                    continue;
                }
                Ok(Err(error)) => why(error),
                Err(_) => "no answer in time".to_owned(),
            };
            handlers.unanswered.insert(node, failure);
        }
        self.handlers = handlers;
    }
}

pub(super) fn has_code(error: &ClientError, code: Code) -> bool {
    error.wire().is_some_and(|error| error.code == code)
}

/// An entity's timers and inbox, with at most `limit` messages.
pub(crate) async fn inbox(client: &Client, service: &str, key: &str, limit: u32) -> Result<InboxView, CtlError> {
    Ok(client.request(ask::inbox(service, key, limit)).await?)
}

/// What the first message of an inbox is doing. `None` if it has left, or if the shard cannot say.
pub(crate) async fn progress(client: &Client, service: &str, key: &str, id: RequestId) -> Option<String> {
    Some(client.request(ask::progress(service, key, id)).await.ok()??.cause)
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

/// Visits the inboxes whose keys start with `prefix`, until `visit` returns false.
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
        let (items, next) = client
            .request(ask::list_inboxes(from, range.end.clone(), only_parked, LIST_MAX))
            .await?;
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
