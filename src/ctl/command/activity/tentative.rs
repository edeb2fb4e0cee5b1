//! Tentative operations: reserve, confirm, cancel.
use std::time::{Duration, Instant};

use clap::Subcommand;
use serde_json::json;

use crate::args::within;
use crate::command::activity::changes;
use crate::command::activity::ledger::{By, ledger, ledger_of, pages};
use crate::command::activity::names::{Act, MessageName, Named};
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::shell::command;
use crate::render::table::{Cell, Format, Listing};
use crate::render::text::{named, timestamp};
use isx_client::Client;
use isx_protocol::activity::OperationState;
use isx_protocol::id::RequestId;
use isx_protocol::request::{Change, Condition, Write};
use isx_protocol::reservation::Reservation;
use isx_protocol::tentative::{LedgerPool, RESERVATIONS_MAX, Stage, Tentative};
use isx_protocol::units::ENTITY_TTL;

/// Verbs on tentative operations.
#[derive(Debug, Clone, Subcommand)]
pub enum TentativeCommand {
    /// Reserve an amount from a pool until it is confirmed, cancelled or expired
    #[command(
        before_help = "Examples:\n  isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 50 --deadline 10m"
    )]
    Reserve {
        /// Requesting entity, as SERVICE/KEY
        entity: Named,
        /// Entity that holds the pool, as SERVICE/KEY
        holder: Named,
        /// Pool field in the holder's schema
        #[arg(long, value_name = "FIELD")]
        resource: String,
        /// Amount to reserve
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(i64).range(1..))]
        amount: i64,
        /// Time after which the holder may expire the reservation
        #[arg(long, value_parser = within(ENTITY_TTL), default_value = "10m", value_name = "SPAN")]
        deadline: Duration,
        /// How it is asked for.
        #[command(flatten)]
        how: How,
    },
    /// Confirm a reservation and consume its amount
    Confirm {
        /// Requesting entity, as SERVICE/KEY
        entity: Named,
        /// Entity that holds the pool, as SERVICE/KEY
        holder: Named,
        /// Operation number printed by `reserve`
        operation: u64,
        /// How it is asked for.
        #[command(flatten)]
        how: How,
    },
    /// Cancel a reservation, or with --message a message that is not yet applied
    #[command(
        before_help = "Examples:\n  isxctl activity cancel profile/p-1 campaign/c-1 7\n  isxctl activity cancel campaign/c-1 profile/p-1 --message 41 --because 'sent by mistake'"
    )]
    Cancel {
        /// Requester or sender, as SERVICE/KEY
        entity: Named,
        /// Holder or receiver, as SERVICE/KEY
        holder: Named,
        /// Operation number printed by `reserve`
        #[arg(required_unless_present = "message", conflicts_with = "message")]
        operation: Option<u64>,
        /// Cancel this message, as `activity show` names it; a parked refused message is discarded
        #[arg(long, value_name = "N", requires = "because")]
        message: Option<MessageName>,
        /// Reason to record with the cancelled message
        #[arg(long, value_name = "TEXT", requires = "message")]
        because: Option<String>,
        /// How it is asked for.
        #[command(flatten)]
        how: How,
    },
    /// List an entity's open reservations and the last 1,000 that ended
    #[command(before_help = "Examples:\n  isxctl activity operations profile/p-1")]
    Operations {
        /// Requesting entity, as SERVICE/KEY
        entity: Named,
    },
    /// Show reserved amounts with their holders and requesters
    #[command(
        before_help = "Examples:\n  isxctl activity ledger\n  isxctl activity ledger --of campaign/c-1\n  isxctl activity ledger --by age"
    )]
    Ledger {
        /// List each reservation of this holder (SERVICE/KEY), and the amount consumed
        #[arg(long, value_name = "SERVICE/KEY", conflicts_with = "by")]
        of: Option<Named>,
        /// Group the rows
        #[arg(long, value_enum, default_value = "holder")]
        by: By,
    },
}

/// How a change is asked for.
#[derive(Debug, Clone, clap::Args)]
pub struct How {
    /// Do not wait for the holder's answer
    #[arg(long)]
    pub no_wait: bool,
    /// Retry an earlier request under its id, without applying it twice
    #[arg(long, value_name = "ID")]
    pub request_id: Option<RequestId>,
}

