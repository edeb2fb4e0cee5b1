//! Who may ask what, over all requests and roles: at a client's connection, and as a node hands it on.
use super::*;
use crate::event::Event;
use isx_protocol::calls::Kind;
use isx_protocol::error::Class;
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, ReplicaId};
use isx_protocol::message::{Message, Report};
use isx_protocol::op::NodeChange;
use isx_protocol::sample::Sampler;
use isx_protocol::shard_map::{Dropped, MapView, ReplicaDescriptor, ReplicaRole, ShardDescriptor};

/// One request of each variant, with several choices of what is inside.
fn requests() -> Vec<(&'static str, Request)> {
    let all = (0..4).flat_map(|seed| Sampler::new(seed).variants::<Request>());
    all.map(|sample| (sample.variant, sample.value)).collect()
}

impl Cluster {
    /// What node 2 answers to a request that node 1 forwards for a client.
    pub(super) fn handed_on(&mut self, id: u64, hops: u8, role: Role, request: Request) -> Option<Response> {
        let forward = Message::Forward {
            id,
            hops,
            timeout_ms: 1_000,
            principal: Principal {
                name: "test".into(),
                from: Default::default(),
                role,
            },
            request,
        };
        let (from, to) = (NodeId(1), NodeId(2));
        let clock = self.clock();
        let (node, rows) = self.nodes.get_mut(&to).expect("there");
        let mut effects = Vec::new();
        let messages = vec![forward];
        node.step(clock, Input::Received { from, messages }, rows, &mut effects);
        effects.into_iter().find_map(|effect| match effect {
            Effect::Send {
                to: asker,
                message: Message::ForwardReply {
                    id: answered, response, ..
                },
            } if asker == from && answered == id => Some(response),
            _ => None,
        })
    }
}

pub(super) fn is_forbidden(response: Option<&Response>) -> bool {
    matches!(response, Some(Response::Error(error)) if error.code == Code::Forbidden)
}

#[test]
fn what_only_nodes_may_ask_is_refused_to_every_client() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let mut name = 1;
    let mut steps = std::collections::BTreeSet::new();
    for (variant, request) in requests() {
        for role in Role::ALL.into_iter().filter(|&role| role < request.role()) {
            let answer = cluster.ask_with(role, 2, request.clone());
            assert!(is_forbidden(Some(&answer)), "{role:?} asks {variant}: {answer:?}");
            if request.call().kind == Kind::Local {
                continue;
            }
            name += 1;
            let answer = cluster.handed_on(name, 1, role, request.clone());
            assert!(
                is_forbidden(answer.as_ref()),
                "{variant} handed on for {role:?}: {answer:?}"
            );
        }
        if request.role() == Role::Node {
            steps.insert(variant);
            let answer = cluster.ask_with(Role::Admin, 2, request.clone());
            let Response::Error(error) = answer else { panic!() };
            assert!(error.text.contains(variant), "{error}");
        }
    }
    assert!(steps.len() >= 8, "{steps:?}");
}

#[test]
fn a_nodes_rights_are_good_for_steps_of_operations_only() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    let (mut taken, mut name) = (0, 1);
    for (variant, request) in requests() {
        if request.call().kind == Kind::Local {
            continue;
        }
        name += 1;
        let is_step = request.is_made_by_nodes();
        let answer = cluster.handed_on(name, 1, Role::Node, request.clone());
        assert_eq!(is_forbidden(answer.as_ref()), !is_step, "{variant}: {answer:?}");
        taken += u32::from(is_step);
        // Rights that no client of the other node has: an order, a write, a drop.
        if request.role() == Role::Admin && !matches!(request, Request::TransferLeader { .. }) {
            assert!(!is_step, "{variant}");
        }
    }
    assert!(taken > 0);
}

#[test]
fn a_node_does_not_speak_for_another() {
    let mut cluster = Cluster::new(3);
    cluster.run(200);
    let before = cluster.map_of(2).nodes[&NodeId(3)].clone();
    let mut hear = |from: u64, message: Message| {
        let clock = cluster.clock();
        let (node, rows) = cluster.nodes.get_mut(&NodeId(2)).expect("there");
        let (mut effects, from) = (Vec::new(), NodeId(from));
        let messages = vec![message];
        node.step(clock, Input::Received { from, messages }, rows, &mut effects);
        effects
            .iter()
            .any(|effect| matches!(effect, Effect::Event(Event::Dropped { .. })))
    };
    let report = |node: u64| {
        Message::Report(Report {
            node: NodeId(node),
            store_id: 1,
            address: "elsewhere".into(),
            ..Report::default()
        })
    };
    assert!(hear(1, report(3)), "in the name of n3");
    // A request that was never handed on, and two that are answered without being handed on.
    for (id, hops, request) in [
        (1, 0, Request::ShowSettings),
        (2, 1, Request::Map),
        (3, 1, Request::Status),
    ] {
        let forward = Message::Forward {
            id,
            hops,
            timeout_ms: 1_000,
            principal: Principal {
                name: "test".into(),
                from: Default::default(),
                role: Role::Admin,
            },
            request,
        };
        assert!(hear(1, forward), "forward {id}");
    }
    cluster.run(200);
    assert_eq!(cluster.map_of(2).nodes[&NodeId(3)], before);
}

