//! A dry run answers what the real request answers, and changes nothing.
use super::*;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::op::{Goal, NodeChange, OpAction, Scope, Settings};
use isx_protocol::operator::{MarkChange, Order, RouterSettings};
use isx_protocol::sample::Sampler;
use isx_protocol::shard_map::ShardSizes;

/// What of an answer does not depend on the moment: the refusal, or the kind of answer.
fn gist(response: &Response) -> String {
    match response {
        Response::Error(error) => error.code.to_string(),
        Response::Written(written) => format!("{} v{}", written.key, written.version),
        Response::Op(op) => format!("{} {}", op.goal, op.state),
        other => format!("{other:?}")
            .chars()
            .take_while(|c| c.is_alphanumeric())
            .collect(),
    }
}

/// What a change of the directory or of an entity shows in: rows without those of the audit trail.
fn rows(cluster: &Cluster) -> Vec<(Bytes, Bytes)> {
    let rows = &cluster.nodes[&NodeId(1)].1.0;
    let is_trail = |row: &Bytes| row.starts_with(b"\0a") || row.starts_with(b"\0c");
    let kept = rows.iter().filter(|(row, _)| !is_trail(row));
    kept.map(|(row, value)| (row.clone(), value.clone())).collect()
}

/// The same once what earlier changes began has come to its end.
fn settled_rows(cluster: &mut Cluster) -> Vec<(Bytes, Bytes)> {
    let mut before = rows(cluster);
    for _ in 0..60 {
        cluster.run(200);
        let now = rows(cluster);
        if now == before {
            return now;
        }
        before = now;
    }
    panic!("the cluster does not come to rest");
}

