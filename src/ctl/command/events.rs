//! `isxctl events`: what happened, when, and on whose order.
use std::time::Duration;

use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser as _};

use crate::args::span;
use crate::environment::{Ended, Environment};
use crate::exit;
use crate::link::inspect::events;
use crate::render::advice::wait_of;
use crate::render::event::describe;
use crate::render::table::{Cell, Listing, Rows};
use crate::render::text::{dash, now_ms, timestamp};
use crate::render::visible::cell;
use isx_client::Client;
use isx_protocol::events::{ClusterEvent, EVENTS_TOLD_MAX, EventFilter, EventKind};

/// Which events.
#[derive(Debug, Clone, Args)]
pub struct EventsArgs {
    /// Show only entries newer than this
    #[arg(long, value_name = "SPAN", value_parser = span)]
    since: Option<Duration>,
    /// Show only events about this node, shard, operation, principal, setting or code
    #[arg(long, value_name = "OBJECT")]
    about: Option<String>,
    /// Show only events of these kinds
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(EventKind::WORDS.map(|(_, word)| word)).map(kind_of))]
    kind: Vec<EventKind>,
    /// Show the latest COUNT events
    #[arg(long, value_name = "COUNT", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=i64::from(EVENTS_TOLD_MAX)))]
    limit: u32,
    /// Stream new events until interrupted
    #[arg(long)]
    follow: bool,
}

fn kind_of(word: String) -> EventKind {
    let found = EventKind::WORDS.iter().find(|(_, known)| *known == word);
    found.expect("the parser knows these words only").0
}

/// Events bear the time of the node that saw them, and reach the directory up to so much later. Unit: ms.
const LATE_MS: u64 = 60_000;
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

fn listing() -> Listing<'static, ClusterEvent> {
    Listing::new("isx.events/1")
        .kept(&["WHAT"])
        .column("TIME", "time", |event: &ClusterEvent| timestamp(event.wall_ms))
        .column("KIND", "kind", |event| event.kind.word())
        .column("OBJECT", "object", |event| Cell::or_dash(&event.object))
        .column("WHO", "who", |event| Cell::or_dash(&event.who))
        .column("WHAT", "what", |event| (describe(event), event.what.clone()))
        .column("OP", "op", |event| event.op.map(|op| op.to_string()))
        .column("BECAUSE", "because", |event| Cell::or_dash(&event.because))
}

/// As a table, for a bundle.
pub(crate) fn text(all: &[ClusterEvent]) -> String {
    all.iter().map(line).collect()
}

fn line(event: &ClusterEvent) -> String {
    let (time, kind, object, who) = (
        timestamp(event.wall_ms),
        event.kind.word(),
        dash(&event.object),
        dash(&event.who),
    );
    let op = event.op.map(|op| op.to_string()).unwrap_or_default();
    let text = format!(
        "{time}  {kind:8} {object:12} {who:8} {}  {op}  {}",
        describe(event),
        event.because
    );
    format!("{}\n", cell(text.trim_end()))
}

pub(crate) async fn run(env: &Environment, args: EventsArgs) -> Ended {
    let client = env.connect().await?;
    // The directory knows nodes by their ids.
    let nodes = client.cached_map().nodes;
    let id_of = |name: String| {
        nodes
            .iter()
            .find(|node| node.name == name)
            .map_or(name, |node| node.id.to_string())
    };
    let filter = EventFilter {
        since_ms: args
            .since
            .map_or(0, |since| now_ms().saturating_sub(since.as_millis() as u64)),
        about: args
            .about
            .map(|name| wait_of(&name).map_or_else(|| id_of(name), |wait| wait.word().to_owned())),
        kinds: args.kind,
        limit: EVENTS_TOLD_MAX,
    };
    let all = events(&client, filter.clone()).await?;
    if args.follow {
        print_lines(env, all[all.len().saturating_sub(args.limit as usize)..].iter())?;
        return tokio::select! {
            ended = follow(env, &client, filter, all) => ended,
            _ = tokio::signal::ctrl_c() => Ok(exit::OK),
        };
    }
    client.close().await;
    let mut listing = listing().with(&all);
    if env.keep(&mut listing, Rows::Last(args.limit))? > 0 {
        listing
            .next
            .push(env.again(&["--limit="], &["--limit", &EVENTS_TOLD_MAX.to_string()]));
    }
    let ended = env.print_listing(&listing)?;
    if let Some(again) = listing.next.first() {
        env.say(&format!("there are older ones: {again}"));
    }
    Ok(ended)
}

fn print_lines<'a>(env: &Environment, new: impl Iterator<Item = &'a ClusterEvent>) -> Ended {
    for event in new {
        env.print_streamed(&listing().with([event]), &line(event))?;
    }
    Ok(exit::OK)
}

async fn follow(env: &Environment, client: &Client, mut filter: EventFilter, mut known: Vec<ClusterEvent>) -> Ended {
    let mut is_cut_off = false;
    while !env.is_closed.get() {
        tokio::time::sleep(FOLLOW_EVERY).await;
        // By this machine's clock too: one node whose clock is ahead must not hide the events of the others.
        let newest = known.last().map_or(0, |event| event.wall_ms).min(now_ms());
        filter.since_ms = filter.since_ms.max(newest.saturating_sub(LATE_MS));
        match events(client, filter.clone()).await {
            Ok(all) => {
                print_lines(env, all.iter().filter(|event| !known.contains(event)))?;
                (known, is_cut_off) = (all, false);
            }
            Err(error) if ![exit::UNREACHABLE, exit::TIME_LIMIT, exit::THROTTLED].contains(&error.exit) => {
                return Err(error);
            }
            Err(_) if is_cut_off => {}
            Err(error) => {
                env.say(&format!(
                    "the directory does not answer, and is asked again: {}",
                    error.message
                ));
                is_cut_off = true;
            }
        }
    }
    Ok(exit::OK)
}
