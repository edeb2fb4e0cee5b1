//! `isxctl config`: all settings in one place. Those of the directory are live; those of a node's file need its restart.
mod live;

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;

use crate::command::settings::print_changes;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::link::{Cluster, find_node};
use crate::render::shell::command;
use crate::render::table::{Cell, Listing};
use crate::render::text::counted;
use isx_protocol::edit::{Edit, Values};
use isx_protocol::inspection::{Inspected, Setting, Topic};
use isx_protocol::settings::DAEMON_KEYS;
use isx_protocol::waits::some_of;
use live::Live;

/// Verbs on settings.
#[derive(Debug, Clone, Subcommand)]
pub enum ConfigCommand {
    /// Show all cluster and node settings, and where nodes differ
    Show(Nodes),
    /// Change live settings, effective immediately
    Set {
        /// Settings to change, such as heal-after=10m or router.hops=5
        #[arg(value_name = "KEY=VALUE", value_parser = pair, required_unless_present = "file")]
        changes: Vec<(String, String)>,
        /// Read the settings from a file written by `config export`
        #[arg(short, long, value_name = "FILE")]
        file: Option<PathBuf>,
    },
    /// Show settings that differ from their defaults or between nodes, or what a file would change
    Diff {
        /// Settings file written by `config export`
        #[arg(short, long, value_name = "FILE", conflicts_with = "nodes")]
        file: Option<PathBuf>,
        #[command(flatten)]
        nodes: Nodes,
    },
    /// Explain a setting and show its value and source on each node
    Explain {
        /// A key from `config show`, or one of isxctl's own: context, endpoint, output
        setting: String,
    },
    /// Validate a file of live settings, offline
    Validate {
        /// Settings file written by `config export`
        #[arg(short, long, value_name = "FILE")]
        file: PathBuf,
    },
    /// Print the live settings as TOML
    Export,
}

/// Whose files.
#[derive(Debug, Clone, Args)]
pub struct Nodes {
    /// Show node settings for these nodes only
    #[arg(long, value_delimiter = ',', value_name = "NODE,NODE")]
    nodes: Vec<String>,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("write KEY=VALUE")?;
    Ok((key.to_owned(), value.to_owned()))
}

/// One key, with the value that most nodes have.
struct Row {
    setting: Setting,
    is_live: bool,
    /// What each node has; empty for a live setting.
    by_node: Vec<(String, Setting)>,
}

impl Row {
    /// Nodes with another value, unless each node should have its own.
    fn drift(&self) -> Vec<String> {
        let key = &*self.setting.key;
        let is_own = key.starts_with("node.")
            || [
                "cluster.name",
                "tls.ca",
                "tls.certificate",
                "tls.key",
                "tls.ca_key",
                "http.listen",
                "http.plain",
                "dev.faults",
            ]
            .contains(&key);
        let others = self
            .by_node
            .iter()
            .filter(|(_, own)| !is_own && own.value != self.setting.value);
        others.map(|(node, own)| format!("{node}={}", own.value)).collect()
    }

    fn value(&self) -> String {
        let is_common = self.by_node.iter().all(|(_, own)| own.value == self.setting.value) || !self.drift().is_empty();
        if is_common {
            self.setting.value.clone()
        } else {
            "(each node its own)".to_owned()
        }
    }
}

fn live_rows(live: &Live) -> Vec<Row> {
    let both = live.rows().into_iter().zip(Live::default().rows());
    let row = |((key, value), (_, default)): ((String, String), (String, String))| {
        let source = if value == default { "default" } else { "operator" }.to_owned();
        let meaning = live::meaning(&key).unwrap_or_default();
        Row {
            setting: Setting {
                key,
                value,
                source,
                default,
                meaning,
            },
            is_live: true,
            by_node: Vec::new(),
        }
    };
    both.map(row).collect()
}

