//! How requests find their shard.
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::args::within;
use crate::command::settings::{changed, edit, list};
use crate::environment::{Ended, Environment};
use isx_protocol::edit::{Edit, Values};
use isx_protocol::operator::RouterSettings;
use isx_protocol::units::{MAP_REFRESH, ROUTER_RETRY};

/// How requests are routed.
#[derive(Debug, Clone, Args)]
#[group(required = true, multiple = true)]
pub struct RouterArgs {
    /// Maximum number of times a request is forwarded between nodes
    #[arg(long, value_name = "COUNT")]
    hops: Option<u8>,
    /// Refresh a cached shard map on use once it is older than this
    #[arg(long, value_parser = within(MAP_REFRESH), value_name = "SPAN")]
    map_refresh: Option<Duration>,
    /// Initial retry delay; it doubles with each attempt
    #[arg(long, value_parser = within(ROUTER_RETRY), value_name = "SPAN")]
    retry: Option<Duration>,
}

/// Verbs on the router.
#[derive(Debug, Clone, Subcommand)]
pub enum RouterCommand {
    /// Show routing settings
    Show,
    /// Change routing settings; nodes and clients apply them within seconds
    Set(RouterArgs),
}

impl RouterArgs {
    /// The settings with these changes.
    pub(crate) fn over(&self, before: RouterSettings) -> RouterSettings {
        let ms = |span: Duration| span.as_millis() as u64;
        RouterSettings {
            hops: self.hops.unwrap_or(before.hops),
            map_refresh_ms: self.map_refresh.map_or(before.map_refresh_ms, ms),
            retry_ms: self.retry.map_or(before.retry_ms, ms),
        }
    }
}

pub(crate) async fn run(env: &Environment, command: RouterCommand) -> Ended {
    let client = env.connect().await?;
    let before = crate::link::current_map(env, &client).await?.policy.router;
    match command {
        RouterCommand::Show => list(
            env,
            "isx.router.show/1",
            before.rows().into(),
            RouterSettings::default().rows().into(),
        ),
        RouterCommand::Set(args) => {
            let after = args.over(before);
            if after != before {
                let (values, what) = (
                    Values {
                        seen: before,
                        wanted: after,
                    },
                    "change how every node and client routes requests",
                );
                edit(env, &client, &[Edit::Router(values)], what).await?;
            }
            changed(env, before.rows().into(), after.rows().into())
        }
    }
}
