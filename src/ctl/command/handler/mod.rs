//! `isxctl handler`: the backlog of each handler, and its parked messages.
mod list;
pub(crate) mod parked;
pub(crate) mod rates;
mod resolve;

use std::fmt;
use std::str::FromStr;

use clap::{Args, Subcommand};

use crate::args::Limit;
use crate::command::entity::children::schema_of;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Services;
use crate::render::shell::command;
use crate::render::table::Cell;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{HandlerName, InboxSummary};
use isx_protocol::key::check_service;

/// Verbs on handlers.
#[derive(Debug, Clone, Subcommand)]
#[non_exhaustive]
pub enum HandlerCommand {
    /// List handlers with their backlog, workers and last error
    #[command(
        before_help = "Examples:\n  isxctl handler list\n  isxctl handler list order -o wide",
        after_help = "Columns:
  WAITING  messages that are neither handled nor parked, including those that are running
  RUNNING  entities that are leased to workers
  PARKED   messages that have used up their attempts
  OLDEST   age of the oldest message that is next in its inbox and not parked
  WORKER   whether a worker has pulled in the last 5 seconds, or holds a lease"
    )]
    List {
        /// Show only this service's handlers
        service: Option<String>,
    },
    /// List the entities that have parked messages
    #[command(before_help = "Examples:\n  isxctl handler parked order\n  isxctl handler parked order.pay --prefix eu-")]
    Parked {
        /// One handler, or all handlers of a service
        #[arg(value_name = "SERVICE[.HANDLER]")]
        target: Target,
        /// Include only keys with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
        /// How many rows.
        #[command(flatten)]
        limit: Limit,
    },
    /// Give parked messages a new set of attempts
    #[command(
        before_help = "Examples:\n  isxctl handler retry order.pay\n  isxctl handler retry order --key o-1",
        after_help = "With --key, a message that waits for its next attempt is also retried at once."
    )]
    Retry(Group),
    /// Refuse parked messages without running them
    #[command(
        before_help = "Examples:\n  isxctl handler skip order.pay --prefix test- --dry-run\n  isxctl handler skip order.pay --key o-1 --yes",
        after_help = "Each caller or sender gets a refusal. With --id, the first message of an inbox is skipped even if it is not parked."
    )]
    Skip {
        /// Which messages.
        #[command(flatten)]
        group: Group,
        /// Also skip the messages that are not parked, of all handlers
        #[arg(long, conflicts_with = "id")]
        all: bool,
    },
}

/// The messages to retry or skip.
#[derive(Debug, Clone, Args)]
pub struct Group {
    /// One handler, or all handlers of a service
    #[arg(value_name = "SERVICE[.HANDLER]")]
    target: Target,
    /// Include only this entity's messages
    #[arg(long, conflicts_with = "prefix")]
    key: Option<String>,
    /// Include only this message, as the entity's `inbox` lists it
    #[arg(long, requires = "key", value_parser = |text: &str| text.parse().map(MessageId))]
    id: Option<MessageId>,
    /// Include only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
}

/// An argument of the type `RequestId` would count as the command's own request id.
#[derive(Debug, Clone, Copy)]
struct MessageId(RequestId);

/// `SERVICE` or `SERVICE.HANDLER`.
#[derive(Debug, Clone)]
pub struct Target {
    service: String,
    handler: Option<String>,
}

impl FromStr for Target {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.contains('.') {
            let HandlerName { service, handler } = text.parse()?;
            return Ok(Self {
                service,
                handler: Some(handler),
            });
        }
        check_service(text).map_err(|error| error.to_string())?;
        Ok(Self {
            service: text.to_owned(),
            handler: None,
        })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.service)?;
        self.handler.iter().try_for_each(|handler| write!(f, ".{handler}"))
    }
}

impl Target {
    fn includes(&self, handler: &str) -> bool {
        self.handler.as_ref().is_none_or(|wanted| wanted == handler)
    }

    fn parked_in(&self, inbox: &InboxSummary) -> u64 {
        let counts = inbox.handlers.iter().filter(|count| self.includes(&count.handler));
        counts.map(|count| count.parked).sum()
    }

    /// Call it only if no message was found: messages can outlive their handler's declaration.
    async fn check_declared(&self, client: &Client) -> Result<(), CtlError> {
        Services::of(&client.map().await?).find(&self.service)?;
        let Some(name) = &self.handler else { return Ok(()) };
        if schema_of(client, &self.service)
            .await?
            .is_some_and(|schema| schema.handler(name).is_some())
        {
            return Ok(());
        }
        let error = CtlError::new(exit::NOT_FOUND, format!("there is no handler `{self}`"));
        Err(error.next(command!("isxctl handler list {}", self.service)))
    }
}

pub(crate) async fn run(env: &Environment, command: HandlerCommand) -> Ended {
    let client = env.connect().await?;
    let ended = match command {
        HandlerCommand::List { service } => list::run(env, &client, service.as_deref()).await,
        HandlerCommand::Parked { target, prefix, limit } => parked::run(env, &client, &target, &prefix, limit).await,
        HandlerCommand::Retry(group) => resolve::run(env, &client, &group, resolve::Verb::Retry).await,
        HandlerCommand::Skip { group, all } => {
            let verb = if all { resolve::Verb::Clear } else { resolve::Verb::Skip };
            resolve::run(env, &client, &group, verb).await
        }
    };
    client.close().await;
    ended
}

/// A user's text, shortened for tables. Programs get all of it.
pub(crate) fn excerpt(text: &str) -> Cell {
    const CHARS_MAX: usize = 80;
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => (format!("{}...", &text[..end]), text).into(),
        None => Cell::or_dash(text),
    }
}