/// Without a quorum, the files of the nodes that answer are still shown.
async fn rows(env: &Environment, nodes: &[String]) -> Result<(Cluster, Vec<Row>), CtlError> {
    let (mut cluster, client) = (Cluster::ask(env).await?, env.connect().await?);
    let wanted = nodes
        .iter()
        .map(|name| Ok(find_node(&cluster, name)?.id))
        .collect::<Result<Vec<_>, CtlError>>()?;
    let mut rows = match cluster.directory().is_some_and(|health| health.tolerance() >= 0) {
        true => live_rows(&Live::ask(env, &client).await?),
        false => {
            env.say("the live settings are not known: the directory has no quorum");
            Vec::new()
        }
    };
    let mut by_key: BTreeMap<(usize, String), Vec<(String, Setting)>> = BTreeMap::new();
    for (node, answer) in cluster.inspect(&client, Topic::Config).await {
        let Inspected::Config(settings) = answer else { continue };
        for setting in settings
            .into_iter()
            .filter(|_| wanted.is_empty() || wanted.contains(&node))
        {
            let place = DAEMON_KEYS
                .iter()
                .position(|key| *key == setting.key)
                .unwrap_or(usize::MAX);
            by_key
                .entry((place, setting.key.clone()))
                .or_default()
                .push((cluster.node_name(node), setting));
        }
    }
    client.close().await;
    for by_node in by_key.into_values() {
        let count = |setting: &&Setting| by_node.iter().filter(|(_, other)| other.value == setting.value).count();
        let commonest = by_node
            .iter()
            .rev()
            .map(|(_, setting)| setting)
            .max_by_key(count)
            .cloned();
        rows.extend(commonest.map(|setting| Row {
            setting,
            is_live: false,
            by_node,
        }));
    }
    Ok((cluster, rows))
}

fn list(env: &Environment, cluster: &Cluster, rows: &[Row]) -> Ended {
    let mut listing = Listing::new("isx.config.show/1")
        .kept(&["VALUE", "DRIFT"])
        .column("KEY", "key", |row: &Row| row.setting.key.clone())
        .column("VALUE", "value", |row| Cell::or_dash(&row.value()))
        .column("DEFAULT", "default", |row| Cell::or_dash(&row.setting.default))
        .column("SOURCE", "source", |row| row.setting.source.clone())
        .column("APPLIES", "applies", |row| if row.is_live { "live" } else { "restart" })
        .column("DRIFT", "drift", |row| {
            (crate::render::text::dash(&some_of(row.drift())), row.drift())
        })
        .with(rows);
    listing.about = cluster.envelope();
    let ended = env.print_listing(&listing)?;
    cluster.say_who_is_missing(env);
    Ok(ended)
}

pub(crate) async fn run(env: &Environment, command: ConfigCommand) -> Ended {
    match command {
        ConfigCommand::Show(Nodes { nodes }) => {
            let (cluster, rows) = rows(env, &nodes).await?;
            list(env, &cluster, &rows)
        }
        ConfigCommand::Diff { file: None, nodes } => {
            let (cluster, mut rows) = rows(env, &nodes.nodes).await?;
            rows.retain(|row| row.is_live && row.setting.value != row.setting.default || !row.drift().is_empty());
            list(env, &cluster, &rows)
        }
        ConfigCommand::Diff { file: Some(file), .. } => set(env, &live::read(&file)?, false).await,
        ConfigCommand::Set { changes, file } => {
            let read = file.as_deref().map(live::read).transpose()?.unwrap_or_default();
            set(env, &[read, changes].concat(), true).await
        }
        ConfigCommand::Explain { setting } => explain(env, &setting).await,
        ConfigCommand::Validate { file } => {
            let changes = live::read(&file)?;
            Live::default().with(&changes)?;
            env.print(&format!("{} good\n", counted(changes.len(), "setting")))
        }
        ConfigCommand::Export => {
            let text = Live::ask(env, &env.connect().await?).await?.toml();
            match env.wants_document() {
                true => env.print_json(&json!({"schema": "isx.config.export/1", "text": text})),
                false => env.print_document(&text),
            }
        }
    }
}

