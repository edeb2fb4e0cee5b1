//! A node that cannot start reports that to its peers before it exits, so that `isxctl health` can name the cause.
use std::time::Duration;

use tokio::task::JoinSet;

use super::Peers;
use crate::config::Config;
use crate::shell::net::wire::Wire;
use crate::shell::pki::enroll::connect;
use crate::shell::pki::material::Material;
use crate::shell::{StartError, chain};
use isx_protocol::endpoint::Endpoint;
use isx_protocol::hello::{FEATURE_LEVEL, Hello, HelloReply, NodeHello};
use isx_protocol::id::{KeyHash, NodeId};
use isx_protocol::observation;
use isx_store::OpenError;

const TIMEOUT: Duration = Duration::from_secs(2);

/// In the place of a store's id.
const NO_DATA: u128 = 0;
const OTHER_CAUSE: u128 = 1;

pub(in crate::shell) async fn report(config: &Config, error: &StartError) {
    let store_id = match error {
        StartError::Store { source, .. } => match **source {
            OpenError::Absent { .. } | OpenError::OldMark { .. } => NO_DATA,
            // The node runs, and this process was started by mistake.
            OpenError::InUse { .. } => return,
            _ => OTHER_CAUSE,
        },
        _ => OTHER_CAUSE,
    };
    let Ok(loaded) = Material::read(config).and_then(|material| material.load(config)) else {
        return;
    };
    let hello = Hello {
        // Every release refuses this version, so no peer can take the sender for a voter.
        protocol: (0, 0),
        cluster: Some(config.cluster),
        feature_level: FEATURE_LEVEL,
        node: Some(NodeHello {
            node: config.node,
            store_id,
            life: 0,
            boot: 0,
            persisted: 0,
        }),
        software: observation::reason(&chain(error)),
    };
    let mut reports = JoinSet::new();
    for peer in config.founders.iter().filter(|peer| peer.id != config.node) {
        let (endpoint, client, hello) = (
            Endpoint::of(peer.id, &peer.address),
            loaded.client.clone(),
            hello.clone(),
        );
        reports.spawn(async move {
            let (_socket, connection) = connect(&endpoint, &client).await.ok()?;
            let (send, recv) = connection.open_bi().await.ok()?;
            let mut wire = Wire::new(connection, send, recv);
            wire.send(&hello).await.ok()?;
            wire.receive::<HelloReply>().await.ok()
        });
    }
    let _ = tokio::time::timeout(TIMEOUT, reports.join_all()).await;
}

/// Records a hello of this node, if it is such a report.
pub(in crate::shell) fn take(peers: &Peers, hello: &Hello, node: NodeId, key: Option<KeyHash>) {
    match hello.node.as_ref().filter(|_| hello.protocol == (0, 0)) {
        Some(claim) if claim.store_id == NO_DATA => peers.note_missing_data(node, key),
        Some(_) if peers.has_key(node, key) => {
            peers.note_last_words(node, &format!("it could not start: {}", hello.software))
        }
        _ => {}
    }
}

impl Peers {
    /// A founder that has never run has no key on record.
    fn has_key(&self, node: NodeId, key: Option<KeyHash>) -> bool {
        self.lock()
            .get(&node)
            .is_some_and(|peer| peer.key.is_none() || peer.key == key)
    }
}
