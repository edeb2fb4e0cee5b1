//! A node that lets callers in, says who it is and where everything lies, and answers nothing else.
use std::path::Path;
use std::sync::Arc;

use isx::client::context::Context;
use isx::protocol::hello::{FEATURE_LEVEL, Hello, HelloReply, NodeHello, PROTOCOL_NEWEST};
use isx::protocol::id::{ClusterId, NodeId};
use isx::protocol::request::{Request, RequestFrame, Response, ResponseFrame};
use isx::protocol::shard_map::MapView;
use isx_security::tls::server_config;

use crate::support::wire::Frames;

/// See the module.
#[derive(Clone)]
struct Silent {
    cluster: ClusterId,
    node: NodeId,
    map: MapView,
}

/// Starts it in the place of one of a cluster's nodes, with the node's certificate; the others are said to be at `dead`. Returns
/// its address. It ends with the runtime.
pub fn start(context: &Context, cluster: ClusterId, mut map: MapView, node: NodeId, home: &Path, dead: &str) -> String {
    let read = |path: &Path| std::fs::read_to_string(path).expect("a file of the cluster");
    let own = |name: &str| read(&home.join(name));
    let config = server_config(&read(&context.ca), &own("node.pem"), &own("node.key")).expect("usable");
    let endpoint = quinn::Endpoint::server(config, "127.0.0.1:0".parse().expect("an address")).expect("a port");
    let address = endpoint.local_addr().expect("bound").to_string();
    for info in &mut map.nodes {
        info.address = if info.id == node {
            address.clone()
        } else {
            dead.to_owned()
        };
    }
    map.leaders = map.shards.iter().map(|shard| (shard.id, u64::MAX / 2, node)).collect();
    let silent = Arc::new(Silent { cluster, node, map });
    tokio::spawn(async move {
        while let Some(incoming) = endpoint.accept().await {
            let silent = silent.clone();
            tokio::spawn(async move { silent.hear(incoming).await });
        }
    });
    address
}

impl Silent {
    async fn hear(&self, incoming: quinn::Incoming) -> Option<()> {
        let connection = incoming.await.ok()?;
        let mut frames = Frames::new(connection.accept_bi().await.ok()?);
        let _: Hello = frames.read().await?;
        let welcome = HelloReply::Welcome {
            protocol: PROTOCOL_NEWEST,
            cluster: self.cluster,
            node: NodeHello {
                node: self.node,
                store_id: 1,
                life: 1,
                boot: 1,
                persisted: 0,
            },
            feature_level: FEATURE_LEVEL,
            software: "silent".to_owned(),
        };
        frames.write(&welcome).await?;
        loop {
            let frame: RequestFrame = frames.read().await?;
            if matches!(frame.request, Request::Map) {
                let answer = ResponseFrame {
                    tag: frame.tag,
                    response: Response::Map(self.map.clone()),
                    hint: None,
                };
                frames.write(&answer).await?;
            }
        }
    }
}
