//! A node that finds no data reports that to its peers before it exits, so that `isxctl health` can name the cause.
use std::time::Duration;

use tokio::task::JoinSet;

use crate::config::Config;
use crate::shell::net::wire::Wire;
use crate::shell::pki::enroll::connect;
use crate::shell::pki::material::Material;
use isx_protocol::endpoint::Endpoint;
use isx_protocol::hello::{FEATURE_LEVEL, Hello, HelloReply, NodeHello};

const TIMEOUT: Duration = Duration::from_secs(2);

pub(in crate::shell) async fn report(config: &Config) {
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
            store_id: 0,
            life: 0,
            boot: 0,
            persisted: 0,
        }),
        software: "no data".to_owned(),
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

pub(in crate::shell) fn is_report(hello: &Hello) -> bool {
    hello.protocol == (0, 0) && hello.node.as_ref().is_some_and(|node| node.store_id == 0)
}
