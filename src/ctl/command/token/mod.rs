//! Join tokens: made, listed, revoked.
pub(crate) mod line;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use serde_json::Value;

use crate::args::within;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::timestamp;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::operator::{Order, Question, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::token::{Allowed, TokenId, TokenView};
use isx_protocol::units::TOKEN_TTL;
use isx_security::ca::write_key;
use line::{authority, join_line, say_how, unexpected, unread};

/// Verbs on tokens.
#[derive(Debug, Clone, Subcommand)]
pub enum TokenCommand {
    /// Print a line with which a host may join; it is secret
    Create {
        /// How long it is valid, at most 30 days
        #[arg(long, value_parser = within(TOKEN_TTL), default_value = "1h", value_name = "SPAN")]
        ttl: Duration,
        /// How many hosts may use it
        #[arg(long, default_value_t = 1, value_name = "COUNT")]
        uses: u32,
        /// The only name that its host may take
        #[arg(long)]
        name: Option<String>,
        /// The only zone that its hosts may be in
        #[arg(long)]
        zone: Option<String>,
        /// Let its hosts in without `isxctl node approve`
        #[arg(long)]
        no_approval: bool,
        /// Write the line into a new file that only its owner can read
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
    },
    /// List the tokens that have not ended
    List,
    /// End a token; nodes that joined with it stay
    Revoke {
        /// Its id, as `isxctl token list` shows it
        token: TokenId,
    },
}

pub(crate) async fn run(env: &Environment, command: TokenCommand) -> Ended {
    match command {
        TokenCommand::Create {
            ttl,
            uses,
            name,
            zone,
            no_approval,
            out,
        } => {
            let allowed = Allowed {
                uses,
                name,
                zone,
                needs_approval: !no_approval,
            };
            create(env, ttl, allowed, out.as_deref()).await
        }
        TokenCommand::List => list(env).await,
        TokenCommand::Revoke { token } => revoke(env, token).await,
    }
}

async fn create(env: &Environment, ttl: Duration, allowed: Allowed, out: Option<&Path>) -> Ended {
    if let Some(path) = out.filter(|path| path.exists()) {
        let text = format!("`{}` is there already; name a new file", path.display());
        return Err(CtlError::new(exit::USAGE, text));
    }
    let client = env.connect().await?;
    let (line, token) = join_line(&client, &authority(env)?, ttl, allowed).await?;
    // Of a token that was only tried, a line would let no host in.
    let is_dry = env.global.dry_run;
    if let Some(path) = out.filter(|_| !is_dry) {
        write_key(path, &format!("{line}\n")).map_err(|error| {
            let error = CtlError::from_error(exit::UNEXPECTED, &error).with_committed(Committed::Yes);
            error.next(command!("isxctl token revoke {}", token.id))
        })?;
    }
    if env.wants_document() {
        let mut value = listing().item(&token);
        value["schema"] = "isx.token/1".into();
        value["line"] = match out {
            _ if is_dry => Value::Null,
            Some(_) => Value::Null,
            None => line.to_string().into(),
        };
        value["validForSeconds"] = ttl.as_secs().into();
        return env.print_json(&value).map_err(|error| unread(error, &token));
    }
    if is_dry {
        return env.print("a token can be made\n");
    }
    say_how(env, ttl, &token, out);
    match out {
        Some(_) => Ok(0),
        None => env
            .print_document(&format!("{line}\n"))
            .map_err(|error| unread(error, &token)),
    }
}

fn listing() -> Listing<'static, TokenView> {
    let any = |text: &Option<String>| (text.clone().unwrap_or_else(|| "any".to_owned()), text.clone());
    Listing::new("isx.token.list/1")
        .column("TOKEN", "token", |token: &TokenView| token.id.to_string())
        .column("USES", "usesLeft", |token| token.allowed.uses)
        .column("NAME", "name", move |token| any(&token.allowed.name))
        .column("ZONE", "zone", move |token| any(&token.allowed.zone))
        .column("APPROVAL", "needsApproval", |token| {
            let needs = token.allowed.needs_approval;
            (if needs { "needed" } else { "no" }.to_owned(), needs)
        })
        .column("BY", "by", |token| token.by.clone())
        .column("MADE", "made", |token| timestamp(token.made_ms))
        .column("ENDS", "ends", |token| timestamp(token.ends_ms))
}

async fn list(env: &Environment) -> Ended {
    let client = env.connect().await?;
    let mut tokens = tokens(&client).await?;
    // By their end: ids are random, and what ends next is what an operator looks for.
    tokens.sort_by_key(|token| (token.ends_ms, token.id));
    env.print_listing(&listing().with(tokens))
}

async fn revoke(env: &Environment, token: TokenId) -> Ended {
    let client = env.connect().await?;
    if !tokens(&client).await?.iter().any(|known| known.id == token) {
        let text =
            format!("there is no token {token}: it was used up or revoked, or it has ended; nothing was changed");
        return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl token list"));
    }
    let (order, id) = (Order::RevokeToken(token), RequestId::random());
    client.request(Request::Order { order, id }).await?;
    env.print(&format!(
        "{token} lets nobody join any more; nodes that joined with it stay\n"
    ))
}

pub(crate) async fn tokens(client: &Client) -> Result<Vec<TokenView>, CtlError> {
    match client.request(Request::Question(Question::Tokens)).await? {
        Response::Told(told) => match *told {
            Told::Tokens(tokens) => Ok(tokens),
            _ => Err(unexpected()),
        },
        _ => Err(unexpected()),
    }
}
