//! Tokens: made, listed, revoked.
mod http;
pub(crate) mod line;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Subcommand};
use serde_json::Value;

use crate::args::within;
use crate::command::user::{UserRole, word};
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::timestamp;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::RequestId;
use isx_protocol::message::Role;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_protocol::token::{Allowed, HttpToken, TokenId, TokenView};
use isx_protocol::units::TOKEN_TTL;
use isx_security::ca::write_key;
use line::{authority, join_line, say_how, unread};

/// Verbs on tokens.
#[derive(Debug, Clone, Subcommand)]
pub enum TokenCommand {
    /// Create a join token or an HTTP bearer token; keep it secret
    #[command(group(ArgGroup::new("rights").args(["role", "user"]).multiple(true)))]
    Create {
        /// Token lifetime, at most 30d
        #[arg(long, value_parser = within(TOKEN_TTL), default_value = "1h", value_name = "SPAN")]
        ttl: Duration,
        /// Number of hosts that may join with the token
        #[arg(long, default_value_t = 1, value_name = "COUNT")]
        uses: u32,
        /// Require the joining node to use this name
        #[arg(long)]
        name: Option<String>,
        /// Require joining nodes to be in this zone
        #[arg(long)]
        zone: Option<String>,
        /// Admit nodes without `isxctl node approve`
        #[arg(long)]
        no_approval: bool,
        /// Write the token to a new file that only its owner can read
        #[arg(long, value_name = "FILE")]
        out: Option<PathBuf>,
        /// Create a bearer token for the HTTP gateway
        #[arg(long, requires = "rights", conflicts_with_all = ["uses", "name", "zone", "no_approval"])]
        http: bool,
        /// Role of the HTTP token
        #[arg(long, value_enum, requires = "http")]
        role: Option<UserRole>,
        /// Act as this user, so that idempotency keys outlive the token
        #[arg(long, requires = "http", value_name = "NAME")]
        user: Option<String>,
    },
    /// List active tokens
    List,
    /// Revoke a token; nodes that joined with it remain members
    Revoke {
        /// Token id, from `isxctl token list`
        token: TokenId,
    },
}

