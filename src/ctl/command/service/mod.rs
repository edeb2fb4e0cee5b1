//! Services: what there is, new ones, and those that go.
pub(crate) mod create;
pub(crate) mod drop;
mod set;
pub(crate) mod view;

use std::path::PathBuf;

use clap::Subcommand;

use crate::args::size_within;
use crate::environment::{Ended, Environment};
use set::ServiceArgs;

/// Verbs on services.
#[derive(Debug, Clone, Subcommand)]
pub enum ServiceCommand {
    /// All services
    List,
    /// One service: its schema and relations, its shards, how they are cut and copied
    Show {
        /// Its name
        service: String,
    },
    /// A new service
    #[command(
        before_help = "Examples:\n  isxctl service create advertiser\n  isxctl service create click --presplit 12 --replicas 5\n  isxctl service create event --key-order hashed --presplit 6"
    )]
    Create {
        /// Its name: a to z, 0 to 9, _ and -
        service: String,
        /// Copies of each shard
        #[arg(long, default_value_t = 3)]
        replicas: u32,
        /// Shards that it begins with, even over the keys that posts get
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
        presplit: u32,
        /// Cut at these keys instead
        #[arg(long, value_delimiter = ',', value_name = "KEY,KEY", conflicts_with = "presplit")]
        cuts: Vec<String>,
        /// Begin with as many shards as this much data fills by half, at most 256
        #[arg(long, value_name = "SIZE", value_parser = size_within(1..=1 << 50), conflicts_with_all = ["presplit", "cuts"])]
        expect_size: Option<u64>,
        /// `hashed` spreads keys that arrive in sequence over all shards, two at least; listings are then not in key order
        #[arg(
            long,
            value_enum,
            default_value = "ordered",
            value_name = "ORDER",
            conflicts_with = "cuts"
        )]
        key_order: create::Order,
        /// Its first schema
        #[arg(long, value_name = "FILE")]
        schema: Option<PathBuf>,
        /// Check, change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Forget an empty service, with its schema and its shards
    #[command(
        before_help = "Examples:\n  isxctl service drop click --dry-run\n  isxctl service drop click --confirm click"
    )]
    Drop {
        /// Its name
        service: String,
        /// Check, change nothing
        #[arg(long)]
        dry_run: bool,
    },
    /// Change how its shards are cut and copied; in effect at once
    Set {
        /// Its name
        service: String,
        /// What to change
        #[command(flatten)]
        change: ServiceArgs,
    },
}

pub(crate) async fn run(env: &Environment, command: ServiceCommand) -> Ended {
    match command {
        ServiceCommand::List => view::list(env).await,
        ServiceCommand::Show { service } => view::show(env, &service).await,
        ServiceCommand::Create {
            service,
            replicas,
            presplit,
            cuts,
            expect_size,
            key_order,
            schema,
            dry_run,
        } => {
            let shards = expect_size.map_or(presplit, create::shards_for);
            let cuts = match key_order {
                create::Order::Ordered => create::cuts(&service, shards, cuts),
                create::Order::Hashed => create::hashed_cuts(&service, shards),
            };
            create::create(env, service, replicas, cuts, schema.as_deref(), dry_run).await
        }
        ServiceCommand::Drop { service, dry_run } => drop::drop(env, &service, dry_run).await,
        ServiceCommand::Set { service, change } => set::change_service(env, &service, &change).await,
    }
}
