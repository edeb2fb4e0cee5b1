//! Bearer tokens for HTTP. The secret is made here, and the cluster gets its hash.
use std::time::Duration;

use crate::environment::Environment;
use crate::error::CtlError;
use crate::link::access::nodes_behind;
use crate::link::unexpected;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::message::Role;
use isx_protocol::operator::Order;
use isx_protocol::token::{HttpToken, TokenId};
use isx_security::token::{new_token, token_hash};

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
    let (id, token) = client
        .request(ask::create_http_token(order))
        .await?
        .pop()
        .ok_or_else(unexpected)?;
    wait_for_nodes(env, client, id, true).await;
    Ok((secret, id, token))
}

pub(super) async fn list(client: &Client) -> Result<Vec<(TokenId, HttpToken)>, CtlError> {
    Ok(client.request(ask::http_tokens()).await?)
}

/// Waits until each node knows whether the token is valid, and names those that do not.
pub(super) async fn wait_for_nodes(env: &Environment, client: &Client, token: TokenId, is_valid: bool) {
    if env.only_tries() {
        return;
    }
    for name in nodes_behind(client, |map| {
        map.policy.http_tokens.keys().any(|hash| hash.id() == token) == is_valid
    })
    .await
    {
        let does = if is_valid { "refuse" } else { "accept" };
        env.say(&format!(
            "{name} has not confirmed this, and may {does} {token} until it hears from the directory"
        ));
    }
}
