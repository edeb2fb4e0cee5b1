//! The settings of a cluster.
use std::time::Duration;

use clap::Args;

use crate::args::within;
use crate::command::settings::{changed, edit, list, settings};
use crate::environment::{Ended, Environment};
use crate::operation::start::PaceArg;
use isx_protocol::edit::{Edit, Values};
use isx_protocol::op::Settings;
use isx_protocol::units::{COOLDOWN, HEAL_AFTER, PROTECT_P99};

/// The cluster's settings.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = true)]
pub struct SettingArgs {
    /// Rebuild a node's replicas elsewhere after it has been unreachable this long
    #[arg(long, value_parser = within(HEAL_AFTER), value_name = "SPAN")]
    heal_after: Option<Duration>,
    /// Do not move replicas to a disk if its usage would exceed this
    #[arg(long, value_name = "PERCENT")]
    disk_limit: Option<u32>,
    /// Start rebalancing when a node deviates from its fair share by more than this
    #[arg(long, value_name = "PERCENT")]
    hysteresis: Option<u32>,
    /// Minimum time before rebalancing moves the same shard again
    #[arg(long, value_parser = within(COOLDOWN), value_name = "SPAN")]
    cooldown: Option<Duration>,
    /// Default rate limit for replica moves
    #[arg(long, value_enum)]
    pace: Option<PaceArg>,
    /// Throttle replica moves while p99 write latency exceeds this; 0 means twice the usual p99
    #[arg(long, value_parser = within(PROTECT_P99), value_name = "SPAN")]
    protect_p99: Option<Duration>,
    /// Enable or disable automatic shard splits and merges
    #[arg(long, value_name = "BOOL")]
    auto_split: Option<bool>,
    /// Enable or disable automatic rebalancing
    #[arg(long, value_name = "BOOL")]
    auto_rebalance: Option<bool>,
}

impl SettingArgs {
    /// The settings with these changes.
    pub(crate) fn over(&self, before: &Settings) -> Settings {
        let mut after = before.clone();
        let ms = |span: Duration| span.as_millis() as u64;
        after.heal_after_ms = self.heal_after.map_or(after.heal_after_ms, ms);
        after.cooldown_ms = self.cooldown.map_or(after.cooldown_ms, ms);
        after.disk_limit_percent = self.disk_limit.unwrap_or(after.disk_limit_percent);
        after.hysteresis_percent = self.hysteresis.unwrap_or(after.hysteresis_percent);
        after.pace = self.pace.map_or(after.pace, Into::into);
        let us = |span: Duration| span.as_micros() as u64;
        after.protect_p99_us = self.protect_p99.map_or(after.protect_p99_us, us);
        after.auto_split = self.auto_split.unwrap_or(after.auto_split);
        after.auto_rebalance = self.auto_rebalance.unwrap_or(after.auto_rebalance);
        after
    }
}

pub(crate) async fn show_settings(env: &Environment) -> Ended {
    let client = env.connect().await?;
    let now = settings(&client).await?;
    list(
        env,
        "isx.cluster.show/1",
        now.rows().into(),
        Settings::default().rows().into(),
    )
}

pub(crate) async fn change_settings(env: &Environment, args: &SettingArgs) -> Ended {
    let client = env.connect().await?;
    let before = settings(&client).await?;
    let after = args.over(&before);
    if after != before {
        let (seen, wanted) = (before.clone(), after.clone());
        edit(
            env,
            &client,
            &[Edit::Cluster(Values { seen, wanted })],
            "change the cluster's settings",
        )
        .await?;
    }
    changed(env, before.rows().into(), after.rows().into())
}
