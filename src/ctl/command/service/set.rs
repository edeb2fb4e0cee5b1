//! `service set`: how shards are cut and copied.
use clap::Args;

use super::drop::indexes_of;
use super::history::{self, HistoryChange, Setting};
use super::retention::ReclaimAfter;
use crate::command::settings::send_edits;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{Services, ask, current_map};
use crate::operation::begin::loss;
use crate::operation::losses::overridden_replicas;
use crate::operation::plan;
use crate::operation::start::{Begin, start_op};
use crate::operation::watch::{ops, watch};
use crate::render::shell::command;
use crate::render::text::size;
use isx_client::Client;
use isx_protocol::edit::{Edit, Values};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::{KeyOrder, even_hashes};
use isx_protocol::op::{Goal, OpAction, Scope};
use isx_protocol::request::Request;
use isx_protocol::shard_map::{MapView, ShardSizes};
use isx_protocol::units::parse_size;

/// How a service's shards are cut and copied.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = true)]
pub struct ServiceArgs {
    /// Replicas per shard: 1, 3, 5 or 7
    #[arg(long, value_name = "COUNT")]
    replicas: Option<u32>,
    /// Split shards larger than this, such as 512MiB
    #[arg(long, value_parser = parse_size, value_name = "SIZE")]
    split_size: Option<u64>,
    /// Split shards above this request rate; 0 disables splitting by load
    #[arg(long, value_name = "REQ/S")]
    split_rate: Option<u64>,
    /// Merge adjacent shards whose combined size is below this; 0 disables merging
    #[arg(long, value_parser = parse_size, value_name = "SIZE")]
    merge_size: Option<u64>,
    /// Number of shards at which automatic merging stops
    #[arg(long, value_name = "COUNT")]
    min_shards: Option<u32>,
    /// Split into this many even ranges of the keys that `post` generates; existing boundaries stay
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(2..=1024))]
    presplit: Option<u32>,
    /// Remove all traces of an entity this long after its delete, or `never`; new keys then start above version 1
    #[arg(long, value_name = "SPAN")]
    reclaim_after: Option<ReclaimAfter>,
    /// Retain earlier versions and timelines for this long, such as 30d, or `off`
    #[arg(long, value_name = "SPAN", value_parser = history::parse_keep)]
    keep_history: Option<Setting>,
    /// Remove the oldest history early to stay below this size per replica, or `none`
    #[arg(long, value_name = "SIZE", value_parser = history::parse_max)]
    history_max: Option<Setting>,
    /// Show what would change, without changing it
    #[arg(long)]
    dry_run: bool,
}

pub(crate) async fn change_service(env: &Environment, name: &str, args: &ServiceArgs) -> Ended {
    let client = env.connect().await?;
    let map = current_map(env, &client).await?;
    let services = Services::of(&map);
    let service = services.find(name)?;
    let mut sizes = service.sizes;
    sizes.split_bytes = args.split_size.unwrap_or(sizes.split_bytes);
    sizes.split_load = args.split_rate.unwrap_or(sizes.split_load);
    sizes.merge_bytes = args.merge_size.unwrap_or(sizes.merge_bytes);
    sizes.min_shards = args.min_shards.unwrap_or(sizes.min_shards);
    let replicas = args.replicas.unwrap_or(service.replicas);
    if let Some(warning) = args.replicas.and_then(|_| overridden_replicas(&map, name, replicas)) {
        env.say_even_if_quiet(&warning);
    }
    let before = service_rows(service.replicas, service.sizes);
    let after = service_rows(replicas, sizes);
    let changes = before.iter().zip(&after).filter(|(old, new)| old != new);
    let mut text: String = changes
        .map(|(old, new)| format!("{name} {}  {} -> {}\n", new.0, old.1, new.1))
        .collect();
    let cuts = args
        .presplit
        .map_or_else(Vec::new, |parts| missing_cuts(&map, name, parts));
    if !cuts.is_empty() {
        let count: usize = cuts.iter().map(|(_, at)| at.len()).sum();
        let shards = map.shards.iter().filter(|shard| shard.range.service() == name).count();
        text += &format!("{name} shards  {shards} -> {}\n", shards + count);
    }
    let mut retention = None;
    if let Some(new) = args.reclaim_after {
        let old = ReclaimAfter::of(&client, name).await?;
        if old != new {
            text += &format!("{name} reclaim-after  {old} -> {new}\n");
            retention = Some(Edit::ReclaimAfter(
                name.to_owned(),
                Values {
                    seen: old.0,
                    wanted: new.0,
                },
            ));
        }
    }
    let history = HistoryChange::resolve(&client, name, args.keep_history, args.history_max).await?;
    let history_edit = history.as_ref().and_then(|change| change.edit(name));
    text.extend(history.as_ref().and_then(|change| change.text(name)));
    if text.is_empty() {
        // An earlier command may have stored the setting, and failed while it waited.
        if let Some(change) = history.filter(|_| !env.global.dry_run) {
            change.wait(&client, name).await?;
        }
        return env.print("nothing to change\n");
    }
    let (seen, wanted) = ((service.replicas, service.sizes), (replicas, sizes));
    let own = Edit::Service(name.to_owned(), Values { seen, wanted });
    let edits = Vec::from_iter(history_edit.iter().chain(&retention).cloned().chain([own]));
    // All of it is tried before the operator is asked.
    send_edits(&client, &edits).await?;
    let because = format!("presplit of {name}");
    let start = async |shard: ShardId, at: &[String]| {
        let goal = Goal::Split { shard, at: at.to_vec() };
        start_op(&client, goal, None, &because, Begin::default()).await
    };
    for (shard, at) in &cuts {
        start(*shard, at).await?;
    }
    if replicas != service.replicas {
        let goal = Goal::SetReplicas {
            of: Scope::Service(name.to_owned()),
            replicas: Some(replicas),
        };
        let plan = plan::make(&client, goal, None, None).await?;
        if env.global.dry_run {
            text += &format!("{} steps, {} over the network\n", plan.steps_total, size(plan.bytes));
        }
        if replicas < service.replicas {
            let what = format!("{name} from {} copies to {replicas}; {}", service.replicas, loss(&plan));
            env.type_name(&what, name)?;
        }
    }
    if env.global.dry_run {
        return env.print(&text);
    }
    // More copies and more history cost room, and nothing is lost by them.
    let discards = history.as_ref().is_some_and(HistoryChange::discards);
    match (
        !discards && (replicas > service.replicas || replicas == service.replicas && history_edit.is_some()),
        sizes == service.sizes && cuts.is_empty() && retention.is_none(),
    ) {
        (true, true) => env.agreed(),
        _ if env.only_tries() && discards => env.consent(&format!("set service {name}, and discard history"))?,
        _ if env.only_tries() && retention.is_some() && args.reclaim_after.is_some_and(|after| after.0.is_some()) => {
            env.consent(&format!(
                "set service {name}, and discard the history of its deleted entities"
            ))?
        }
        _ if env.only_tries() => env.consent(&format!("set service {name}"))?,
        _ => {}
    }
    if replicas != service.replicas {
        cancel_overridden(env, &client, name, replicas).await?;
    }
    send_edits(&client, &edits).await?;
    if let Some(change) = &history {
        change.wait(&client, name).await?;
    }
    for (shard, at) in &cuts {
        if watch(env, &client, start(*shard, at).await?, None, false, None).await? != exit::OK {
            let text = format!("the split of {shard} has not finished, so {name} has fewer shards than asked for");
            return Err(CtlError::new(exit::PARTLY, text).next(env.again(&[], &[])));
        }
    }
    for index in indexes_of(&map, name).filter(|index| args.replicas.is_some() && index.replicas != replicas) {
        let advice = command!("isxctl service set {} --replicas {}", index.name, replicas);
        env.say(&format!("note: an index keeps its own number of replicas: {advice}"));
    }
    env.print(&text)
}

