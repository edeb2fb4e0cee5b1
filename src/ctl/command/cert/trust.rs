//! Which CAs the nodes trust, and the steps that change that.
use std::collections::BTreeSet;

use futures_util::future::join_all;

use crate::error::CtlError;
use crate::exit;
use crate::link::{NODE_LIMIT, unexpected, why};
use isx_client::Client;
use isx_protocol::access_list::key_id;
use isx_protocol::ask;
use isx_protocol::shard_map::NodeInfo;
use isx_protocol::trust::{TrustState, TrustStep};
use isx_security::bundle::{TrustedCa, authorities};

pub(crate) struct NodeTrust {
    pub(crate) node: NodeInfo,
    pub(crate) state: TrustState,
    pub(crate) trusted: Vec<TrustedCa>,
}

impl NodeTrust {
    pub(super) fn is_signer(&self) -> bool {
        !self.state.signs_with.is_empty()
    }

    pub(super) async fn set(&self, client: &Client, trusted: &[&TrustedCa]) -> Result<(), CtlError> {
        let (expected, authorities) = (
            self.state.authorities.clone(),
            trusted.iter().map(|ca| ca.pem()).collect(),
        );
        if expected != authorities {
            send(client, &self.node, TrustStep::SetAuthorities { expected, authorities }).await?;
        }
        Ok(())
    }
}

pub(super) async fn send(client: &Client, node: &NodeInfo, step: TrustStep) -> Result<NodeTrust, CtlError> {
    let state = match client.ask(node.id, ask::trust(step)).await {
        Ok(state) => state,
        Err(error) if error.wire().is_some() || error.is_unknown() => return Err(error.into()),
        Err(error) => {
            let text = format!(
                "a CA rotation needs every node, and {} does not answer: {}",
                node.name,
                why(error)
            );
            return Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl health"));
        }
    };
    let trusted = authorities(&state.authorities).map_err(|_| unexpected())?;
    Ok(NodeTrust {
        node: node.clone(),
        state,
        trusted,
    })
}

/// Every member, with the signers first. Fails unless all answer.
pub(super) async fn survey(client: &Client) -> Result<Vec<NodeTrust>, CtlError> {
    let nodes = client.map().await?.nodes;
    let answers = nodes
        .iter()
        .filter(|node| node.membership.is_member())
        .map(|node| send(client, node, TrustStep::Show));
    let mut all = join_all(answers).await.into_iter().collect::<Result<Vec<_>, _>>()?;
    all.sort_by_key(|node| !node.is_signer());
    match all.first().is_some_and(NodeTrust::is_signer) {
        true => Ok(all),
        false => Err(CtlError::new(exit::REFUSED, "no node holds the CA key").next("isxctl health SIGNERS_FEW")),
    }
}

/// The first signer that answers.
pub(crate) async fn of_signer(client: &Client) -> Option<NodeTrust> {
    let nodes = client.cached_map().nodes;
    let signers = nodes.iter().filter(|node| node.signs && node.membership.is_member());
    let requests = Vec::from_iter(signers.map(|node| Box::pin(send(client, node, TrustStep::Show))));
    let first = (!requests.is_empty()).then(|| futures_util::future::select_ok(requests))?;
    Some(tokio::time::timeout(4 * NODE_LIMIT, first).await.ok()?.ok()?.0)
}

/// The new CA of a rotation that has issued, or may have issued, certificates.
pub(super) fn incoming(nodes: &[NodeTrust]) -> Option<TrustedCa> {
    nodes.iter().find_map(|node| {
        node.trusted
            .iter()
            .find(|ca| node.state.signs_with.get(1) == Some(&ca.subject))
            .cloned()
    })
}

/// The recent clients for whose keys no node has seen a certificate of `new`.
pub(super) fn clients_without(nodes: &[NodeTrust], new: &TrustedCa) -> BTreeSet<String> {
    let all = || nodes.iter().flat_map(|node| &node.state.clients);
    let renewed = BTreeSet::from_iter(
        all()
            .filter(|(_, issuer)| *issuer == new.subject)
            .map(|(view, _)| view.key),
    );
    let others = all().filter(|(view, _)| !renewed.contains(&view.key));
    others
        .map(|(view, _)| format!("{} (key {})", view.subject, key_id(&view.key)))
        .collect()
}