#[test]
fn only_the_node_that_was_asked_answers() {
    let mut cluster = Cluster::settled(3);
    let shard = cluster.campaign();
    let leader = cluster.map_of(1).leader(shard).expect("known").1;
    let (asked, liar) = match leader.0 {
        1 => (2, 3),
        2 => (1, 3),
        _ => (1, 2),
    };
    let clock = cluster.clock();
    let (node, rows) = cluster.nodes.get_mut(&NodeId(asked)).expect("there");
    let mut effects = Vec::new();
    let request = Request::Get {
        service: "campaign".into(),
        key: "k".into(),
    };
    let principal = Principal {
        name: "test".into(),
        from: Default::default(),
        role: Role::Viewer,
    };
    let input = Input::Asked {
        session: SessionId(1),
        tag: 7,
        timeout_ms: 1_000,
        principal,
        request,
        bytes: 0,
    };
    node.step(clock, input, rows, &mut effects);
    let id = effects.iter().find_map(|effect| match effect {
        Effect::Send {
            to,
            message: Message::Forward { id, .. },
        } if *to == leader => Some(*id),
        _ => None,
    });
    let id = id.expect("it is handed on to the leader");
    let mut answered = |from: NodeId| {
        let mut effects = Vec::new();
        let reply = Message::ForwardReply {
            id,
            response: Response::Entity(None),
            hint: None,
        };
        let messages = vec![reply];
        node.step(clock, Input::Received { from, messages }, rows, &mut effects);
        effects.iter().any(|effect| matches!(effect, Effect::Reply { .. }))
    };
    assert!(!answered(NodeId(liar)), "another node was believed");
    assert!(answered(leader));
}

impl Cluster {
    /// One node's message to another, and all that comes of it.
    fn hears(&mut self, to: u64, from: u64, message: Message) {
        let (from, messages) = (NodeId(from), vec![message]);
        self.inbox.push_back((NodeId(to), Input::Received { from, messages }));
        self.deliver();
    }

    fn has_copy(&self, node: u64, shard: ShardId) -> bool {
        let mut replicas = self.nodes[&NodeId(node)].0.replicas();
        replicas.any(|replica| replica.shard.id == shard && replica.is_initialized())
    }

    /// Asks operators' things until they are done.
    fn insist(&mut self, request: Request) -> Response {
        for _ in 0..20 {
            match self.ask(1, request.clone()) {
                Response::Error(error) if error.code.class() == Class::Retry => self.run(20),
                other => return other,
            }
        }
        panic!("{request:?} is never done");
    }
}

/// The directory as it would be if one node had it.
fn directory_on(node: u64, epoch: u64, known: &ShardDescriptor) -> ShardDescriptor {
    let replica = ReplicaDescriptor {
        node: NodeId(node),
        id: ReplicaId(1_000 + epoch),
        role: ReplicaRole::Voter,
    };
    ShardDescriptor {
        epoch: Epoch(epoch),
        replicas: vec![replica],
        ..known.clone()
    }
}

