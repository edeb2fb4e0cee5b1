//! `isxctl quota`.
use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};

use crate::args::size_within;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::ask;
use crate::render::table::{Cell, Listing};
use crate::render::text::size;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::RequestId;
use isx_protocol::operator::Order;
use isx_protocol::quota::{QuotaChange, QuotaStatus, RATE_MAX};
use isx_protocol::request::Request;

/// The verbs of `isxctl quota`.
#[derive(Debug, Clone, Subcommand)]
#[non_exhaustive]
pub enum QuotaCommand {
    /// List quotas and their usage
    List,
    /// Limit the size of a service, or the request rate of a user
    #[command(group = ArgGroup::new("limit").required(true))]
    Set {
        #[command(flatten)]
        subject: Subject,
        /// Most data of the service, such as 10GiB
        #[arg(long, value_name = "SIZE", value_parser = size_within(1..=1 << 60), group = "limit", conflicts_with = "user")]
        size: Option<u64>,
        /// Most requests per second of the user, over all nodes
        #[arg(long, value_name = "REQ/S", value_parser = clap::value_parser!(u32).range(1..=i64::from(RATE_MAX)), group = "limit", conflicts_with = "service")]
        rate: Option<u32>,
    },
    /// Remove a quota
    Rm(Subject),
}

/// Whose quota it is.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = false)]
pub struct Subject {
    /// Service name
    #[arg(long)]
    service: Option<String>,
    /// User name
    #[arg(long)]
    user: Option<String>,
}

pub(crate) async fn run(env: &Environment, command: QuotaCommand) -> Ended {
    let client = env.connect().await?;
    let (subject, bytes, rate) = match command {
        QuotaCommand::List => {
            let status = status(&client).await?;
            return list(env, &status, has_scope(&client).await?);
        }
        QuotaCommand::Set { subject, size, rate } => (subject, size, rate),
        QuotaCommand::Rm(subject) => (subject, None, None),
    };
    let (service, user) = (subject.service.clone(), subject.user.clone().unwrap_or_default());
    let change = service.map_or(QuotaChange::Rate { user, rate }, |service| QuotaChange::Bytes {
        service,
        bytes,
    });
    let (order, id) = (Order::SetQuota(change.clone()), RequestId::random());
    ask(
        &client,
        Request::Order {
            order,
            id,
            dry_run: false,
        },
    )
    .await?;
    let document = json!({
        "schema": "isx.quota.set/1", "service": subject.service, "user": subject.user, "bytes": bytes, "requestsPerSecond": rate,
    });
    env.print_either(&document, &format!("{change}\n"))
}

async fn has_scope(client: &Client) -> Result<bool, CtlError> {
    let Err(error) = client.request(Request::ShowSettings).await else {
        return Ok(false);
    };
    match error.wire().map(|error| error.code) {
        Some(Code::Forbidden) => Ok(true),
        _ => Err(error.into()),
    }
}

pub(crate) async fn status(client: &Client) -> Result<QuotaStatus, CtlError> {
    Ok(client.request(ask::quotas()).await?)
}

/// A line such as `1.2 GiB of 10 GiB`, and the same as JSON. `None` if the service has no quota.
pub(crate) fn describe(status: &QuotaStatus, service: &str) -> Option<(String, Value)> {
    let (quota, used) = (*status.quotas.bytes.get(service)?, status.used.get(service).copied());
    let text = match used {
        None => format!("{}; its usage is not measured yet", size(quota)),
        Some(used) if used >= quota => format!(
            "{} of {}: writes other than deletes are refused",
            size(used),
            size(quota)
        ),
        Some(used) => format!("{} of {}", size(used), size(quota)),
    };
    Some((
        text,
        json!({"bytes": quota, "usedBytes": used, "full": status.is_full(service)}),
    ))
}

fn list(env: &Environment, status: &QuotaStatus, has_scope: bool) -> Ended {
    if has_scope {
        env.say_even_if_quiet("only the quotas of services that are wholly in your scope are listed");
    }
    let bytes = |bytes: u64| Cell::from((size(bytes), bytes));
    let services = status.quotas.bytes.iter().map(|(name, &quota)| {
        let used = status.used.get(name).map(|&used| (size(used), used));
        (name, "service", bytes(quota), Cell::from(used))
    });
    let users = status.quotas.rates.iter().map(|(name, &rate)| {
        let limit = Cell::from((format!("{rate} req/s"), rate));
        (name, "user", limit, Cell::from(None::<u64>))
    });
    let mut listing = Listing::new("isx.quota.list/1")
        .column("NAME", "name", |(name, ..): &(&String, &str, Cell, Cell)| {
            name.to_string()
        })
        .column("KIND", "kind", |(_, kind, ..)| kind.to_string())
        .column("LIMIT", "limit", |(_, _, limit, _)| limit.clone())
        .column("USED", "used", |(.., used)| used.clone())
        .with(services.chain(users));
    listing.about.push(("complete", json!(!has_scope)));
    env.print_listing(&listing)
}