pub(crate) async fn run(env: &Environment, command: TentativeCommand) -> Ended {
    match command {
        TentativeCommand::Reserve {
            entity,
            holder,
            resource,
            amount,
            deadline,
            how,
        } => {
            let wanted = Tentative::Reserve {
                holder: holder.position(),
                resource,
                amount,
                ttl_ms: deadline.as_millis() as u64,
            };
            change(env, &entity, wanted, &how).await
        }
        TentativeCommand::Confirm {
            entity,
            holder,
            operation,
            how,
        } => {
            let holder = holder.position();
            change(env, &entity, Tentative::Confirm { holder, operation }, &how).await
        }
        TentativeCommand::Cancel {
            entity,
            holder,
            message: Some(number),
            because,
            how,
            ..
        } => {
            let act = Act {
                entity,
                partner: holder,
                because: because.unwrap_or_default(),
                dry_run: env.global.dry_run,
                request_id: how.request_id,
            };
            changes::cancel(env, &act, number).await
        }
        TentativeCommand::Cancel {
            entity,
            holder,
            operation,
            how,
            ..
        } => {
            let holder = holder.position();
            let operation = operation.ok_or_else(|| CtlError::new(exit::USAGE, "an operation's number is missing"))?;
            change(env, &entity, Tentative::Cancel { holder, operation }, &how).await
        }
        TentativeCommand::Operations { entity } => list_operations(env, &entity).await,
        TentativeCommand::Ledger { of: Some(of), .. } => ledger_of(env, &of).await,
        TentativeCommand::Ledger { of: None, by } => ledger(env, by).await,
    }
}

async fn change(env: &Environment, entity: &Named, wanted: Tentative, how: &How) -> Ended {
    let id = how.request_id.unwrap_or_else(RequestId::fresh);
    // Taking back an operation is no more dangerous than making one; a message is another matter.
    env.agreed();
    let client = env.connect().await?;
    if env.global.dry_run {
        let tried = match env.write(&client, write_of(entity, &wanted, id)).await {
            Ok(_) => objection(&client, entity, &wanted).await,
            Err(error) => Err(error),
        };
        client.close().await;
        if let Some(why) = tried? {
            let text = format!("{} would decline: {why}", named(wanted.holder()));
            return Err(CtlError::new(exit::REFUSED, text));
        }
        return env.print(&format!(
            "{}/{}   would ask {}\n",
            entity.service,
            entity.key,
            named(wanted.holder())
        ));
    }
    let done = carry_out(env, &client, entity, &wanted, id, how).await;
    client.close().await;
    let known = done?;
    print_operation(env, entity, &known, id)?;
    match (&wanted, known.operation.stage) {
        (_, Stage::Ended(OperationState::Declined | OperationState::Expired)) => Ok(exit::REFUSED),
        _ => Ok(exit::OK),
    }
}

/// Why a holder would not do what is wanted, by its ledger. A dry run sends it nothing, so it is not there to answer.
async fn objection(client: &Client, entity: &Named, wanted: &Tentative) -> Result<Option<String>, CtlError> {
    let holder = wanted.holder();
    let known = match wanted {
        Tentative::Reserve { .. } => None,
        Tentative::Confirm { operation, .. } | Tentative::Cancel { operation, .. } => {
            reservation(client, entity, *operation)
                .await?
                .map(|known| known.operation)
        }
    };
    let page = pages(client, holder.clone(), holder.successor()).await?;
    match wanted {
        Tentative::Reserve { resource, amount, .. } => {
            let (service, key) = holder.parts();
            if client.get(service, key.unwrap_or_default()).await?.is_none() {
                return Ok(Some(format!("there is no {}", named(holder))));
            }
            Ok(refusal(service, &page.pools, resource, *amount))
        }
        Tentative::Confirm { operation, .. } | Tentative::Cancel { operation, .. } => {
            // What the holder has given back alone is over, though its message may still be on its way.
            let is_tentative = known.is_some_and(|known| matches!(known.stage, Stage::Tentative { .. }));
            let mut held = page.items.iter();
            let is_held = held.any(|item| item.requester == entity.position() && item.operation == *operation);
            Ok((is_tentative && !is_held).then(|| format!("operation {operation} has expired")))
        }
    }
}

/// Why an amount can't be set aside, as the holder says it.
fn refusal(service: &str, pools: &[LedgerPool], resource: &str, amount: i64) -> Option<String> {
    let pool = pools.iter().find(|pool| pool.resource == resource);
    let Some((pool, total)) = pool.and_then(|pool| Some((pool, pool.total?))) else {
        return Some(format!("the schema of `{service}` has no pool `{resource}`"));
    };
    if pool.open >= RESERVATIONS_MAX {
        return Some(format!(
            "{} has {RESERVATIONS_MAX} operations open",
            named(&pool.holder)
        ));
    }
    let left = i128::from(total) - i128::from(pool.reserved) - i128::from(pool.confirmed);
    (i128::from(amount) > left).then(|| format!("{left} of {total} are left"))
}