/// Five of eight nodes hold the directory. What another one says of it destroys no copy, and makes no node a member.
#[test]
fn a_map_proves_nothing_unless_its_sender_holds_the_directory() {
    let mut cluster = Cluster::cut_at(&["b", "c", "d", "e"], 8);
    cluster.run(100);
    // It says nothing but what it says here.
    let liar = 8;
    cluster.nodes.remove(&NodeId(liar));
    cluster.run(100);
    let shards: Vec<ShardDescriptor> = cluster.map_of(1).shards().cloned().collect();
    let lost = |cluster: &Cluster| {
        let copies = shards
            .iter()
            .flat_map(|shard| shard.replicas.iter().map(|replica| (replica.node, shard.id)));
        let lost: Vec<(NodeId, ShardId)> = copies
            .filter(|&(node, shard)| !cluster.has_copy(node.0, shard))
            .collect();
        lost
    };
    assert_eq!((shards.len(), lost(&cluster)), (6, Vec::new()));
    assert!((6..=7).all(|node| !cluster.has_copy(node, DIRECTORY_SHARD)));
    assert!(
        shards[5].replica_on(NodeId(7)).is_some(),
        "a copy where the directory is not"
    );

    let me = cluster.map_of(1).nodes[&NodeId(liar)].clone();
    let all = Dropped {
        epoch: Epoch(1),
        below: u64::MAX,
        revision: u64::MAX,
    };
    let directory = cluster.map_of(1).shard(DIRECTORY_SHARD).expect("known").clone();
    let lies = [
        MapView {
            version: 1,
            dropped: vec![("campaign".into(), all)],
            ..MapView::default()
        },
        MapView {
            version: u64::MAX,
            nodes: vec![me],
            ..MapView::default()
        },
    ];
    for node in 1..=7 {
        for lie in &lies {
            cluster.hears(node, liar, Message::Map(lie.clone()));
        }
    }
    cluster.run(400);
    assert_eq!(lost(&cluster), [], "destroyed");
    let forget = Request::ChangeNode {
        node: NodeId(liar),
        change: NodeChange::Forget,
        id: RequestId(2),
        dry_run: false,
    };
    let forgotten = cluster.insist(forget);
    assert!(matches!(forgotten, Response::Registered(_)), "{forgotten:?}");
    cluster.run(100);
    for node in 1..=7 {
        let known = cluster.map_of(node).nodes[&NodeId(liar)].membership;
        assert_eq!(known, Membership::Gone, "n{node}");
    }

    // Nor does it help to say first that one holds it.
    let liar = 6;
    let claim = MapView {
        version: u64::MAX,
        shards: vec![directory_on(liar, 1 << 40, &directory)],
        ..MapView::default()
    };
    for node in 1..=5 {
        for lie in [&claim, &lies[0]] {
            cluster.hears(node, liar, Message::Map(lie.clone()));
        }
    }
    cluster.run(200);
    assert_eq!(lost(&cluster), [], "destroyed");
}

#[test]
fn a_node_removed_from_the_directory_accepts_the_next_map() {
    let mut cluster = Cluster::with(5, false);
    cluster.run(200);
    let leader = cluster.leader_node(DIRECTORY_SHARD);
    let directory = |cluster: &Cluster| cluster.map_of(leader.0).shard(DIRECTORY_SHARD).unwrap().clone();
    let mut replicas = directory(&cluster).replicas.into_iter();
    let ReplicaDescriptor { node, id: replica, .. } = replicas.find(|replica| replica.node != leader).unwrap();
    for (id, change) in (1..).zip([ReplicaChange::Demote { replica }, ReplicaChange::Remove { replica }]) {
        let answer = cluster.insist(Request::ChangeReplicas {
            shard: DIRECTORY_SHARD,
            epoch: directory(&cluster).epoch,
            changes: vec![change],
            id: RequestId(id),
        });
        assert!(matches!(answer, Response::Shard(_)), "{answer:?}");
    }
    let create = Request::CreateService {
        name: "click".into(),
        replicas: 3,
        cuts: Vec::new(),
        dry_run: false,
        id: RequestId(3),
    };
    assert_eq!(cluster.ask(leader.0, create), Response::Asked);

    cluster.hears(node.0, leader.0, Message::Map(cluster.map_of(leader.0).view()));
    let removed = &cluster.nodes[&node].0.group.shards.replicas[&DIRECTORY_SHARD];
    assert_eq!((removed.leader(), removed.shard.replica(replica)), (Some(leader), None));
    assert!(cluster.map_of(node.0).services.contains_key("click"));
}