pub(crate) async fn run(env: &Environment, command: TokenCommand) -> Ended {
    match command {
        TokenCommand::Create { out: Some(path), .. } if path.exists() => {
            let text = format!("`{}` is there already; name a new file", path.display());
            Err(CtlError::new(exit::USAGE, text))
        }
        TokenCommand::Create {
            http: true,
            role,
            user,
            ttl,
            out,
            ..
        } => create_http(env, ttl, role.map(Role::from), user, out.as_deref()).await,
        TokenCommand::Create {
            ttl,
            uses,
            name,
            zone,
            no_approval,
            out,
            ..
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
    let client = env.connect().await?;
    let (line, token) = join_line(&client, &authority(env)?, ttl, allowed, None).await?;
    line::warn_without_signer(env, &client).await;
    hand_out(env, &token.clone().into(), &line.to_string(), out, || {
        say_how(env, ttl, &token, out)
    })
}

async fn create_http(
    env: &Environment,
    ttl: Duration,
    role: Option<Role>,
    user: Option<String>,
    out: Option<&Path>,
) -> Ended {
    let client = env.connect().await?;
    let (secret, id, token) = http::create(env, &client, role, user, ttl).await?;
    let how = format!(
        "{id} has the role {} until {}. Send the secret as `Authorization: Bearer SECRET`",
        word(token.role),
        timestamp(token.ends_ms)
    );
    hand_out(env, &(id, token).into(), &secret, out, || env.say(&how))
}

/// Prints a new token's secret, or writes it to `out`.
fn hand_out(env: &Environment, token: &Row, secret: &str, out: Option<&Path>, explain: impl FnOnce()) -> Ended {
    // The secret of a token that was only tried is of no use.
    let is_dry = env.global.dry_run;
    if let Some(path) = out.filter(|_| !is_dry) {
        write_key(path, &format!("{secret}\n")).map_err(|error| {
            let error = CtlError::from_error(exit::UNEXPECTED, &error).with_committed(Committed::Yes);
            error.next(command!("isxctl token revoke {}", token.id))
        })?;
    }
    if env.wants_document() {
        let mut value = listing().item(token);
        value["schema"] = "isx.token/1".into();
        value["line"] = if is_dry || out.is_some() {
            Value::Null
        } else {
            secret.into()
        };
        value["validForSeconds"] = (token.ends_ms.saturating_sub(token.made_ms) / 1_000).into();
        return env.print_json(&value).map_err(|error| unread(error, token.id));
    }
    if is_dry {
        return env.print("a token can be made\n");
    }
    explain();
    match out {
        Some(_) => Ok(0),
        None => env
            .print_document(&format!("{secret}\n"))
            .map_err(|error| unread(error, token.id)),
    }
}

/// A token of either kind.
struct Row {
    id: TokenId,
    /// Of a join token.
    allowed: Option<Allowed>,
    /// Of an HTTP token.
    role: Option<Role>,
    by: String,
    made_ms: u64,
    ends_ms: u64,
}

impl From<TokenView> for Row {
    fn from(token: TokenView) -> Self {
        Self {
            id: token.id,
            allowed: Some(token.allowed),
            role: None,
            by: token.by,
            made_ms: token.made_ms,
            ends_ms: token.ends_ms,
        }
    }
}

impl From<(TokenId, HttpToken)> for Row {
    fn from((id, token): (TokenId, HttpToken)) -> Self {
        Self {
            id,
            allowed: None,
            role: Some(token.role),
            by: token.attribution(),
            made_ms: token.made_ms,
            ends_ms: token.ends_ms,
        }
    }
}

fn listing() -> Listing<'static, Row> {
    let of_join = |cell: fn(&Allowed) -> (String, Value)| {
        move |token: &Row| token.allowed.as_ref().map_or(("-".to_owned(), Value::Null), cell)
    };
    fn any(text: Option<&str>) -> (String, Value) {
        (text.unwrap_or("any").to_owned(), text.into())
    }
    Listing::new("isx.token.list/1")
        .column("TOKEN", "token", |token: &Row| token.id.to_string())
        .column("ROLE", "role", |token| token.role.map_or("join".to_owned(), word))
        .column(
            "USES",
            "usesLeft",
            of_join(|allowed| (allowed.uses.to_string(), allowed.uses.into())),
        )
        .column("NAME", "name", of_join(|allowed| any(allowed.name.as_deref())))
        .column("ZONE", "zone", of_join(|allowed| any(allowed.zone.as_deref())))
        .column(
            "APPROVAL",
            "needsApproval",
            of_join(|allowed| {
                let needs = allowed.needs_approval;
                (if needs { "needed" } else { "no" }.to_owned(), needs.into())
            }),
        )
        .column("BY", "by", |token| token.by.clone())
        .column("MADE", "made", |token| timestamp(token.made_ms))
        .column("ENDS", "ends", |token| timestamp(token.ends_ms))
}

/// The valid tokens that a user has created for others than itself.
pub(crate) async fn created_by(client: &Client, user: &str) -> Result<Vec<TokenId>, CtlError> {
    let join = tokens(client)
        .await?
        .into_iter()
        .filter(|token| token.by == user)
        .map(|token| token.id);
    let bearer = http::list(client)
        .await?
        .into_iter()
        .filter(|(_, token)| token.by == user && token.user() != Some(user));
    Ok(join.chain(bearer.map(|(id, _)| id)).collect())
}

async fn list(env: &Environment) -> Ended {
    let client = env.connect().await?;
    let mut tokens: Vec<Row> = tokens(&client).await?.into_iter().map(Row::from).collect();
    tokens.extend(http::list(&client).await?.into_iter().map(Row::from));
    // By their end: ids are random, and what ends next is what an operator looks for.
    tokens.sort_by_key(|token| (token.ends_ms, token.id));
    env.print_listing(&listing().with(tokens))
}

async fn revoke(env: &Environment, token: TokenId) -> Ended {
    let client = env.connect().await?;
    let is_http = http::list(&client).await?.iter().any(|(id, _)| *id == token);
    if !is_http && !tokens(&client).await?.iter().any(|known| known.id == token) {
        let text =
            format!("there is no token {token}: it was used up or revoked, or it has ended; nothing was changed");
        return Err(CtlError::new(exit::NOT_FOUND, text).next("isxctl token list"));
    }
    let (order, id) = (Order::RevokeToken(token), RequestId::random());
    client
        .request(Request::Order {
            order,
            id,
            dry_run: false,
        })
        .await?;
    if is_http {
        http::wait_for_nodes(env, &client, token, false).await;
        return env.print(&format!("{token} is revoked\n"));
    }
    env.print(&format!(
        "{token} lets nobody join any more; nodes that joined with it stay\n"
    ))
}

pub(crate) async fn tokens(client: &Client) -> Result<Vec<TokenView>, CtlError> {
    Ok(client.request(ask::join_tokens()).await?)
}
