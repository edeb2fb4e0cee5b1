//! Indexes: which there are, whether their entries are right, and making them so; finding entities by them.
mod create;

use clap::Subcommand;
use serde_json::{Value, json};

use crate::command::schema;
use crate::command::service::drop;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::job;
use crate::link::{Amount, Cluster, marked};
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text;
use crate::render::text::{now_ms, timestamp};
use crate::{exit, journal};
use isx_client::{Client, ClientError, IndexLag};
use isx_protocol::ask;
use isx_protocol::error::Code;
use isx_protocol::id::{ClusterId, RequestId};
use isx_protocol::job::{Verdict, Work};
use isx_protocol::schema::index;

/// Verbs on indexes.
#[derive(Debug, Clone, Subcommand)]
pub enum IndexCommand {
    /// List indexes and their lag
    #[command(after_help = "`isxctl schema show SERVICE` shows the `fields` and `include` of each index.")]
    List,
    /// Add an index to a schema and wait until it is built
    #[command(
        before_help = "Examples:\n  isxctl index create campaign name\n  isxctl index create campaign top=advertiser,status,-budget",
        after_help = "This changes the schema. Update your schema file from `isxctl schema show SERVICE`."
    )]
    Create {
        /// Service name
        service: String,
        /// Field to index, or NAME=FIELD,FIELD for a compound index
        field: String,
    },
    /// Check an index for missing and stale entries; exit with 5 if there are any
    #[command(
        before_help = "Examples:\n  isxctl index verify campaign.by-channel\n  isxctl index verify campaign.by-channel -o json"
    )]
    Verify {
        /// Index name, from `index list`
        index: String,
        /// Start at this entity key, in the order of `list`
        #[arg(long, default_value = "", value_name = "KEY")]
        from: String,
    },
    /// Add missing entries to an index and remove stale ones
    #[command(
        before_help = "Examples:\n  isxctl index rebuild campaign.by-channel\n  isxctl index rebuild campaign.by-channel --from c-5000"
    )]
    Rebuild {
        /// Index name, from `index list`
        index: String,
        /// Resume an earlier run at this key
        #[arg(long, default_value = "", value_name = "KEY")]
        from: String,
        /// Show what would change, without changing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Empty an index that no schema declares; run it again to drop the empty index
    #[command(before_help = "Examples:\n  isxctl index drop campaign.by-channel --yes")]
    Drop {
        /// Index name, from `index list`
        index: String,
        /// Show what would change, without changing it
        #[arg(long)]
        dry_run: bool,
    },
}

pub(crate) async fn run(env: &Environment, command: IndexCommand) -> Ended {
    match command {
        IndexCommand::List => list(env).await,
        IndexCommand::Create { service, field } => create::run(env, &service, &field).await,
        IndexCommand::Verify { index, from } => compare(env, &index, from, Wish::Verify, false).await,
        IndexCommand::Rebuild { index, from, dry_run } => compare(env, &index, from, Wish::Rebuild, dry_run).await,
        IndexCommand::Drop { index, dry_run } => compare(env, &index, String::new(), Wish::Drop, dry_run).await,
    }
}

pub(crate) fn lag_text(lag: &IndexLag) -> String {
    let least = if lag.is_at_least { "at least " } else { "" };
    let messages = text::counted(lag.outstanding as usize, "message");
    match lag.oldest_ms {
        _ if lag.is_unbuilt => "not built".to_owned(),
        _ if lag.outstanding == 0 && lag.is_at_least => "unknown".to_owned(),
        _ if lag.outstanding == 0 => "none".to_owned(),
        None => format!("{least}{messages} on the way"),
        Some(oldest) => {
            let age = text::span(now_ms().saturating_sub(oldest));
            format!("{least}{messages} on the way, the oldest {age} old")
        }
    }
}

pub(crate) fn lag_json(lag: &IndexLag) -> Value {
    json!({"outstanding": lag.outstanding, "oldest": lag.oldest_ms.map(timestamp), "atLeast": lag.is_at_least,
           "built": !lag.is_unbuilt})
}

/// An index as it is listed.
struct Listed {
    name: String,
    /// `None`: no schema wants it.
    lag: Option<IndexLag>,
    rows: Amount,
    is_estimate: bool,
    /// When it was last verified from here, and how that ended.
    verified: Option<(u64, String)>,
}