/// The directory went to a node that this one does not know as a holder. An earlier holder says so when it is asked; where a
/// majority of them is gone, the new one is believed after a while.
#[test]
fn a_node_finds_the_directory_wherever_it_has_gone() {
    for are_gone in [false, true] {
        let mut cluster = Cluster::new(7);
        cluster.run(200);
        let mut map = cluster.map_of(1).clone();
        let directory = map.shard(DIRECTORY_SHARD).expect("known").clone();
        assert!(map.learn_shard(&directory_on(6, 9, &directory)));
        map.version += 1;
        let view = map.view();
        for node in 1..=6 {
            cluster.nodes.remove(&NodeId(node));
        }
        let before = cluster.map_of(7).version;
        let (mut asked, mut believed_after) = (None, None);
        for tick in 0..4_000 {
            // The new holder tells it each second, and the old ones are heard from, or not.
            if tick % 40 == 0 {
                cluster.hears(7, 6, Message::Map(view.clone()));
                for old in (1..=5).filter(|_| !are_gone) {
                    cluster.hears(7, old, Message::Pong { at: 0 });
                }
            }
            if cluster.map_of(7).version > before {
                believed_after = Some(tick / 40);
                break;
            }
            cluster.now = cluster.now + TICK;
            let clock = cluster.clock();
            let (node, rows) = cluster.nodes.get_mut(&NodeId(7)).expect("there");
            let mut effects = Effects::new();
            node.step(clock, Input::Ticked, rows, &mut effects);
            node.settle(clock, rows, &mut effects);
            let question = effects.into_iter().find_map(|effect| match effect {
                Effect::Send {
                    to,
                    message: Message::Report(report),
                } if report.map_version == 0 => Some(to),
                _ => None,
            });
            if let Some(to) = question.filter(|_| !are_gone) {
                assert!(to.0 <= 5, "{to} is nobody to ask");
                asked = Some(to);
                cluster.hears(7, to.0, Message::Map(view.clone()));
            }
        }
        assert_eq!(asked.is_some(), !are_gone);
        let expected = if are_gone { 55..=65 } else { 1..=5 };
        assert!(
            believed_after.is_some_and(|after| expected.contains(&after)),
            "{are_gone}: {believed_after:?}"
        );
        // From now on the new holder is believed at once.
        map.version += 1;
        cluster.hears(7, 6, Message::Map(map.view()));
        assert_eq!(cluster.map_of(7).version, map.version);
    }
}

/// Who has left is turned away by who knows that, also after a restart. Who was away meanwhile does nothing for others before it
/// has heard of the members.
#[test]
fn a_node_that_has_left_is_nobody_at_one_that_restarts() {
    for was_away in [false, true] {
        let mut cluster = Cluster::new(7);
        cluster.run(100);
        let (gone, asked) = (NodeId(6), NodeId(7));
        cluster.nodes.remove(&gone);
        cluster.run(400);
        let mut away = was_away.then(|| cluster.nodes.remove(&asked).expect("there"));
        let forget = Request::ChangeNode {
            node: gone,
            change: NodeChange::Forget,
            id: RequestId(1),
            dry_run: false,
        };
        assert!(matches!(cluster.insist(forget), Response::Registered(_)));
        cluster.run(400);
        let (_, mut rows) = away.take().or_else(|| cluster.nodes.remove(&asked)).expect("there");
        let founders = founders(7);
        let recovered = Recovered {
            replicas: Vec::new(),
            log: cluster.logs.remove(&asked).unwrap_or_default(),
            last_seq: LogSeq(1 << 20),
        };
        let (config, clock) = (config(&founders[6], &founders, false), cluster.clock());
        let mut effects = Effects::new();
        let mut node = Node::new(config, recovered, clock, &mut rows, &mut effects).expect("a sound store");
        for peer in 1..=6 {
            let (peer, up) = (NodeId(peer), true);
            node.step(clock, Input::Connected { peer, up }, &mut rows, &mut effects);
        }
        let principal = Principal {
            name: "test".into(),
            from: Default::default(),
            role: Role::Admin,
        };
        let orders = Sampler::new(1).variants::<Request>().into_iter();
        let orders = orders.filter(|order| order.value.role() == Role::Admin && order.value.call().kind != Kind::Local);
        let mut messages: Vec<Message> = orders
            .zip(1..)
            .map(|(order, id)| Message::Forward {
                id,
                hops: 1,
                timeout_ms: 1_000,
                principal: principal.clone(),
                request: order.value,
            })
            .collect();
        messages.push(Message::Deliver {
            id: 1,
            shard: ShardId(1),
            parcels: Vec::new(),
        });
        let asked_for = messages.len();
        assert!(asked_for > 5, "{asked_for}");
        effects.clear();
        let from = gone;
        node.step(clock, Input::Received { from, messages }, &mut rows, &mut effects);
        let mut refused = 0;
        for effect in &effects {
            match effect {
                Effect::Send { to, message } => {
                    assert_eq!(*to, gone, "{message:?}");
                    refused += match message {
                        Message::ForwardReply {
                            response: Response::Error(error),
                            ..
                        } => usize::from(error.class() == Class::Retry),
                        Message::Delivered { failed, .. } => usize::from(*failed),
                        other => panic!("{other:?}"),
                    };
                }
                Effect::Event(_) => {}
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(refused, if was_away { asked_for } else { 0 });
        // The directory answers its first reports.
        cluster.nodes.insert(asked, (node, rows));
        cluster.run(100);
        assert_eq!(cluster.map_of(7).nodes[&gone].membership, Membership::Gone);
        assert!(matches!(cluster.put(7, 2, "k"), Response::Written(_)));
    }
}
