//! `isxd` accepts the configurations that `isxctl` writes for a new cluster.
use std::time::Duration;

use isx::protocol::endpoint::Endpoint;
use isx::protocol::id::NodeId;
use isx::protocol::member::ADDRESS_FORMS;
use isx_ctl::dev::{
    self, DEV, DevError, NewNode, context, directory_of, init, init_with, local_nodes, usual_services, wipe,
};
use isx_daemon::config::Config;
use isx_security::lives::{LIFE_S_MAX, LIFE_S_MIN, Lives};

#[test]
fn a_new_cluster_has_a_configuration_that_the_daemon_accepts() {
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().join("c");
    let nodes = local_nodes(3).expect("free ports");
    let made = init(&home, DEV, &nodes, 3).expect("files");
    assert_eq!(made.endpoints.len(), 3);
    assert!(matches!(init(&home, DEV, &nodes, 3), Err(DevError::Exists(_))));
    assert_eq!(context(&home).expect("a cluster"), made, "what its files say");
    assert_eq!(directory_of(&made), Some(home.clone()));
    let local = dev::nodes(&home).expect("nodes");
    assert_eq!(
        local.iter().map(|node| node.name.as_str()).collect::<Vec<_>>(),
        ["n1", "n2", "n3"]
    );
    assert!(
        local
            .iter()
            .zip(&nodes)
            .all(|(a, b)| a.address == b.address && a.pid.is_none())
    );
    let signs = |node: &str| home.join(node).join("ca.key").exists();
    assert_eq!(["n1", "n2", "n3"].map(signs), [true, true, false]);
    for node in ["n1", "n2", "n3"] {
        let config = Config::load(&home.join(node).join("isxd.toml")).expect("valid");
        assert_eq!(config.ca_key.is_some(), signs(node), "{node}");
    }
    let config = Config::load(&home.join("n2/isxd.toml")).expect("valid");
    assert_eq!(
        (config.node, config.founders.len(), config.services.len()),
        (NodeId(2), 3, 2)
    );
    wipe(&home).expect("removable");
    assert!(!home.exists());
}

fn node(name: &str, address: &str, zone: &str) -> NewNode {
    NewNode {
        name: name.to_owned(),
        address: address.to_owned(),
        zone: zone.to_owned(),
    }
}

/// Makes a cluster of these nodes. Where that works, `isxd` accepts each configuration; where not, no file is there.
fn is_made(nodes: &[NewNode], lives: Lives) -> bool {
    let dir = tempfile::tempdir().expect("a directory");
    let home = dir.path().join("c");
    match init_with(&home, "dev", nodes, 1, &usual_services(), &[], lives) {
        Ok(context) => {
            for (node, endpoint) in nodes.iter().zip(&context.endpoints) {
                let config = Config::load(&home.join(&node.name).join("isxd.toml"));
                let config = config.unwrap_or_else(|error| panic!("made, and refused by isxd: {error}"));
                assert_eq!(config.founders.len(), nodes.len());
                assert_eq!(endpoint.parse(), Ok(Endpoint::of(config.node, &node.address)));
            }
            true
        }
        Err(error) => {
            assert!(!home.exists(), "files are left after: {error}");
            false
        }
    }
}

#[test]
fn what_is_made_is_what_the_daemon_accepts() {
    let usual = Lives::default();
    for &(address, is_reached, _) in ADDRESS_FORMS {
        assert_eq!(is_made(&[node("n1", address, "a")], usual), is_reached, "{address}");
    }
    for (name, zone, is_fine) in [
        ("n1", "a", true),
        ("n7", "a", true),
        ("db.eu-1", "a_b", true),
        ("n0", "a", false),
        ("n99999999999999999", "a", false),
        ("a b", "a", false),
        ("", "a", false),
        ("..", "a", false),
        ("-x", "a", false),
        ("ca.pem", "a", false),
        ("n1", "a b", false),
        ("n1", "", false),
    ] {
        assert_eq!(is_made(&[node(name, "a:1", zone)], usual), is_fine, "{name}@{zone}");
    }
    for (one, other, is_fine) in [
        (("n1", "a:1"), ("n2", "a:2"), true),
        (("n2", "a:1"), ("x", "a:2"), true),
        (("x", "a:1"), ("n1", "a:2"), true),
        (("n2", "a:1"), ("n1", "a:2"), true),
        (("n1", "a:1"), ("n1", "a:2"), false),
        (("n1", "a:1"), ("1", "a:2"), false),
        (("n1", "a:1"), ("n2", "A:1"), false),
        (("n1", "localhost:1"), ("n2", "127.0.0.1:1"), false),
    ] {
        let nodes = [node(one.0, one.1, "a"), node(other.0, other.1, "a")];
        assert_eq!(is_made(&nodes, usual), is_fine, "{one:?} {other:?}");
    }
    for (seconds, is_fine) in [
        (0, false),
        (LIFE_S_MIN, true),
        (LIFE_S_MAX, true),
        (LIFE_S_MAX + 1, false),
    ] {
        let node_life = Duration::from_secs(seconds);
        let lives = Lives {
            node: node_life,
            ..usual
        };
        assert_eq!(is_made(&[node("n1", "a:1", "a")], lives), is_fine, "{seconds} s");
    }
}
