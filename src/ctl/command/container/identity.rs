//! Checks that a volume which has run belongs to the cluster that `ISX_SECRET` and `ISX_PEERS` describe.
//!
//! Nodes that were founded apart with one secret have the same cluster id and CA. They differ in who holds each node id.
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use futures_util::future::try_join_all;

use super::secret;
use super::volume::Volume;
use crate::dev::NewNode;
use crate::error::CtlError;
use crate::exit;
use isx_client::context::Context;
use isx_client::{Client, ConnectError, ConnectOptions};
use isx_protocol::id::{ClusterId, KeyHash, NodeId};
use isx_protocol::shard_map::NodeInfo;
use isx_security::files::read_credentials;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The node on a volume.
pub(super) struct Identity<'a> {
    volume: &'a Volume,
    context: Context,
    cluster: ClusterId,
    node: NodeId,
    key: KeyHash,
}

fn other_cluster(what: &str) -> CtlError {
    let text = format!(
        "{what}, so this node stops. Correct the setting, or give the container an empty volume to join that cluster"
    );
    CtlError::new(exit::INVALID, text)
}

impl<'a> Identity<'a> {
    /// `None` if the files are unreadable, which isxd reports.
    pub(super) fn of(volume: &'a Volume) -> Option<Self> {
        let config = volume.read_config()?;
        let value = |section: &str, key: &str| config.get(section)?.get(key).cloned();
        let certificate = volume
            .config()
            .with_file_name("")
            .join(value("tls", "certificate")?.as_str()?);
        Some(Self {
            context: volume.renew_client().ok()?,
            cluster: value("cluster", "id")?.as_str()?.parse().ok()?,
            node: NodeId(value("node", "id")?.as_integer()?.try_into().ok()?),
            key: isx_security::tls::facts(&read_credentials(certificate).ok()?)
                .ok()?
                .key_hash,
            volume,
        })
    }

    /// Precedes the start of isxd.
    pub(super) async fn check(&self) -> Result<(), CtlError> {
        if let Some(path) = &self.volume.settings.secret {
            self.check_secret(path)?;
        }
        self.check_peers(None).await
    }

    /// The secret is the one that founded the cluster, or has a CA that the cluster has adopted since.
    fn check_secret(&self, path: &Path) -> Result<(), CtlError> {
        // A node that has run needs no secret.
        let Ok(authority) = secret::read(path) else {
            return Ok(());
        };
        let is_trusted = |trusted: String| trusted.contains(authority.certificate_pem().trim());
        match secret::cluster_id(&authority) == self.cluster || read_credentials(&self.context.ca).is_ok_and(is_trusted)
        {
            true => Ok(()),
            false => Err(other_cluster(&format!(
                "ISX_SECRET belongs to another cluster than this volume, which is of {}",
                self.cluster
            ))),
        }
    }

    /// Runs beside isxd, for the peers that start later. It ends its checks once they are all members.
    pub(super) async fn watch_peers(&self) -> Result<Infallible, CtlError> {
        loop {
            tokio::time::sleep(CHECK_EVERY).await;
            let Ok(members) = self.members_at(&self.volume.settings.own).await else {
                continue;
            };
            if self.strangers(Some(&members)).next().is_none() {
                return std::future::pending().await;
            }
            self.check_peers(Some(&members)).await?;
        }
    }

    /// The peers that are not known to be among these members.
    fn strangers(&self, members: Option<&[NodeInfo]>) -> impl Iterator<Item = &NewNode> {
        let is_member = move |peer: &NewNode| members.into_iter().flatten().any(|member| member.name == peer.name);
        self.volume.settings.peers().filter(move |peer| !is_member(peer))
    }

    async fn check_peers(&self, members: Option<&[NodeInfo]>) -> Result<(), CtlError> {
        let has_own_id = |node: &NodeInfo| {
            node.id == self.node
                && (node.name != self.volume.settings.own.name || node.key.is_some_and(|key| key != self.key))
        };
        let check = async |peer: &NewNode| {
            let is_foreign = match self.members_at(peer).await {
                Ok(nodes) => nodes.iter().any(has_own_id),
                // A stranger at a member's address must not stop this node. `health` reports that.
                Err(ConnectError::Certificate { .. }) => members.is_some(),
                Err(_) => false,
            };
            match is_foreign {
                true => Err(other_cluster(&format!(
                    "{} at {} in ISX_PEERS belongs to another cluster than this volume",
                    peer.name, peer.address
                ))),
                false => Ok(()),
            }
        };
        try_join_all(self.strangers(members).map(check)).await.map(drop)
    }

    async fn members_at(&self, node: &NewNode) -> Result<Vec<NodeInfo>, ConnectError> {
        let mut options = ConnectOptions::from(self.context.clone());
        (options.endpoints, options.connect_timeout) = (vec![node.address.clone()], CONNECT_TIMEOUT);
        let client = Client::connect(options).await?;
        let nodes = client.cached_map().nodes;
        client.close().await;
        Ok(nodes)
    }
}
