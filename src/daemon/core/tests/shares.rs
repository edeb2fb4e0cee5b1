//! What callers can make a node hold in its core: one that takes all it can get leaves others their share.
use super::*;
use crate::shares::Held;
use isx_protocol::change::Since;
use isx_protocol::request::ChangeContent;
use isx_protocol::shard_map::ShardDescriptor;

impl Cluster {
    /// Asks under a name and a tag and does not wait; only the node that is asked gets to do anything.
    fn ask_as(&mut self, node: u64, name: &str, tag: u64, request: Request) -> Option<Response> {
        self.ask_for(30_000, node, name, tag, request)
    }

    fn ask_for(&mut self, timeout_ms: u32, node: u64, name: &str, tag: u64, request: Request) -> Option<Response> {
        let input = Input::Asked {
            session: SessionId(1),
            tag,
            timeout_ms,
            principal: Principal {
                from: None,
                name: name.into(),
                role: Role::Admin,
            },
            request,
            bytes: 0,
        };
        let clock = self.clock();
        let (node, rows) = self.nodes.get_mut(&NodeId(node)).expect("it is there");
        let mut effects = Effects::new();
        node.step(clock, input, rows, &mut effects);
        node.settle(clock, rows, &mut effects);
        effects.into_iter().find_map(|effect| match effect {
            Effect::Reply { tag: of, response, .. } if of == tag => Some(response),
            _ => None,
        })
    }

    /// A cluster in which a request of `what` waits at node 1, and the request; `None` for what the shell counts: its
    /// test ranges over the same table.
    fn that_holds(what: Held) -> Option<(Self, Request)> {
        let (mut cluster, request) = match what {
            Held::Requests | Held::RequestBytes | Held::AnswerBytes | Held::Frames | Held::Windows | Held::Streams => {
                return None;
            }
            Held::Watches => {
                let range = KeyRange {
                    start: Position::new("campaign", ""),
                    end: Position::end_of("campaign"),
                };
                let request = Request::Changes {
                    ranges: vec![Since { range, after: Some(0) }],
                    limit: 10,
                    content: ChangeContent::Keys,
                    wait_ms: 20_000,
                };
                (Cluster::new(1), request)
            }
            Held::Comparisons => {
                let mut cluster = Cluster::new(1);
                cluster.run(60);
                let shard = cluster.first_shard().id;
                (cluster, Request::VerifyShard { shard })
            }
            Held::Forwards => {
                let mut cluster = Cluster::new(3);
                cluster.run(60);
                // Make sure that node 1 does not lead.
                let (shard, to) = (cluster.first_shard().id, NodeId(2));
                assert_eq!(
                    cluster.ask(
                        1,
                        Request::TransferLeader {
                            shard,
                            to,
                            dry_run: false
                        }
                    ),
                    Response::Asked
                );
                (cluster, get())
            }
            Held::Waits => {
                let mut cluster = Cluster::new(1);
                cluster.run(60);
                let shard = cluster.first_shard();
                let close = Request::FreezeShard {
                    shard: shard.id,
                    epoch: shard.epoch,
                    into: ShardId(0),
                    left_epoch: isx_state::directory::dropping::epoch_of(9),
                    id: RequestId(3),
                };
                cluster.hear_of_drop("campaign", 9);
                let sealed = cluster.ask(1, close);
                assert!(matches!(sealed, Response::Shard(_)), "{sealed:?}");
                (cluster, get())
            }
        };
        cluster.run(20);
        Some((cluster, request))
    }

    pub(super) fn first_shard(&self) -> ShardDescriptor {
        let map = self.nodes[&NodeId(1)].0.map();
        map.find(&Position::new("campaign", "")).expect("a shard").clone()
    }
}

pub(super) fn get() -> Request {
    Request::Get {
        service: "campaign".into(),
        key: "k".into(),
    }
}

#[test]
#[ignore = "slow"]
fn a_greedy_caller_leaves_others_their_share() {
    for &what in Held::ALL {
        let Some((mut cluster, request)) = Cluster::that_holds(what) else {
            continue;
        };
        let refused = (1..=what.node_max() as u64).find_map(|tag| {
            let answer = cluster.ask_as(1, "greedy", tag, request.clone())?;
            Some((tag, answer))
        });
        let Some((held, Response::Error(error))) = refused else {
            panic!("{what:?}: one caller takes all of it, or none: {refused:?}");
        };
        assert_eq!(error.code, Code::Busy, "{what:?}: {error}");
        assert!(
            error.retry_after_ms > 0 && error.text.contains("its share"),
            "{what:?}: {error}"
        );
        assert!(held as usize >= what.node_max() / 2, "{what:?}: {held}");
        for tag in 0..what.node_max() as u64 / 5 {
            let answer = cluster.ask_as(1, "good", 1_000_000 + tag, request.clone());
            assert_eq!(answer, None, "{what:?}: refused at {tag} although it has little");
        }
        // The answers give it all back. None of them says that there is no leader: it is there, and was asked for too much.
        cluster.run(2_000);
        let leaderless =
            |(_, answer): &(u64, Response)| matches!(answer, Response::Error(e) if e.code == Code::NoLeader);
        assert!(!cluster.answers.iter().any(leaderless), "{what:?}");
        let answer = cluster.ask_as(1, "greedy", 1, request);
        assert_eq!(answer, None, "{what:?}: its share was not given back");
    }
}

/// The same tag for every request does not make them count as one.
#[test]
fn requests_of_one_tag_count_one_by_one() {
    let Some((mut cluster, request)) = Cluster::that_holds(Held::Comparisons) else {
        panic!("the core counts them");
    };
    let most = Held::Comparisons.node_max() / 2;
    let taken = (0..).take_while(|_| cluster.ask_as(1, "greedy", 5, request.clone()).is_none());
    assert_eq!(taken.count(), most);
}

/// A caller that asks for a comparison while one is under way waits for the next one; no caller restarts it, however soon that caller
/// is gone.
#[test]
fn a_comparison_under_way_is_not_begun_again() {
    for timeout_ms in [30_000, 1] {
        let mut cluster = Cluster::new(3);
        cluster.run(60);
        for n in 0..20 {
            let key = format!("k{n}");
            assert!(matches!(cluster.put(1, n + 1, &key), Response::Written(_)));
        }
        let shard = cluster.first_shard().id;
        let leader = cluster.nodes[&NodeId(1)].0.map().leader(shard).expect("known").1.0;
        let verify = || Request::VerifyShard { shard };
        // A hundred askers a tick, for two seconds: each of them a restart, if there were any.
        let before = cluster.logs[&NodeId(leader)].len();
        for tick in 0..80 {
            for n in 0..100 {
                cluster.ask_for(timeout_ms, leader, "viewer", tick * 100 + n, verify());
            }
            cluster.run(1);
        }
        let entries = cluster.logs[&NodeId(leader)].len() - before;
        assert!(entries <= 12, "{entries} log writes for at most three passes");

        // The comparisons continue, and a caller that waits gets its answer.
        let patient = 1_000_000;
        cluster.ask_as(leader, "patient", patient, verify());
        cluster.answers.clear();
        for tick in 0..800 {
            cluster.ask_for(timeout_ms, leader, "viewer", 10_000 + tick, verify());
            cluster.run(1);
        }
        let answer = cluster.answers.iter().find(|(tag, _)| *tag == patient);
        assert!(matches!(answer, Some((_, Response::Verified(_)))), "{answer:?}");
    }
}