async fn set(env: &Environment, changes: &[(String, String)], is_meant: bool) -> Ended {
    // A wrong key or value is refused without a cluster.
    Live::default().with(changes)?;
    let client = env.connect().await?;
    let before = Live::ask(env, &client).await?;
    let after = before.with(changes)?;
    if is_meant && after != before {
        let edits = [
            Edit::Cluster(Values {
                seen: before.cluster.clone(),
                wanted: after.cluster.clone(),
            }),
            Edit::Router(Values {
                seen: before.router,
                wanted: after.router,
            }),
        ];
        crate::command::settings::edit(env, &client, &edits, "change the cluster's settings").await?;
    }
    print_changes(env, "", &before.rows(), &after.rows())
}

/// A setting of this program: its flag, its variable, its value, and where it comes from without either.
fn own_setting(env: &Environment, key: &str) -> Result<Option<Row>, CtlError> {
    let (flags, variable, value, otherwise, meaning): (&[&str], _, _, _, _) = match key {
        "context" => (
            &["--context"],
            "ISX_CONTEXT",
            env.context(None)?.0,
            "contexts file",
            "Which cluster.",
        ),
        "endpoint" => (
            &["--endpoint"],
            "ISX_ENDPOINT",
            env.context(None)?.1.endpoints.join(","),
            "contexts file",
            "Nodes to connect to first.",
        ),
        "output" => (
            &["--output", "-o", "--json"],
            "ISX_OUTPUT",
            format!("{:?}", env.format()).to_lowercase(),
            "default",
            "Output format.",
        ),
        _ => return Ok(None),
    };
    let has_flag = std::env::args_os().any(|word| flags.iter().any(|flag| word.to_string_lossy().starts_with(flag)));
    let source = match (has_flag, std::env::var_os(variable)) {
        (true, _) => flags[0],
        (false, Some(_)) => variable,
        (false, None) => otherwise,
    };
    let meaning = format!(
        "{meaning} {} wins over {variable}, and that over the {otherwise}.",
        flags[0]
    );
    let setting = Setting {
        key: key.to_owned(),
        value,
        source: source.to_owned(),
        default: String::new(),
        meaning,
    };
    Ok(Some(Row {
        by_node: vec![("isxctl".to_owned(), setting.clone())],
        setting,
        is_live: true,
    }))
}

async fn explain(env: &Environment, key: &str) -> Ended {
    let row = match own_setting(env, key)? {
        Some(row) => row,
        None if live::meaning(key).is_some() => {
            let rows = live_rows(&Live::ask(env, &env.connect().await?).await?);
            rows.into_iter()
                .find(|row| row.setting.key == key)
                .expect("what has a meaning has a row")
        }
        None => {
            let (_, rows) = rows(env, &[]).await?;
            rows.into_iter()
                .find(|row| row.setting.key == key)
                .ok_or_else(|| live::unknown(key))?
        }
    };
    let Setting { default, meaning, .. } = &row.setting;
    let (places, change) = match (row.is_live, &row.by_node[..]) {
        (true, []) => (
            vec![("cluster".to_owned(), row.setting.clone())],
            command!("at once: isxctl config set {}=VALUE", key),
        ),
        (true, own) => (own.to_vec(), "with each command".to_owned()),
        (false, nodes) => (
            nodes.to_vec(),
            "in each node's isxd.toml, with a restart; a variable wins over the file".to_owned(),
        ),
    };
    let mut listing = Listing::new("isx.config.explain/1")
        .column("WHERE", "where", |(place, _): &(String, Setting)| place.clone())
        .column("VALUE", "value", |(_, setting)| Cell::or_dash(&setting.value))
        .column("SOURCE", "source", |(_, setting)| setting.source.clone())
        .with(places);
    if !env.format().is_table() {
        listing.about = vec![
            ("key", json!(key)),
            ("meaning", json!(meaning)),
            ("default", json!(default)),
            ("live", json!(row.is_live)),
        ];
        return env.print_listing(&listing);
    }
    let default = if default.is_empty() {
        String::new()
    } else {
        format!("default  {default}\n")
    };
    env.print_above(&format!("{key}: {meaning}\n{default}changed  {change}\n"), &listing)
}
