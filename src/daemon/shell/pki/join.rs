//! Letting hosts in. The directory judges the token and gives a host its id; the certificate for it is made here, on a
//! node that holds the authority's key.
use std::collections::BTreeMap;
use std::sync::Arc;

use ring::digest;

use super::renewal::hosts_at;
use crate::shell::Shared;
use crate::shell::clients::session::Session;
use crate::shell::telemetry::{chain, limited};
use isx_core::input::SessionId;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{NodeId, RequestId};
use isx_protocol::message::{Principal, Role};
use isx_protocol::op::OpBlocker;
use isx_protocol::request::{Joined, MemberGateway, Request, Response};
use isx_protocol::shard_map::{Membership, NodeInfo, ShardMap};
use isx_protocol::text;
use isx_security::ca::request_key;
use isx_security::token::token_hash;

/// The session of requests that the shell makes itself.
pub(in crate::shell) const INTERNAL: SessionId = SessionId(0);

/// Hosts that are about to join.
pub(in crate::shell) struct Joins {
    shared: Arc<Shared>,
    waiting: BTreeMap<u64, Waiting>,
    next_tag: u64,
}

struct Waiting {
    session: SessionId,
    tag: u64,
    csr_pem: String,
}

/// What becomes of a request.
pub(in crate::shell) enum Intercepted {
    /// Answered at once.
    Answer(Response),
    /// Something for the core, under the session and tag at which its answer is wanted.
    Pass {
        session: SessionId,
        tag: u64,
        principal: Principal,
        request: Request,
    },
}

impl Joins {
    pub(in crate::shell) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            waiting: BTreeMap::new(),
            next_tag: 1,
        }
    }

    /// Looks whether a request is about joining.
    pub(in crate::shell) fn intercept(&mut self, session: &Arc<Session>, tag: u64, request: Request) -> Intercepted {
        // The core sees only what becomes of it.
        let checked = match &request {
            Request::Join { .. } => text::check(&request),
            _ => Ok(()),
        };
        if let Err(error) = checked {
            return Intercepted::Answer(Response::Error(error));
        }
        match request {
            Request::Join {
                token,
                csr_pem,
                name,
                address,
                zone,
            } => {
                if !self.shared.signs_joins {
                    return Intercepted::Answer(Response::Error(keyless(&[])));
                }
                let Some(token) = token_hash(&token) else {
                    let text = "the join token is misspelt or cut short; nothing was changed";
                    return Intercepted::Answer(Response::Error(WireError::new(Code::BadToken, text)));
                };
                let key = match request_key(&csr_pem) {
                    Ok(key) => Some(key),
                    Err(error) => {
                        let text = format!("{}; nothing was changed", chain(&error));
                        return Intercepted::Answer(Response::Error(WireError::new(Code::BadRequest, text)));
                    }
                };
                let own_tag = self.next_tag;
                self.next_tag += 1;
                // The same host that asks again with the same key means the same node.
                let id = digest::digest(&digest::SHA256, csr_pem.as_bytes());
                let id = u128::from_be_bytes(*id.as_ref().first_chunk().expect("32 bytes"));
                let waiting = Waiting {
                    session: session.id,
                    tag,
                    csr_pem,
                };
                self.waiting.insert(own_tag, waiting);
                let node = NodeInfo {
                    id: NodeId(0),
                    name,
                    address,
                    zone,
                    // The token says whether an operator has to let it in.
                    membership: Membership::Pending,
                    store_id: 0,
                    version: String::new(),
                    overlay: Default::default(),
                    key,
                    signs: false,
                };
                let principal = Principal {
                    name: "join".to_owned(),
                    role: Role::Node,
                    from: session.principal.from,
                };
                Intercepted::Pass {
                    session: INTERNAL,
                    tag: own_tag,
                    principal,
                    request: Request::RegisterNode {
                        node: Box::new(node),
                        token,
                        id: RequestId(id),
                    },
                }
            }
            request => Intercepted::Pass {
                session: session.id,
                tag,
                principal: session.principal.clone(),
                request,
            },
        }
    }

    /// The directory's answer to a request of ours, as the host's answer.
    pub(in crate::shell) fn complete(
        &mut self,
        tag: u64,
        response: Response,
        map: &ShardMap,
    ) -> Option<(SessionId, u64, Response)> {
        let waiting = self.waiting.remove(&tag)?;
        let response = match response {
            // No certificate before an operator says yes: without one the host can reach no node.
            Response::Registered(node) if node.membership == Membership::Pending => {
                limited!(
                    info,
                    name = node.name,
                    address = node.address,
                    "a host asks to be let in"
                );
                let text = format!(
                    "{} ({}) waits to be let in: isxctl node approve {}",
                    node.name, node.id, node.name
                );
                Response::Error(WireError {
                    retry_after_ms: 1_000,
                    ..WireError::new(Code::NodePending, text)
                })
            }
            Response::Registered(node) => self.certify(node, &waiting.csr_pem, map),
            other => other,
        };
        Some((waiting.session, waiting.tag, response))
    }

    fn certify(&self, node: NodeInfo, csr_pem: &str, map: &ShardMap) -> Response {
        let current = self.shared.credentials.current();
        let Some(authority) = current.node_signer() else {
            return Response::Error(keyless(&[]));
        };
        match authority.sign_node_request_at(csr_pem, node.id, &node.name, &hosts_at(&node.address)) {
            Ok(certificate_pem) => {
                tracing::info!(node = %node.id, name = node.name, address = node.address, "{} may join", node.id);
                let (http, node_port) = (self.shared.config.http, self.shared.config.listen.port());
                let members = map.nodes.values();
                Response::Joined(Box::new(Joined {
                    cluster: self.shared.cluster,
                    certificate_pem,
                    ca_pem: authority.certificate_pem().to_owned(),
                    seeds: members
                        .filter(|n| n.id != node.id && n.membership != Membership::Gone)
                        .cloned()
                        .collect(),
                    node,
                    gateway: http.map(|listen| MemberGateway { listen, node_port }),
                }))
            }
            Err(error) => Response::Error(WireError::new(Code::BadRequest, chain(&error))),
        }
    }
}