fn write_of(entity: &Named, wanted: &Tentative, id: RequestId) -> Write {
    Write {
        service: entity.service.clone(),
        key: entity.key.clone(),
        id,
        condition: Condition::Always,
        change: Change::Tentative(wanted.clone()),
    }
}

async fn carry_out(
    env: &Environment,
    client: &Client,
    entity: &Named,
    wanted: &Tentative,
    id: RequestId,
    how: &How,
) -> Result<Reservation, CtlError> {
    let written = env.write(client, write_of(entity, wanted, id)).await?;
    let number = match wanted {
        Tentative::Confirm { operation, .. } | Tentative::Cancel { operation, .. } => *operation,
        Tentative::Reserve { .. } => {
            let begun = written.sent.iter().find_map(|sent| sent.operation);
            begun.ok_or_else(|| CtlError::new(exit::UNEXPECTED, "the answer names no operation"))?
        }
    };
    let until = Instant::now() + env.global.timeout;
    let mut pause = Duration::from_millis(5);
    loop {
        // The request itself is done.
        let known = reservation(client, entity, number).await;
        let known = known.map_err(|error| error.with_committed(Committed::Yes))?;
        let Some(known) = known else {
            let text = format!(
                "{}/{} does not know operation {number} any more",
                entity.service, entity.key
            );
            return Err(CtlError::new(exit::NOT_FOUND, text));
        };
        let is_settled = match known.operation.stage {
            Stage::Asked | Stage::Confirming | Stage::Cancelling => how.no_wait,
            Stage::Tentative { .. } | Stage::Ended(_) => true,
        };
        if is_settled {
            return Ok(known);
        }
        if Instant::now() >= until {
            let holder = named(&known.operation.holder);
            let text = format!("{holder} has not answered about operation {number} yet; the request is recorded");
            let error = CtlError::new(exit::TIME_LIMIT, text).with_committed(Committed::Yes);
            return Err(error
                .next(command!("isxctl activity operations {}/{}", entity.service, entity.key))
                .next("isxctl status"));
        }
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(Duration::from_millis(200));
    }
}

async fn reservation(client: &Client, entity: &Named, number: u64) -> Result<Option<Reservation>, CtlError> {
    let found = client.reservations(&entity.service, &entity.key, &[number]).await?;
    Ok(found.items.into_iter().next())
}

fn listing() -> Listing<'static, Reservation> {
    Listing::new("isx.operation.list/1")
        // Numbers of operations are names: a name is a string.
        .column("OPERATION", "operation", |known: &Reservation| {
            known.operation.operation.to_string()
        })
        .column("HOLDER", "holder", |known| named(&known.operation.holder))
        .column("RESOURCE", "resource", |known| known.operation.resource.clone())
        .column("AMOUNT", "amount", |known| known.operation.amount)
        .column("STATE", "state", |known| known.operation.stage.word().0)
        .column("UNTIL", "until", |known| known.operation.stage.word().1.map(timestamp))
        .column("SINCE", "since", |known| timestamp(known.operation.wall_ms))
        .column("REASON", "reason", |known| Cell::or_dash(&known.operation.reason))
        .wide("CONFIRMED", "confirmed", |known| known.confirmed)
        .wide("REFUNDED", "refunded", |known| known.refunded)
}

fn print_operation(env: &Environment, entity: &Named, reservation: &Reservation, id: RequestId) -> Ended {
    let known = &reservation.operation;
    match env.format() {
        Format::Json | Format::Yaml | Format::Jsonl | Format::Plain => {
            let mut item = listing().item(reservation);
            item["schema"] = json!("isx.operation/1");
            item["entity"] = json!(format!("{}/{}", entity.service, entity.key));
            item["requestId"] = json!(id.to_string());
            env.print_json(&item)
        }
        Format::Name => env.print_name(&known.operation.to_string()),
        _ => {
            let (mut state, until) = known.stage.word();
            if let Some(until) = until {
                state += &format!(" until {}", timestamp(until));
            }
            if !known.reason.is_empty() {
                state += &format!(": {}", known.reason);
            }
            env.print(&format!(
                "{}/{}   operation {}   {} {} of {}   {state}   request {id}\n",
                entity.service,
                entity.key,
                known.operation,
                known.amount,
                known.resource,
                named(&known.holder)
            ))
        }
    }
}

async fn list_operations(env: &Environment, entity: &Named) -> Ended {
    let client = env.connect().await?;
    let all = client.reservations(&entity.service, &entity.key, &[]).await;
    client.close().await;
    let all = all?;
    if all.forgotten > 0 {
        env.say(&format!("outcomes that are no longer kept: {}", all.forgotten));
    }
    let mut listing = listing().with(all.items);
    listing.about.push(("forgotten", json!(all.forgotten)));
    env.print_listing(&listing)
}
