//! `handler parked`.
use super::{Target, excerpt};
use crate::args::Limit;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::handlers::each_inbox;
use crate::render::table::{Cell, Listing};
use crate::render::text::{counted, timestamp};
use isx_client::Client;
use isx_protocol::inbox::InboxSummary;

/// The inboxes that have parked messages of the target.
pub(super) async fn find(client: &Client, target: &Target, prefix: &str) -> Result<Vec<InboxSummary>, CtlError> {
    let mut found = Vec::new();
    let keep = |inbox: InboxSummary| {
        if target.parked_in(&inbox) > 0 {
            found.push(inbox);
        }
        true
    };
    each_inbox(client, (&target.service, prefix), true, keep).await?;
    if found.is_empty() {
        target.check_declared(client).await?;
    }
    Ok(found)
}

pub(super) async fn run(env: &Environment, client: &Client, target: &Target, prefix: &str, limit: Limit) -> Ended {
    let found = find(client, target, prefix).await?;
    let handlers = |inbox: &InboxSummary| {
        let counts = inbox
            .handlers
            .iter()
            .filter(|count| count.parked > 0 && target.includes(&count.handler));
        Vec::from_iter(counts.map(|count| count.handler.clone()))
    };
    // The inbox's last error may come from a handler that has nothing parked.
    let error = |inbox: &InboxSummary| {
        inbox
            .last_error
            .clone()
            .filter(|error| handlers(inbox).contains(&error.handler))
    };
    let mut listing = Listing::new("isx.handler.parked/1")
        .column("KEY", "key", |inbox: &InboxSummary| Cell::or_dash(&inbox.key))
        .column("HANDLERS", "handlers", |inbox| {
            let names = handlers(inbox);
            (names.join(","), names)
        })
        .column("PARKED", "parked", |inbox| target.parked_in(inbox))
        .column("BLOCKED", "blocked", blocked)
        .column("LAST ERROR", "lastError", |inbox| {
            error(inbox).map(|error| excerpt(&error.text))
        })
        .wide("ERROR TIME", "lastErrorAt", |inbox| {
            error(inbox).map(|error| timestamp(error.wall_ms))
        })
        .with(&found);
    listing.about.push(("service", target.service.clone().into()));
    let parked: u64 = found.iter().map(|inbox| target.parked_in(inbox)).sum();
    let mut summary = format!("{target}: {}", counted(parked as usize, "parked message"));
    if parked == 0 {
        summary += "; `isxctl activity list --parked` shows refused messages, also those of timers";
    }
    env.print_summed_up(&mut listing, limit, &summary)
}

/// The messages that wait behind a parked one.
pub(crate) fn blocked(inbox: &InboxSummary) -> u64 {
    match &inbox.front {
        Some(front) if front.is_parked => inbox
            .messages
            .saturating_sub(inbox.handlers.iter().map(|count| count.parked).sum()),
        _ => 0,
    }
}
