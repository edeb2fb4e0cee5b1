//! `dev chaos` and `dev time`: faults on purpose, through a file that only local nodes read.
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::find;
use super::place::{DevPlace, directory};
use crate::args::within;
use crate::dev::{self, LocalNode};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::text::span;
use isx_protocol::faults::Faults;
use isx_protocol::id::ShardId;
use isx_protocol::units::{ANY, SpanRange};

/// A fault, and whose.
#[derive(Debug, Clone, Args)]
pub struct ChaosArgs {
    /// Fault to inject; it lasts until `heal`
    #[arg(value_enum)]
    fault: Fault,
    /// Node name; omit it with `heal` to heal all nodes
    #[arg(required_if_eq_any = [("fault", "slow-disk"), ("fault", "full-disk"), ("fault", "cut"), ("fault", "damage")])]
    node: Option<String>,
    /// With slow-disk: delay added to each sync
    #[arg(long, value_name = "SPAN", value_parser = within(SpanRange::new(1, 10_000)), default_value = "700ms")]
    delay: Duration,
    /// With cut: drop messages from these nodes only
    #[arg(long, value_delimiter = ',', value_name = "NODE")]
    from: Vec<String>,
    /// With damage: shard whose replica is damaged
    #[arg(long, required_if_eq("fault", "damage"))]
    shard: Option<ShardId>,
    /// Where its files are.
    #[command(flatten)]
    pub(super) place: DevPlace,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Fault {
    /// Delay log syncs
    SlowDisk,
    /// Simulate a full disk
    FullDisk,
    /// Drop messages from other nodes; clients can still connect
    Cut,
    /// Make one replica report a damaged row, once
    Damage,
    /// Clear all faults except clock skew
    Heal,
}

/// A wall clock, and whose.
#[derive(Debug, Clone, Args)]
pub struct TimeArgs {
    /// Node name; defaults to all nodes
    node: Option<String>,
    /// Set the wall clock this far ahead; omit --ahead and --behind to reset it
    #[arg(long, value_name = "SPAN", value_parser = within(ANY), conflicts_with = "behind")]
    ahead: Option<Duration>,
    /// Set the wall clock this far behind
    #[arg(long, value_name = "SPAN", value_parser = within(ANY))]
    behind: Option<Duration>,
    /// Where its files are.
    #[command(flatten)]
    pub(super) place: DevPlace,
}

/// Nodes read the file four times a second.
const READ_WITHIN: Duration = Duration::from_millis(400);

/// Changes the faults of one node or of all, and returns their names once the change is in effect.
async fn change(
    env: &Environment,
    place: &DevPlace,
    node: Option<&str>,
    edit: impl Fn(&LocalNode, &mut Faults),
) -> Result<String, CtlError> {
    let nodes = match node {
        Some(name) => vec![find(place, name)?],
        None => dev::nodes(&directory(place))?,
    };
    if env.changes_here() {
        for node in &nodes {
            dev::edit_faults(node, |faults| edit(node, faults))?;
        }
        tokio::time::sleep(READ_WITHIN).await;
    }
    Ok(nodes
        .iter()
        .map(|node| node.name.as_str())
        .collect::<Vec<_>>()
        .join(", "))
}

pub(super) async fn chaos(env: &Environment, args: ChaosArgs) -> Ended {
    if args.shard.is_some() && args.fault != Fault::Damage || !args.from.is_empty() && args.fault != Fault::Cut {
        return Err(CtlError::new(
            exit::USAGE,
            "--shard goes with damage, and --from with cut",
        ));
    }
    let others = match args.from.is_empty() {
        true => dev::nodes(&directory(&args.place))?,
        false => args
            .from
            .iter()
            .map(|name| find(&args.place, name))
            .collect::<Result<_, _>>()?,
    };
    let edit = |node: &LocalNode, faults: &mut Faults| match args.fault {
        Fault::SlowDisk => faults.sync_delay_ms = args.delay.as_millis() as u64,
        Fault::FullDisk => faults.free_bytes = Some(0),
        Fault::Cut => {
            faults.cut_from = others
                .iter()
                .map(|other| other.id)
                .filter(|id| *id != node.id)
                .collect()
        }
        Fault::Damage => faults.damaged.extend(args.shard),
        Fault::Heal => {
            *faults = Faults {
                clock_ahead_ms: faults.clock_ahead_ms,
                ..Faults::default()
            }
        }
    };
    let names = change(env, &args.place, args.node.as_deref(), edit).await?;
    let what = match args.fault {
        Fault::SlowDisk => format!("each sync takes {} longer", span(args.delay.as_millis() as u64)),
        Fault::FullDisk => "the disk is full".to_owned(),
        Fault::Cut => "cut off".to_owned(),
        Fault::Damage => "a copy is damaged".to_owned(),
        Fault::Heal => return env.print(&format!("{names}: no faults\n")),
    };
    let object = args.shard.map_or_else(|| names.clone(), |shard| shard.to_string());
    env.print(&format!(
        "{names}: {what}\n{}\n",
        command!("next  isxctl why {}        isxctl dev chaos heal", object)
    ))
}

pub(super) async fn time(env: &Environment, args: TimeArgs) -> Ended {
    let ms = |span: Option<Duration>| span.map_or(0, |span| span.as_millis() as i64);
    let ahead_ms = ms(args.ahead) - ms(args.behind);
    let names = change(env, &args.place, args.node.as_deref(), |_, faults| {
        faults.clock_ahead_ms = ahead_ms
    })
    .await?;
    env.print(&match ahead_ms {
        0 => format!("{names}: the wall clock is the machine's\n"),
        1.. => format!("{names}: the wall clock is {} ahead\n", span(ahead_ms.unsigned_abs())),
        _ => format!("{names}: the wall clock is {} behind\n", span(ahead_ms.unsigned_abs())),
    })
}