/// An operation that asks for another number of replicas could never finish, and pausing or resuming it would set that number again.
async fn cancel_overridden(env: &Environment, client: &Client, name: &str, replicas: u32) -> Result<(), CtlError> {
    for shown in ops(client, false).await? {
        if matches!(&shown.op.goal, Goal::SetReplicas { of: Scope::Service(service), replicas: wanted } if service == name && *wanted != Some(replicas))
        {
            let (op, action, id) = (shown.op.id, OpAction::Cancel, RequestId::random());
            ask(
                client,
                Request::ControlOp {
                    op,
                    action,
                    id,
                    dry_run: false,
                },
            )
            .await?;
            env.say(&format!("note: cancelled {op} ({})", shown.op.goal));
        }
    }
    Ok(())
}

fn service_rows(replicas: u32, sizes: ShardSizes) -> Vec<(&'static str, String)> {
    let or_never = |text: String, value: u64| if value == 0 { "never".to_owned() } else { text };
    vec![
        ("replicas", replicas.to_string()),
        ("split-size", size(sizes.split_bytes)),
        (
            "split-rate",
            or_never(format!("{} req/s", sizes.split_load), sizes.split_load),
        ),
        ("merge-size", or_never(size(sizes.merge_bytes), sizes.merge_bytes)),
        ("min-shards", sizes.min_shards.to_string()),
    ]
}

/// Where a service would have to be cut to have this many parts, even over the keys that posts get, and is not.
fn missing_cuts(map: &MapView, service: &str, parts: u32) -> Vec<(ShardId, Vec<String>)> {
    let mut cuts: Vec<(ShardId, Vec<String>)> = Vec::new();
    let first = map.shards.iter().find(|shard| shard.range.service() == service);
    let order = first.map(|shard| shard.range.order()).unwrap_or_default();
    let names = match order {
        KeyOrder::Ordered => even_keys(parts),
        KeyOrder::Hashed => even_hashes(parts),
    };
    for key in names {
        let position = order.cut(service, &key);
        let holder = map.shards.iter().find(|shard| shard.range.contains(&position));
        let Some(holder) = holder.filter(|shard| shard.range.start != position) else {
            continue;
        };
        match cuts.iter_mut().find(|(shard, _)| *shard == holder.id) {
            Some((_, at)) => at.push(key),
            None => cuts.push((holder.id, vec![key])),
        }
    }
    cuts
}

/// Keys that cut the space of router-made keys into even parts: three characters of base 32.
fn even_keys(parts: u32) -> Vec<String> {
    let digit = |value: u32| char::from(DIGITS[value as usize % 32]);
    let whole = 32u32.pow(3);
    let key = |part: u32| {
        let at = (u64::from(whole) * u64::from(part) / u64::from(parts)) as u32;
        let key: String = [at / 1024, at / 32, at].into_iter().map(digit).collect();
        key
    };
    (1..parts).map(key).collect()
}

/// Of [`base32`].
const DIGITS: &[u8; 32] = b"0123456789abcdefghjkmnpqrstvwxyz";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_keys_cut_what_posts_get_into_parts_of_one_size() {
        assert_eq!(even_keys(2), ["g00"]);
        assert_eq!(even_keys(4), ["800", "g00", "r00"]);
        let mut counts = [0u32; 8];
        let cuts = even_keys(8);
        for n in 0..4_000u128 {
            let key = RequestId(n).entity_key();
            counts[cuts.iter().filter(|cut| **cut <= key).count()] += 1;
        }
        assert!(counts.iter().all(|count| (400..600).contains(count)), "{counts:?}");
    }
}
