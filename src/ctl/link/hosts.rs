//! Collects what the checks of the nodes' machines need.
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Cluster;
use crate::render::text::now_ms;
use isx_client::Client;
use isx_health::checks::Examined;
use isx_protocol::ask;
use isx_protocol::id::NodeId;
use isx_protocol::inspection::{Host, Setting};
use isx_protocol::member::is_loopback;

/// Of so many round trips to a node, the shortest measures its clock.
const CLOCK_PROBES: usize = 3;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

impl Cluster {
    /// Asks the nodes for their settings and about their machines.
    pub(crate) async fn examine_hosts(&mut self, client: &Client, limit: Duration) {
        let ask = async |node| {
            let (examined, blocked_gateway) =
                tokio::join!(timeout(limit, examine(client, node)), self.blocked_gateway(node));
            let (settings, examined) = examined.ok()??;
            Some((
                (node, settings),
                (
                    node,
                    Examined {
                        blocked_gateway,
                        ..examined
                    },
                ),
            ))
        };
        let answers = join_all(self.reached_directly().into_iter().map(ask)).await;
        (self.settings, self.hosts) = answers.into_iter().flatten().unzip();
    }

    /// A gateway on loopback is not meant for this machine.
    async fn blocked_gateway(&self, node: NodeId) -> Option<String> {
        let url = self.answered.get(&node)?.gateway.as_ref()?;
        let address = url.strip_prefix("https://").filter(|address| !is_loopback(address))?;
        let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await;
        (!matches!(connected, Ok(Ok(_)))).then(|| address.to_owned())
    }
}

async fn examine(client: &Client, node: NodeId) -> Option<(Vec<Setting>, Examined)> {
    let (settings, file_system) = tokio::join!(client.ask(node, ask::config()), client.ask(node, ask::file_system()));
    let settings = settings.ok()?;
    let mut probes = Vec::new();
    for _ in 0..CLOCK_PROBES {
        probes.push(probe(client, node).await?);
    }
    let (host, ahead_ms, error_ms) = probes.into_iter().min_by_key(|&(.., error_ms)| error_ms)?;
    let is_listener =
        |setting: &Setting| matches!(&*setting.key, "http.listen" | "http.plain") && setting.value != r#""""#;
    let examined = Examined {
        host,
        has_gateway: settings.iter().any(is_listener),
        blocked_gateway: None,
        file_system: file_system.ok().flatten(),
        ahead_ms,
        error_ms,
    };
    Some((settings, examined))
}

/// Also returns how far the node's clock is ahead, and how wrong that may be. Unit: ms.
async fn probe(client: &Client, node: NodeId) -> Option<(Host, i64, u64)> {
    let (began, sent_ms) = (Instant::now(), now_ms());
    let host = client.ask(node, ask::host()).await.ok()?;
    let error_ms = (began.elapsed().as_millis() as u64).div_ceil(2) + 1;
    let ahead_ms = host.wall_ms as i64 - (sent_ms + error_ms - 1) as i64;
    Some((host, ahead_ms, error_ms))
}