/// At a node without the authority's key: hosts join at one of `signers`. These endpoints stand in the error so that a
/// host whose join line is older than the signers finds them.
pub(in crate::shell) fn keyless(signers: &[String]) -> WireError {
    let text = match signers {
        [] => "this node does not hold the key of the cluster's authority (tls.ca_key), and knows no node that does; nothing \
               was changed. Joins and renewals wait until one runs"
            .to_owned(),
        some => format!(
            "this node does not hold the key of the cluster's authority (tls.ca_key); nothing was changed. Nodes that do: {}",
            some.join(", ")
        ),
    };
    let mut error = WireError::new(Code::NotServing, text);
    error.retry_after_ms = SIGNER_RETRY_MS;
    let blocker = |object: &str| OpBlocker {
        code: KEYLESS.to_owned(),
        object: object.to_owned(),
        text: "hosts join at nodes with the authority's key".to_owned(),
        next: "isxctl health".to_owned(),
        since_ms: None,
    };
    error.blockers.extend(signers.iter().map(|address| blocker(address)));
    if signers.is_empty() {
        error.blockers.push(blocker(""));
    }
    error
}

/// Whether an error is `keyless`: the nodes that it names, where it is.
pub(in crate::shell) fn named_signers(error: &WireError) -> Option<Vec<String>> {
    let mut blockers = error
        .blockers
        .iter()
        .filter(|blocker| blocker.code == KEYLESS)
        .peekable();
    blockers.peek()?;
    Some(
        blockers
            .map(|blocker| blocker.object.clone())
            .filter(|address| !address.is_empty())
            .collect(),
    )
}

const KEYLESS: &str = "NO_AUTHORITY_KEY";
/// When a host that waits for a signer asks again. Unit: ms.
const SIGNER_RETRY_MS: u32 = 1_000;