/// What operators and applications ask for, done and refused.
fn changes(cluster: &Cluster) -> Vec<Request> {
    let (shard, id) = (cluster.campaign(), RequestId(0));
    let start = |goal: Goal| Request::StartOp {
        goal,
        pace: None,
        protect_p99_us: None,
        because: "why".into(),
        at: None,
        undoes: None,
        id,
        dry_run: false,
    };
    let drain = |node: u64| {
        start(Goal::Drain {
            node: NodeId(node),
            everything: false,
        })
    };
    let order = |order: Order| Request::Order {
        order,
        id,
        dry_run: false,
    };
    let router = |hops: u8| {
        order(Order::SetRouter(RouterSettings {
            hops,
            ..RouterSettings::default()
        }))
    };
    let write = |key: &str, condition: Condition, change: Change| {
        Request::write(
            Write {
                service: "campaign".into(),
                key: key.into(),
                id,
                condition,
                change,
            },
            None,
        )
    };
    let put = |text: &'static str| Change::Put(Bytes::from(text));
    let service = |name: &str, replicas: u32| Request::SetService {
        name: name.into(),
        replicas,
        sizes: ShardSizes::default(),
        id,
        dry_run: false,
    };
    let settings = |disk_limit_percent: u32| Request::SetSettings {
        settings: Settings {
            disk_limit_percent,
            ..Settings::default()
        },
        id,
        dry_run: false,
    };
    let replace = start(Goal::Replace {
        old: NodeId(3),
        new: NodeId(2),
    });
    let copies = |replicas: u32| {
        start(Goal::SetReplicas {
            of: Scope::Shard(shard),
            replicas: Some(replicas),
        })
    };
    vec![
        write("k", Condition::IfVersion(7), put("{}")),
        write("k", Condition::IfAbsent, put(r#"{"n":1}"#)),
        write("k", Condition::IfAbsent, put(r#"{"n":1}"#)),
        write("k", Condition::Always, Change::Patch(Bytes::from(r#"{"n":2}"#))),
        write("none", Condition::Always, Change::Patch(Bytes::from(r#"{"n":2}"#))),
        write("k", Condition::Always, Change::Delete),
        write("k", Condition::Always, Change::Delete),
        settings(0),
        settings(70),
        router(0),
        router(5),
        service("campaign", 4),
        service("campaign", 5),
        service("nothing", 3),
        service("campaign", 1),
        copies(5),
        replace,
        order(Order::RemoveRule("none".into())),
        order(Order::RemoveUser { name: "none".into() }),
        order(Order::Mark {
            shard,
            change: MarkChange::Unpin,
        }),
        Request::ChangeNode {
            node: NodeId(2),
            change: NodeChange::Forget,
            id,
            dry_run: false,
        },
        Request::ControlOp {
            op: isx_protocol::id::OpId(1),
            action: OpAction::Pause,
            id,
            dry_run: false,
        },
        drain(2),
        drain(9),
        drain(3),
    ]
}

#[test]
fn a_dry_run_says_what_the_real_run_says_and_changes_nothing() {
    let mut cluster = Cluster::settled(3);
    let sampled = Sampler::new(11)
        .variants::<Request>()
        .into_iter()
        .map(|sample| sample.value);
    // Only what any caller may ask and what is judged by a shard; each later change meets what the earlier ones left.
    let is_tried = |request: &Request| {
        let dry = request.clone().to_dry_run();
        let is_tried = |dry: &Request| {
            // These are tried in the tests of services and schemas.
            let is_other = matches!(
                dry,
                Request::CreateService { .. } | Request::DropService { .. } | Request::SetSchemas { .. }
            );
            dry.is_dry_run() && !is_other
        };
        dry.as_ref().is_some_and(is_tried) && !request.is_dry_run()
    };
    let all: Vec<Request> = changes(&cluster).into_iter().chain(sampled.filter(is_tried)).collect();
    let (mut done, mut refused) = (0, 0);
    for (request, id) in all.into_iter().zip(1_000..) {
        let before = settled_rows(&mut cluster);
        let request = with_id(request, RequestId(id));
        let told = format!("{request:?}");
        let dry = cluster.ask(1, request.clone().to_dry_run().expect("it has one"));
        assert_eq!(rows(&cluster), before, "the dry run of {told} changed something");
        let real = cluster.ask(1, request);
        assert_eq!(gist(&dry), gist(&real), "{told}");
        match real {
            Response::Error(_) => refused += 1,
            _ => done += 1,
        }
    }
    assert!(done > 6 && refused > 10, "{done} done, {refused} refused");
}

fn with_id(mut request: Request, new: RequestId) -> Request {
    match &mut request {
        Request::Write {
            write, dry_run: false, ..
        } => write.id = new,
        Request::StartOp { id, .. }
        | Request::ControlOp { id, .. }
        | Request::ChangeNode { id, .. }
        | Request::SetSettings { id, .. }
        | Request::SetService { id, .. }
        | Request::Order { id, .. } => *id = new,
        _ => {}
    }
    request
}

/// What can't be done for good is refused before it begins, with what stands in the way.
#[test]
fn two_of_three_nodes_are_not_drained_and_none_replaced_by_one_that_holds_its_shards() {
    let mut cluster = Cluster::settled(3);
    let drain = |node: u64| Goal::Drain {
        node: NodeId(node),
        everything: false,
    };
    let first = cluster.start(1, drain(3), None).expect("one of three may go");
    cluster.until_over(&first);
    let error = cluster.start(2, drain(2), None).expect_err("two of three may not");
    assert_eq!(error.code, Code::UnsafeOp, "{error:?}");
    assert!(error.blockers[0].text.ends_with("; n3 is drained already"), "{error:?}");
    assert_eq!(error.blockers[0].next, "isxctl node undrain n3");
    let undrain = Request::ChangeNode {
        node: NodeId(3),
        change: NodeChange::Undrain,
        id: RequestId(3),
        dry_run: false,
    };
    assert!(matches!(cluster.ask(1, undrain), Response::Registered(_)));
    cluster.run(200);
    let replace = Goal::Replace {
        old: NodeId(3),
        new: NodeId(1),
    };
    let error = cluster
        .start(4, replace, None)
        .expect_err("each shard has a copy on both");
    assert_eq!(error.code, Code::UnsafeOp, "{error:?}");
    assert!(
        error.blockers[0].text.contains("have a copy on n1 already"),
        "{error:?}"
    );
    assert!(cluster.map_of(1).shard(DIRECTORY_SHARD).expect("known").replicas.len() == 3);
    cluster.start(5, drain(2), None).expect("nobody else is drained");
}
