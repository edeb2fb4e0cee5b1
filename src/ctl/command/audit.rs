//! Who did what from where.
use std::time::Duration;

use clap::Args;

use crate::args::span;
use crate::environment::{Ended, Environment};
use crate::render::table::Listing;
use crate::render::text::{dash, now_ms, timestamp};
use isx_protocol::ask;
use isx_protocol::audit::{AUDIT_KEPT, AuditEntry, Outcome};

/// Which entries.
#[derive(Debug, Clone, Args)]
pub struct AuditArgs {
    /// Show the latest COUNT entries
    #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=AUDIT_KEPT as i64))]
    limit: u32,
    /// Show only entries newer than this
    #[arg(long, value_name = "SPAN", value_parser = span)]
    since: Option<Duration>,
    /// Show only requests by this principal
    #[arg(long, value_name = "NAME")]
    who: Option<String>,
    /// Show only requests that were refused or whose outcome is unknown
    #[arg(long)]
    refused: bool,
}

pub(crate) async fn run(env: &Environment, args: AuditArgs) -> Ended {
    let client = env.connect().await?;
    // What is filtered here must not hide older entries that would pass.
    let limit = if args.who.is_some() || args.refused {
        AUDIT_KEPT as u32
    } else {
        // One more than is shown tells that there are more.
        (args.limit + 1).min(AUDIT_KEPT as u32)
    };
    let entries = client.request(ask::audit(limit)).await?;
    client.close().await;
    let since_ms = args
        .since
        .map_or(0, |since| now_ms().saturating_sub(since.as_millis() as u64));
    let wanted = |entry: &&AuditEntry| {
        entry.wall_ms >= since_ms
            && args.who.as_ref().is_none_or(|who| *who == entry.who)
            && (!args.refused || entry.outcome() != Outcome::Done)
    };
    let entries: Vec<&AuditEntry> = entries.iter().filter(wanted).collect();
    let older = entries.len().saturating_sub(args.limit as usize);
    let entries = &entries[older..];
    let shown = |text: &str| (dash(&text.escape_debug().to_string()), text.to_owned());
    let mut listing = Listing::new("isx.audit/1")
        .kept(&["DID", "OUTCOME"])
        .column("TIME", "time", |entry: &AuditEntry| timestamp(entry.wall_ms))
        .column("WHO", "who", |entry| shown(&entry.who))
        .column("ROLE", "role", role)
        .column("FROM", "from", |entry| entry.from.map(|from| from.to_string()))
        .column("DID", "call", |entry| {
            (shown(command_of(&entry.call)).0, entry.call.clone())
        })
        .column("ABOUT", "about", |entry| shown(&entry.about))
        .column("OUTCOME", "outcome", |entry| {
            let word = match entry.outcome() {
                Outcome::Done => "done",
                Outcome::Refused => "refused",
                Outcome::Unknown => "unknown",
            };
            match entry.times {
                times if entry.call == isx_protocol::audit::DELETES => (format!("{times} deleted"), word),
                _ => (entry.to_string(), word),
            }
        })
        .wide("TIMES", "times", |entry| entry.times)
        .wide("NODE", "node", |entry| entry.node.to_string())
        .json("error", |entry| entry.error.map(|code| code.to_string()))
        .json_order(&[
            "time", "node", "who", "role", "from", "call", "about", "outcome", "error", "times",
        ])
        .with(entries.iter().copied());
    if older > 0 {
        let all = AUDIT_KEPT.to_string();
        listing.next.push(env.again(&["--limit="], &["--limit", &all]));
    }
    let ended = env.print_listing(&listing)?;
    if let Some(again) = listing.next.first() {
        env.say(&format!("there are older ones: {again}"));
    }
    Ok(ended)
}

fn role(entry: &AuditEntry) -> String {
    format!("{:?}", entry.role).to_lowercase()
}

/// What an operator types for a request. JSON keeps the request's name.
fn command_of(call: &str) -> &str {
    match call {
        "HoldShard" => "shard freeze/thaw",
        "TransferLeader" => "shard lead",
        "StartOp" => "op start",
        "ControlOp" => "op control",
        "ChangeNode" => "node change",
        "SetSettings" => "cluster set",
        "SetService" => "service set",
        "CreateService" => "service create",
        "DropService" => "service drop",
        "SetSchemas" => "schema apply",
        other => other,
    }
}
