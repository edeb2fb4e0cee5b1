//! Services: what there is, new ones, and those that go.
pub(crate) mod create;
pub(crate) mod drop;
mod history;
mod retention;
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
    /// List services
    List,
    /// Show a service's schema, relations, shards and settings
    Show {
        /// Service name
        service: String,
    },
    /// Create a service
    #[command(
        before_help = "Examples:\n  isxctl service create advertiser\n  isxctl service create click --presplit 12 --replicas 5\n  isxctl service create event --key-order hashed --presplit 6"
    )]
    Create {
        /// Service name, made of a-z, 0-9, _ and -
        service: String,
        /// Replicas per shard
        #[arg(long, default_value_t = 3)]
        replicas: u32,
        /// Initial number of shards, spread evenly over the keys that `post` generates
        #[arg(long, default_value_t = 1, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
        presplit: u32,
        /// Split at these keys instead
        #[arg(long, value_delimiter = ',', value_name = "KEY,KEY", conflicts_with = "presplit")]
        cuts: Vec<String>,
        /// Expected data size; creates enough shards to be half full, at most 256
        #[arg(long, value_name = "SIZE", value_parser = size_within(1..=1 << 50), conflicts_with_all = ["presplit", "cuts"])]
        expect_size: Option<u64>,
        /// Key order; `hashed` spreads sequential keys over all shards (at least two), but listings are not in key order
        #[arg(
            long,
            value_enum,
            default_value = "ordered",
            value_name = "ORDER",
            conflicts_with = "cuts"
        )]
        key_order: create::Order,
        /// Initial schema file
        #[arg(long, value_name = "FILE")]
        schema: Option<PathBuf>,
        /// Check the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Drop a service with its schema and shards
    #[command(
        before_help = "Examples:\n  isxctl service drop click --dry-run\n  isxctl service drop click --with-data --confirm click"
    )]
    Drop {
        /// Service name
        service: String,
        /// Delete its entities and indexes first; otherwise it must be empty
        #[arg(long)]
        with_data: bool,
        /// Check the request without changing anything
        #[arg(long)]
        dry_run: bool,
    },
    /// Change a service's replication, split, merge, reclaim and history settings
    Set {
        /// Service name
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
        ServiceCommand::Drop {
            service,
            with_data,
            dry_run,
        } => drop::drop(env, &service, with_data, dry_run).await,
        ServiceCommand::Set { service, change } => set::change_service(env, &service, &change).await,
    }
}