async fn list(env: &Environment) -> Ended {
    let held = Cluster::ask(env).await?;
    let client = env.connect().await?;
    let asked = async {
        let records = schema::records(&client, None).await?;
        let map = client.map().await?;
        let mut wanted = Vec::new();
        for record in &records {
            let read = record.schema.parse();
            let read = read.map_err(|error| CtlError::new(exit::SKEW, error.to_string()))?;
            for field in read.indexes() {
                let lag = client.index_lag(&read.service, &field.name).await?;
                wanted.push((index::service_of(&read.service, &field.name), Some(lag)));
            }
        }
        for service in map
            .services
            .iter()
            .filter(|service| index::parts(&service.name).is_some())
        {
            if !wanted.iter().any(|(name, _)| *name == service.name) {
                wanted.push((service.name.clone(), None));
            }
        }
        Ok::<_, CtlError>(wanted)
    };
    let (asked, cluster) = (asked.await, client.cluster());
    client.close().await;
    let wanted = asked?;
    let shards = held.in_order();
    let rows = |name: &str| {
        let own = shards.iter().filter(|health| health.shard.range.service() == name);
        Amount::sum(own.map(|health| health.held(|status| status.entities)))
    };
    let listed = wanted.into_iter().filter(|(name, _)| index::parts(name).is_some());
    let listed: Vec<Listed> = listed
        .map(|(name, lag)| Listed {
            rows: rows(&name),
            is_estimate: shards
                .iter()
                .any(|health| health.is_estimate && health.shard.range.service() == name),
            verified: last_verify(cluster, &name),
            name,
            lag,
        })
        .collect();
    let parts =
        |listed: &Listed| index::parts(&listed.name).map(|(service, field)| (service.to_owned(), field.to_owned()));
    let mut listing = Listing::new("isx.index.list/1")
        .column("INDEX", "index", |listed: &Listed| listed.name.clone())
        .column("SERVICE", "service", |listed| parts(listed).map(|(service, _)| service))
        .column("ON", "field", |listed| parts(listed).map(|(_, field)| field))
        .column("LAG", "lag", |listed| {
            let text = listed.lag.as_ref().map_or_else(|| "not wanted".to_owned(), lag_text);
            (text, listed.lag.as_ref().map(lag_json))
        })
        .column("ROWS", "rows", |listed| {
            (listed.rows.text(|n| marked(n, listed.is_estimate)), listed.rows)
        })
        .column("LAST VERIFY", "lastVerify", |listed| {
            let (at, how) = listed.verified.as_ref()?;
            let at = timestamp(*at);
            Some((format!("{at} {how}"), json!({"at": at, "result": how})))
        })
        .json("wanted", |listed| listed.lag.is_some())
        .json("estimated", |listed| listed.is_estimate)
        .json_order(&["index", "service", "field", "wanted", "rows", "lag", "lastVerify"])
        .with(&listed);
    let unwanted = listed
        .iter()
        .rfind(|listed| listed.lag.is_none() && listed.rows != Amount::Exactly(0));
    if let Some(Listed { name, .. }) = unwanted {
        listing.next.push(command!("isxctl index drop {}", name));
    }
    let ended = env.print_listing(&listing)?;
    for Listed { name, .. } in listed
        .iter()
        .filter(|listed| listed.lag.is_some_and(|lag| lag.is_unbuilt))
    {
        env.say(&format!(
            "{name} may lack entities that are older than it: the cluster is building it"
        ));
    }
    if let Some(next) = listing.next.first() {
        env.say(&format!("no schema wants it any more: {next}"));
    }
    Ok(ended)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wish {
    Verify,
    Rebuild,
    Drop,
}

/// What a comparison has found.
struct Tally {
    entities: u64,
    rows: u64,
    missing: u64,
    stale: u64,
    on_the_way: u64,
    mended: u64,
    examples: Vec<String>,
    /// Whether the directory counts the index as built afterwards. Only a rebuild sets it.
    is_built: bool,
}

async fn compare(env: &Environment, name: &str, from: String, wish: Wish, dry_run: bool) -> Ended {
    let Some((service, field)) = index::parts(name) else {
        let text = format!("`{name}` is not the name of an index, such as campaign.by-channel");
        return Err(CtlError::new(exit::USAGE, text).next("isxctl index list"));
    };
    let client = env.connect().await?;
    let ended = compare_with(env, &client, (name, service, field), from, wish, dry_run).await;
    client.close().await;
    ended
}

async fn compare_with(
    env: &Environment,
    client: &Client,
    (name, service, field): (&str, &str, &str),
    from: String,
    wish: Wish,
    dry_run: bool,
) -> Ended {
    let schema = client.schema_of(service).await?;
    let wanted = schema.and_then(|schema| schema.index(field).cloned());
    match (wish, &wanted) {
        (Wish::Drop, Some(_)) => {
            let text = format!("the schema of {service} wants an index over `{field}`");
            let next = command!("isxctl schema apply -f {}.toml      without `index = true`", service);
            return Err(CtlError::new(exit::REFUSED, text).next(next));
        }
        (Wish::Verify | Wish::Rebuild, None) => {
            let text = format!("there is no index over `{field}` of {service}");
            return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl index list"));
        }
        _ => {}
    }
    if wish == Wish::Drop {
        if let Some(known) = client.map().await?.services.iter().find(|known| known.name == name) {
            drop::check_other_blockers(client, known).await?;
        }
        env.consent(&format!("all entries of {name} go"))?;
    }
    let mends = wish != Wish::Verify && !dry_run;
    let is_whole = wish == Wish::Rebuild && from.is_empty() && !dry_run;
    if is_whole {
        schema::all_judge_by_it(client, service, env.global.timeout).await?;
    }
    let mut tally = walk(env, client, name, from, mends).await?;
    if is_whole && tally.mended + tally.on_the_way == 0 {
        schema::note_built(client, name).await?;
        tally.is_built = true;
    } else if wish == Wish::Rebuild {
        tally.is_built = !client.is_unbuilt(name).await?;
    }
    if is_whole && !tally.is_built {
        // Entries are still missing. The cluster marks the index as built when they have arrived.
        schema::until_rebuilt(client, service, env.global.timeout).await?;
        tally.is_built = !client.is_unbuilt(name).await?;
        if !tally.is_built {
            env.say_even_if_quiet(&format!("the cluster is still building {name}"));
        }
    }
    let is_empty = wish == Wish::Drop && tally.rows == 0 && tally.on_the_way == 0;
    if is_empty && !dry_run {
        let map = client.map().await?;
        if let Some(known) = map.services.iter().find(|known| known.name == name) {
            drop::ask_drop(client, known, false).await?;
            drop::until_dropped(client, known, env.global.timeout).await?;
        }
    }
    report(env, (client, name), &tally, wish, dry_run)
}

/// Has the deleted entities of a service retract the entries that its index still holds, and returns how many it found.
pub(crate) async fn clear(env: &Environment, client: &Client, name: &str) -> Result<u64, CtlError> {
    Ok(walk(env, client, name, String::new(), true).await?.rows)
}

fn report(env: &Environment, (client, name): (&Client, &str), tally: &Tally, wish: Wish, dry_run: bool) -> Ended {
    let faults = tally.missing + tally.stale;
    let mends = wish != Wish::Verify && !dry_run;
    if wish == Wish::Verify {
        let how = match faults {
            0 => "right".to_owned(),
            _ => format!("{} missing, {} stale", tally.missing, tally.stale),
        };
        note_verify(client.cluster(), name, &how);
    }
    let code = if faults > tally.mended { exit::REFUSED } else { exit::OK };
    let code = if dry_run { exit::OK } else { code };
    let verb = match wish {
        Wish::Verify => "verify",
        Wish::Rebuild => "rebuild",
        Wish::Drop => "drop",
    };
    if env.wants_document() {
        let mut document = json!({
            "schema": format!("isx.index.{verb}/1"), "index": name, "entities": tally.entities, "rows": tally.rows,
            "missing": tally.missing, "stale": tally.stale, "onTheWay": tally.on_the_way, "mended": tally.mended,
            "dropped": wish == Wish::Drop && mends && tally.rows == 0 && tally.on_the_way == 0,
            "dryRun": dry_run, "examples": tally.examples,
        });
        if wish == Wish::Rebuild {
            document["built"] = tally.is_built.into();
        }
        env.print_json(&document)?;
        return Ok(code);
    }
    let mut text = match wish {
        Wish::Drop => format!("{name}   {} entries", tally.rows),
        _ => format!("{name}   {} entities, {} entries", tally.entities, tally.rows),
    };
    text += &match (wish, mends) {
        (Wish::Drop, true) if tally.rows == 0 && tally.on_the_way == 0 => "; dropped\n".to_owned(),
        (Wish::Drop, true) => format!(", {} are taken back\n", tally.mended),
        (Wish::Rebuild, true) => {
            let (missing, stale) = (tally.missing, tally.stale);
            format!(
                ": {missing} were missing, {stale} stale; {} are on their way\n",
                tally.mended
            )
        }
        (Wish::Drop, false) => " to be taken back\n".to_owned(),
        _ => format!(": {} missing, {} stale\n", tally.missing, tally.stale),
    };
    if wish != Wish::Drop {
        for example in &tally.examples {
            text += &format!("  {example}\n");
        }
    }
    env.print(&text)?;
    if tally.on_the_way > 0 {
        env.say(&format!("{} more have messages on their way", tally.on_the_way));
    }
    match wish {
        _ if dry_run => {}
        Wish::Verify if faults > 0 => env.say(&command!("try    isxctl index rebuild {}", name)),
        Wish::Drop if tally.rows > 0 => env.say(&command!(
            "next   isxctl index drop {}      once they are gone: it goes as well",
            name
        )),
        Wish::Rebuild if tally.mended > 0 => env.say(&command!("see    isxctl index verify {}", name)),
        _ => {}
    }
    Ok(code)
}

/// Compares the entities, and then the entries. The cluster does that as a job, unless this is a dry run or the user may only read.
async fn walk(env: &Environment, client: &Client, name: &str, from: String, mends: bool) -> Result<Tally, CtlError> {
    let work = Work::Index {
        name: name.to_owned(),
        from,
        mends,
    };
    let started = match env.only_tries() {
        true => None,
        false => match client
            .request(ask::start_job(work.clone(), 0, 0, RequestId::random()))
            .await
        {
            Err(ClientError::Refused(error))
                if !mends && matches!(error.code, Code::Forbidden | Code::ProtocolVersion) =>
            {
                None
            }
            other => Some(other?),
        },
    };
    let (found, listed) = match started {
        Some(job) => job::finish(env, client, job.id)
            .await
            .map(|(job, listed)| (job.tally, listed))?,
        None => {
            let report = job::try_plan(env, client, &client.request(ask::plan_job(work)).await?).await?;
            (report.tally, report.listed)
        }
    };
    let [missing, stale, on_the_way] =
        [Verdict::Missing, Verdict::Stale, Verdict::OnTheWay].map(|wanted| found.count(|verdict| verdict == wanted));
    let examples = Vec::from_iter(
        listed
            .iter()
            .take(EXAMPLES)
            .map(|listed| format!("{:9}{}", listed.verdict.name(), listed.entity)),
    );
    let mended = if mends { missing + stale } else { 0 };
    Ok(Tally {
        entities: found.scanned,
        rows: found.entries,
        missing,
        stale,
        on_the_way,
        mended,
        examples,
        is_built: false,
    })
}

/// Faults that are named.
const EXAMPLES: usize = 10;

/// When each index was last verified from this account, and with what result: a line each, the last one counts.
fn verified_file() -> std::path::PathBuf {
    journal::state_directory(|variable| std::env::var(variable).ok()).join("indexes")
}

fn last_verify(cluster: ClusterId, name: &str) -> Option<(u64, String)> {
    let text = std::fs::read_to_string(verified_file()).ok()?;
    text.lines().rev().find_map(|line| verified(line, cluster, name))
}

fn verified(line: &str, cluster: ClusterId, name: &str) -> Option<(u64, String)> {
    let mut parts = line.splitn(4, '\t');
    let is_it = parts.next()? == cluster.to_string() && parts.next()? == name;
    let at = parts.next()?.parse().ok()?;
    is_it.then_some((at, parts.next()?.to_owned()))
}

/// A note that can't be written does not stop the command.
fn note_verify(cluster: ClusterId, name: &str, how: &str) {
    let file = verified_file();
    let text = std::fs::read_to_string(&file).unwrap_or_default();
    let others = text.lines().filter(|line| verified(line, cluster, name).is_none());
    let mut lines: Vec<String> = others.map(str::to_owned).collect();
    lines.push(format!("{cluster}\t{name}\t{}\t{how}\n", now_ms()));
    if let Some(directory) = file.parent() {
        let _ = std::fs::create_dir_all(directory);
    }
    let _ = std::fs::write(&file, lines.join("\n"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_search_that_ends_early_without_a_message_gives_an_unknown_lag() {
        for (outstanding, is_at_least, wanted) in [
            (0, false, "none"),
            (0, true, "unknown"),
            (1, false, "1 message on the way"),
            (2, true, "at least 2 messages on the way"),
        ] {
            let lag = IndexLag {
                outstanding,
                is_at_least,
                ..IndexLag::default()
            };
            assert_eq!(lag_text(&lag), wanted);
        }
    }
}
