//! What a node knows of its peers' disks outlives its process.
use super::*;
use isx_protocol::hello::NodeHello;

fn hello(life: u64, boot: u64, persisted: u64) -> NodeHello {
    NodeHello {
        node: NodeId(2),
        store_id: 102,
        life,
        boot,
        persisted,
    }
}

/// Whether node 1 refuses node 2, which says this of itself.
fn refuses(node: &mut Node, rows: &mut Rows, clock: Clock, hello: NodeHello) -> bool {
    let mut effects = Effects::new();
    node.step(clock, Input::Greeted { hello }, rows, &mut effects);
    node.settle(clock, rows, &mut effects);
    if effects.iter().any(|effect| matches!(effect, Effect::Checkpoint { .. })) {
        node.step(clock, Input::Checkpointed, rows, &mut effects);
    }
    effects.iter().any(|effect| matches!(effect, Effect::Refuse { .. }))
}

/// All of a peer's peers were restarted since its disk was copied, and the copy is put back: they know it is older.
#[test]
fn an_older_image_is_known_after_a_restart() {
    for (life, boot, persisted, is_older) in [
        // The image, started again: as often as the node that it was taken from, or less, or with a shorter log.
        (4, 45, 100, true),
        (3, 46, 500, true),
        (9, 47, 99, true),
        // The node itself, still running, and restarted.
        (4, 44, 20, false),
        (5, 48, 100, false),
    ] {
        let mut cluster = Cluster::with(3, false);
        cluster.run(100);
        let clock = cluster.clock();
        let (node, rows) = cluster.nodes.get_mut(&NodeId(1)).expect("a member");
        assert!(!refuses(node, rows, clock, hello(4, 44, 20)));
        let input = Input::PeerPersisted {
            peer: NodeId(2),
            seq: LogSeq(100),
        };
        node.step(clock, input, rows, &mut Effects::new());
        // A checkpoint later the process ends.
        cluster.run(400);
        let clock = cluster.clock();
        let (_, mut rows) = cluster.nodes.remove(&NodeId(1)).expect("a member");
        let founders = founders(3);
        let recovered = Recovered {
            replicas: Vec::new(),
            log: cluster.logs.remove(&NodeId(1)).expect("it wrote"),
            last_seq: LogSeq(1 << 20),
        };
        let config = config(&founders[0], &founders, false);
        let mut node = Node::new(config, recovered, clock, &mut rows, &mut Effects::new()).expect("a sound store");
        let refused = refuses(&mut node, &mut rows, clock, hello(life, boot, persisted));
        assert_eq!(refused, is_older, "life {life}, boot {boot}, log to {persisted}");
    }
}
