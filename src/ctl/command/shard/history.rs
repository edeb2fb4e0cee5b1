//! `shard history`: what the directory remembers of a shard.
use serde_json::json;

use crate::environment::{Ended, Environment};
use crate::render::table::Listing;
use crate::render::text::{dash, timestamp};
use isx_protocol::ask;
use isx_protocol::id::ShardId;
use isx_protocol::operator::ShardEvent;

pub(crate) async fn history(env: &Environment, shard: ShardId) -> Ended {
    let client = env.connect().await?;
    let (events, is_whole) = client.request(ask::shard_history(shard)).await?;
    client.close().await;
    let shown = |text: &str| (dash(&text.escape_debug().to_string()), text.to_owned());
    let mut listing = Listing::new("isx.shard.history/1")
        .kept(&["WHAT"])
        .column("TIME", "time", |event: &ShardEvent| timestamp(event.wall_ms))
        .column("KIND", "kind", |event| format!("{:?}", event.kind).to_lowercase())
        .column("WHAT", "what", |event| {
            let asked = if event.is_order { "asked: " } else { "" };
            shown(&format!("{asked}{}", event.text))
        })
        .column("WHO", "who", |event| shown(&event.by))
        .column("BECAUSE", "because", |event| shown(&event.because))
        .column("OP", "op", |event| event.op.map(|op| op.to_string()))
        .with(&events);
    listing.about = vec![("shard", json!(shard.to_string())), ("isWhole", json!(is_whole))];
    let ended = env.print_listing(&listing)?;
    if !is_whole {
        env.say("earlier events may be missing: the directory does not keep them for ever");
    }
    Ok(ended)
}
