//! Bearer tokens for HTTP. The secret is made here, and the cluster gets its hash.
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::environment::Environment;
use crate::error::CtlError;
use crate::link::unexpected;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::message::Role;
use isx_protocol::operator::{Order, Question, Told};
use isx_protocol::request::{Request, Response};
use isx_protocol::token::{HttpToken, TokenId};
use isx_security::token::{new_token, token_hash};

/// Nodes without a replica of the directory ask for news every second.
const SPREADS_WITHIN: Duration = Duration::from_secs(3);
const ASK_EVERY: Duration = Duration::from_millis(50);

/// Makes a token, and returns it behind its secret.
pub(super) async fn create(
    env: &Environment,
    client: &Client,
    role: Option<Role>,
    user: Option<String>,
    ttl: Duration,
) -> Result<(String, TokenId, HttpToken), CtlError> {
    let secret = new_token();
    let (hash, ttl_s) = (token_hash(&secret).expect("a token"), ttl.as_secs());
    let order = match user {
        Some(user) => Order::CreateUserToken {
            hash,
            user,
            role,
            ttl_s,
        },
        None => Order::CreateHttpToken {
            hash,
            role: role.expect("--http requires --role or --user"),
            ttl_s,
        },
    };
    let id = RequestId::random();
    let (id, token) = ask(client, Request::Order { order, id })
        .await?
        .pop()
        .ok_or_else(unexpected)?;
    wait_for_nodes(env, client, id, true).await;
    Ok((secret, id, token))
}

pub(super) async fn list(client: &Client) -> Result<Vec<(TokenId, HttpToken)>, CtlError> {
    ask(client, Request::Question(Question::HttpTokens)).await
}

async fn ask(client: &Client, request: Request) -> Result<Vec<(TokenId, HttpToken)>, CtlError> {
    if let Response::Told(told) = client.request(request).await?
        && let Told::HttpTokens(tokens) = *told
    {
        return Ok(tokens);
    }
    Err(unexpected())
}

/// Waits until each node knows whether the token is valid, and names those that do not.
pub(super) async fn wait_for_nodes(env: &Environment, client: &Client, token: TokenId, is_valid: bool) {
    if env.only_tries() {
        return;
    }
    let mut waits = JoinSet::new();
    for node in client
        .cached_map()
        .nodes
        .into_iter()
        .filter(|node| node.membership.is_member())
    {
        let client = client.clone();
        let knows = async move {
            loop {
                if let Ok(Response::Map(map)) = client.ask(node.id, Request::Map).await
                    && map.policy.http_tokens.keys().any(|hash| hash.id() == token) == is_valid
                {
                    return;
                }
                sleep(ASK_EVERY).await;
            }
        };
        waits.spawn(async move { timeout(SPREADS_WITHIN, knows).await.is_err().then_some(node.name) });
    }
    let mut behind: Vec<String> = waits.join_all().await.into_iter().flatten().collect();
    behind.sort();
    for name in behind {
        let does = if is_valid { "refuse" } else { "accept" };
        env.say(&format!(
            "{name} has not confirmed this, and may {does} {token} until it hears from the directory"
        ));
    }
}
