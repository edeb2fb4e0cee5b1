//! What entities have with one another, for operators: messages outstanding, both ends of a pair compared, what one can do about a
//! message that is stuck, and reserved amounts.
mod amounts;
mod audit;
mod changes;
pub(crate) mod ledger;
pub(crate) mod list;
pub(crate) mod names;
pub(crate) mod pairs;
mod show;
mod standing;
pub(crate) mod tentative;

#[cfg(test)]
mod tests;

use std::time::Duration;

use clap::Subcommand;

use crate::args::span;
use crate::environment::{Ended, Environment};
use audit::audit;
use changes::{change, retry, take_back};
use isx_protocol::activity::ActivityAction;
use list::{Wanted, list};
use names::{Act, MessageName, Named, Side};
use show::{show_entity, show_pair};
use standing::Standing;
use tentative::TentativeCommand;

/// Verbs on what entities have with one another.
#[derive(Debug, Clone, Subcommand)]
pub enum ActivityCommand {
    /// Messages.
    #[command(flatten)]
    Messages(MessageCommand),
    /// Tentative operations.
    #[command(flatten)]
    Tentative(TentativeCommand),
}

/// Verbs on messages between entities.
#[derive(Debug, Clone, Subcommand)]
pub enum MessageCommand {
    /// List sender and receiver pairs and their delivery state
    #[command(
        before_help = "Examples:\n  isxctl activity list --state pending --older-than 10s\n  isxctl activity list --of campaign/c-1 --with profile"
    )]
    List {
        /// Filter by sender: SERVICE/KEY or SERVICE
        #[arg(long, value_name = "SENDER")]
        of: Option<Side>,
        /// Filter by receiver: SERVICE/KEY or SERVICE
        #[arg(long, value_name = "RECEIVER")]
        with: Option<Side>,
        /// Show only pairs in these states
        #[arg(long, value_enum, value_delimiter = ',', value_name = "STATE,STATE")]
        state: Vec<Standing>,
        /// Short for --state parked
        #[arg(long, conflicts_with = "state")]
        parked: bool,
        /// Show only pairs whose oldest pending or parked message is at least this old
        #[arg(long, value_parser = span, value_name = "SPAN")]
        older_than: Option<Duration>,
        /// Maximum number of rows
        #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
        limit: u32,
    },
    /// Show an entity's partners, or compare both ends of a pair message by message
    #[command(
        before_help = "Examples:\n  isxctl activity show campaign/c-1\n  isxctl activity show campaign/c-1 profile/p-17"
    )]
    Show {
        /// Entity, as SERVICE/KEY
        entity: Named,
        /// Other entity of the pair, as SERVICE/KEY
        partner: Option<Named>,
    },
    /// Resend pending messages now, and those parked after a refusal
    #[command(
        before_help = "Examples:\n  isxctl activity retry campaign/c-1 profile/p-17\n  isxctl activity retry campaign/c-1 profile/p-17 --message 1.41"
    )]
    Retry {
        /// Which pair.
        #[command(flatten)]
        act: Act,
        /// Resend only this refused message, as `activity show` names it
        #[arg(long, value_name = "SESSION.NUMBER")]
        message: Option<MessageName>,
    },
    /// Pause delivery for a pair; messages are kept until `unpark`
    Park(Act),
    /// Resume delivery for a parked pair
    Unpark(Act),
    /// Discard the first parked refused message, or else cancel the first pending one
    #[command(
        before_help = "Examples:\n  isxctl activity skip campaign/c-1 profile/p-17 --because 'p-17 can never take it' --confirm campaign/c-1"
    )]
    Skip {
        /// The pair.
        #[command(flatten)]
        act: Act,
        /// The message has taken effect, so its sender must not compensate for it
        #[arg(long)]
        applied: bool,
    },
    /// Check that both ends of each pair agree on messages and reserved amounts
    #[command(before_help = "Examples:\n  isxctl activity audit\n  isxctl activity audit --of campaign --sample 1000")]
    Audit {
        /// Check only pairs in which this service sends or receives
        #[arg(long, value_name = "SERVICE")]
        of: Option<String>,
        /// Check a random sample of this many pairs per direction
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
        sample: Option<u32>,
    },
}

pub(crate) async fn run(env: &Environment, command: ActivityCommand) -> Ended {
    match command {
        ActivityCommand::Messages(command) => messages(env, command).await,
        ActivityCommand::Tentative(command) => tentative::run(env, command).await,
    }
}

async fn messages(env: &Environment, command: MessageCommand) -> Ended {
    match command {
        MessageCommand::List {
            of,
            with,
            mut state,
            parked,
            older_than,
            limit,
        } => {
            if parked {
                state.push(Standing::Parked);
            }
            let wanted = Wanted {
                of,
                with,
                states: state,
                older_than,
                limit: limit as usize,
            };
            list(env, wanted).await
        }
        MessageCommand::Show {
            entity,
            partner: Some(partner),
        } => show_pair(env, &entity.position(), &partner.position()).await,
        MessageCommand::Show { entity, partner: None } => show_entity(env, &entity.position()).await,
        MessageCommand::Retry { act, message } => retry(env, &act, message).await,
        MessageCommand::Park(act) => change(env, &act, "park", ActivityAction::Park).await,
        MessageCommand::Unpark(act) => change(env, &act, "unpark", ActivityAction::Unpark).await,
        MessageCommand::Skip { act, applied } => take_back(env, &act, None, applied).await,
        MessageCommand::Audit { of, sample } => audit(env, of.as_deref(), sample.map(|n| n as usize)).await,
    }
}
