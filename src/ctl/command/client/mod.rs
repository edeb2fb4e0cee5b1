//! `isxctl client generate`: the cluster's schemas as types for the Python and TypeScript packages.
mod source;

use clap::Subcommand;
use isx_protocol::schema::index;
use serde_json::json;

use super::schema::records;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use source::{Language, Services};

/// What to do about clients in other languages.
#[derive(Debug, Clone, Subcommand)]
pub enum ClientCommand {
    /// Print the types of the cluster's services for the isx-client package
    #[command(before_help = "Examples:\n  isxctl client generate --lang python --package > schema.py")]
    Generate {
        /// Language to generate
        #[arg(long, value_enum)]
        lang: Language,
        /// Confirm that the file is for the package; there is no standalone client
        #[arg(long)]
        package: bool,
        /// In TypeScript, type the numbers that you read as number | bigint | Decimal, for values that a float cannot hold
        #[arg(long, requires = "package")]
        exact_numbers: bool,
    },
}

pub(crate) async fn run(env: &Environment, command: ClientCommand) -> Ended {
    let ClientCommand::Generate {
        lang,
        package,
        exact_numbers,
    } = command;
    if !package {
        let text = "the standalone client is gone, because it rounded numbers: install the package isx-client, and pass --package";
        return Err(CtlError::new(exit::USAGE, text).next("isxctl client generate --lang python --package > schema.py"));
    }
    let client = env.connect().await?;
    let (known, map) = (records(&client, None).await, client.cached_map());
    client.close().await;
    let mut services: Services = map.services.into_iter().map(|service| (service.name, None)).collect();
    for record in known? {
        let schema = record.schema.parse().map_err(|_| {
            let text = format!(
                "this isxctl can't read the schema of {}; use one of the cluster's version",
                record.schema.service
            );
            CtlError::new(exit::UNEXPECTED, text).next("isxctl version")
        })?;
        services.insert(record.schema.service, Some(schema));
    }
    services.retain(|name, _| index::parts(name).is_none());
    let source = source::generate(lang, &services, exact_numbers);
    if env.wants_document() {
        return env.print_json(&json!({"schema": "isx.client/1", "source": source}));
    }
    env.print_document(&source)
}
