//! Verifies the address that a peer advertises, before the directory can record it.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;

use super::link::Link;
use super::{Peers, handshake};
use crate::shell::Shared;
use crate::shell::net::wire::Close;
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::message::Message;
use isx_protocol::shard_map::Membership;

const PROBE_EVERY: Duration = Duration::from_secs(2);

/// The check of one connection. A peer changes its address only by restarting.
#[derive(Default)]
pub(super) struct AddressCheck {
    is_verified: Arc<AtomicBool>,
    /// Dropping it ends the probe.
    probe: JoinSet<()>,
}

impl AddressCheck {
    /// Until the peer has answered at its address, a member keeps its recorded address, and a joining node does not become active.
    pub(super) fn screen(&mut self, shared: &Arc<Shared>, link: &Link, messages: &mut Vec<Message>) {
        // A lane is dialled at its host's address, which lane 0 of each host verifies.
        if self.is_verified.load(Ordering::Relaxed) || link.node.lane() > 0 || shared.node.lane() > 0 {
            return;
        }
        let remote = link.connection.remote_address();
        let remote = SocketAddr::new(remote.ip().to_canonical(), remote.port());
        messages.retain_mut(|message| {
            let Message::Report(report) = message else { return true };
            if let Some(peer) = shared.peers.lock().get_mut(&link.node) {
                peer.advertised = Some(report.address.clone());
            }
            if report.address.parse() == Ok(remote) {
                self.is_verified.store(true, Ordering::Relaxed);
                return true;
            }
            if self.probe.is_empty() {
                self.probe.spawn(probe(
                    shared.clone(),
                    link.node,
                    report.address.clone(),
                    remote,
                    self.is_verified.clone(),
                ));
            }
            let known = shared.peers.lock();
            let Some(peer) = known.get(&link.node).filter(|peer| peer.is_member()) else {
                return true;
            };
            report.address.clone_from(&peer.address);
            peer.membership != Some(Membership::Joining)
        });
    }
}

async fn probe(shared: Arc<Shared>, node: NodeId, address: String, remote: SocketAddr, is_verified: Arc<AtomicBool>) {
    let resolves = isx_dial::resolve(&address)
        .await
        .is_ok_and(|all| all.iter().any(|resolved| resolved == remote));
    while !resolves
        && let Err(error) = handshake(&shared, node, &address)
            .await
            .map(|connection| connection.close(Close::Stopping.code(), b""))
    {
        let finding = format!(
            "ADDRESS_UNREACHABLE {node} connects from {remote}, but does not answer at its advertised address {address}"
        );
        if shared.peers.set_finding(node, Some(finding.clone())).is_none() {
            tracing::warn!(%node, "{finding}: {error}");
        }
        tokio::time::sleep(PROBE_EVERY).await;
    }
    shared.peers.set_finding(node, None);
    is_verified.store(true, Ordering::Relaxed);
}

impl Peers {
    fn set_finding(&self, node: NodeId, finding: Option<String>) -> Option<String> {
        std::mem::replace(&mut self.lock().get_mut(&node)?.finding, finding)
    }

    /// Records that a member has tried to start without the store that it registered.
    pub(in crate::shell) fn note_missing_data(&self, node: NodeId, key: Option<KeyHash>) {
        let mut known = self.lock();
        if let Some(peer) = known
            .get_mut(&node)
            .filter(|peer| peer.store_id != 0 && peer.key == key)
        {
            peer.is_data_missing = true;
            // The connection of a killed process would hide the finding until it times out. A running peer connects again.
            if let Some(link) = &peer.link {
                link.connection
                    .close(Close::Replaced.code(), b"this node has started again without its data");
            }
        }
    }

    /// Each starts with its code and the id of the peer that it is about.
    pub(in crate::shell) fn findings(&self) -> Vec<String> {
        let known = self.lock();
        let members = known.iter().filter(|(node, peer)| node.lane() == 0 && peer.is_member());
        let findings = members.filter_map(|(node, peer)| match peer.link {
            Some(_) => peer.finding.clone().or_else(|| {
                let new = peer
                    .advertised
                    .as_ref()
                    .filter(|new| **new != peer.address && peer.store_id != 0)?;
                Some(format!(
                    "ADDRESS_CHANGED {node} runs at {new}, but the directory has {}",
                    peer.address
                ))
            }),
            None => peer
                .is_data_missing
                .then(|| format!("DATA_MISSING {node} cannot start: its data is lost, or its volume is not mounted")),
        });
        findings.collect()
    }
}
