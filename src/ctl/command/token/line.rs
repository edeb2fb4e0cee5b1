//! The line with which a host joins. Its secret is made here, and the cluster gets its hash.
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::command::cert::trust;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;
use crate::render::text::span;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::endpoint::Endpoint;
use isx_protocol::id::NodeId;
use isx_protocol::operator::Order;
use isx_protocol::request::Request;
use isx_protocol::shard_map::Membership;
use isx_protocol::token::{Allowed, NewToken, TokenId, TokenView};
use isx_security::bundle::authorities;
use isx_security::ca::{JoinLine, Pin};
use isx_security::files::read_credentials;
use isx_security::token::{new_token, token_hash};

/// Makes a token, and the line that holds everything that a new host needs: it knows no node yet, so the line tells it whom
/// to ask, and by which authority to know them. `ca` is that authority's certificate.
pub(crate) async fn join_line(
    client: &Client,
    ca: &Path,
    ttl: Duration,
    allowed: Allowed,
    replaces: Option<NodeId>,
) -> Result<(JoinLine, TokenView), CtlError> {
    let unusable = |error: &dyn std::error::Error| {
        let mut this = CtlError::from_error(exit::USAGE, error);
        this.message = format!(
            "cannot use the certificate authority `{}`: {}",
            ca.display(),
            this.message
        );
        this
    };
    let mut pem = read_credentials(ca).map_err(|error| unusable(&error))?;
    // The file may date from a rotation, and only the nodes can tell which CA is theirs now.
    if authorities(&pem).is_ok_and(|all| all.len() > 1)
        && let Some(signer) = trust::of_signer(client).await
    {
        pem = signer.state.authorities;
    }
    let pin = Pin::of_pem(&pem).map_err(|error| unusable(&error))?;
    let secret = new_token();
    let new = NewToken {
        hash: token_hash(&secret).expect("a token"),
        ttl_s: ttl.as_secs(),
        allowed,
    };
    new.check().map_err(|why| CtlError::new(exit::USAGE, why))?;
    let order = match replaces {
        Some(old) => Order::CreateReplacementToken { old, token: new },
        None => Order::CreateToken(new),
    };
    let tokens = client.request(ask::create_join_token(order)).await?;
    let token = tokens.into_iter().next().ok_or_else(unexpected)?;
    let mut nodes = client.cached_map().nodes;
    // One that joins has never been heard where it says that it is.
    nodes.retain(|node| matches!(node.membership, Membership::Active | Membership::Leaving));
    nodes.retain(|node| Some(node.id) != replaces && !node.is_given_up());
    // Those with the authority's key first: the others can only name them.
    nodes.sort_by_key(|node| !node.signs);
    let line = JoinLine {
        endpoints: (nodes.iter())
            .map(|node| Endpoint::of(node.id, &node.address).to_string())
            .collect(),
        pin,
        token: secret,
    };
    Ok((line, token))
}

pub(crate) async fn signer_answers(client: &Client) -> bool {
    let nodes = client.cached_map().nodes;
    // A founder that has not registered may turn out to be one.
    let signers = nodes
        .iter()
        .filter(|node| node.membership.is_member() && (node.signs || node.key.is_none()));
    let requests = Vec::from_iter(signers.map(|node| Box::pin(client.ask(node.id, Request::Certificates))));
    !requests.is_empty() && futures_util::future::select_ok(requests).await.is_ok()
}

/// A host would wait until a signer runs.
pub(crate) async fn warn_without_signer(env: &Environment, client: &Client) {
    if !signer_answers(client).await {
        env.say_even_if_quiet(
            "warning: no node with the CA key answers, so the host will wait; see `isxctl health SIGNERS_FEW`",
        );
    }
}

/// The certificate of the authority of the context's cluster.
pub(crate) fn authority(env: &Environment) -> Result<PathBuf, CtlError> {
    Ok(env.context(None)?.1.ca)
}

/// What the new host does with the line.
pub(crate) fn say_how(env: &Environment, ttl: Duration, token: &TokenView, out: Option<&Path>) {
    let allowed = &token.allowed;
    let hosts = match allowed.uses {
        1 => "one host".to_owned(),
        uses => format!("{uses} hosts"),
    };
    let source = match out {
        Some(path) => format!("in {}", path.display()),
        None => "below, secret".to_owned(),
    };
    let name = allowed.name.as_deref().unwrap_or("NAME");
    let zone = allowed.zone.as_deref().unwrap_or("ZONE");
    env.say(&format!(
        "{} lets {hosts} join within {}; its line is {source}. On the host, with the line on standard input:\n\
         \x20 isxd join --name {name} --zone {zone} --listen ADDRESS:PORT --dir /var/lib/isx",
        token.id,
        span(ttl.as_millis() as u64)
    ));
    if allowed.needs_approval {
        env.say(&command!("then   isxctl node approve {}      lets it in", name));
    }
}

/// The line could not be shown, so its token is useless.
pub(crate) fn unread(error: CtlError, token: TokenId) -> CtlError {
    error.next(command!(
        "isxctl token revoke {}   since its line was not written",
        token
    ))
}

pub(crate) fn unexpected() -> CtlError {
    CtlError::new(exit::UNEXPECTED, "the node answered with something else")
}
