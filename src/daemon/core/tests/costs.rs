//! What callers can make a node do at once: no more than its bounds, however few bytes they ask with.
use super::*;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::change::{CHANGE_RANGES_MAX, Since};
use isx_protocol::key::{ENTITY_KEY_BYTES_MAX, RowKind, row_key};
use isx_protocol::request::ChangeContent;
use isx_protocol::schema::bundle::{Bundle, SchemaText};
use isx_state::command::Command;
use isx_state::limits::{ENTRY_BYTES_MAX, ENTRY_WORK_MAX, MADE_BYTES_MAX, TURN_ANSWERS_BYTES_MAX, TURN_WORK_MAX};
use isx_state::testing::worst_cases::{SLACK, costly, schemas, worst};

impl Cluster {
    /// Proposes commands at node 1, without asking whether it would take them. Gives the answers by their places.
    fn propose(&mut self, commands: Vec<Command>) -> BTreeMap<u64, Response> {
        let (deadline, count) = (self.now + Span::secs(30), commands.len());
        let (node, _) = self.nodes.get_mut(&NodeId(1)).expect("there");
        let whole = Position::new("whole", "");
        let shard = node.map().find(&whole).expect("a shard").id;
        let replica = node.group.shards.replicas.get_mut(&shard).expect("its copy");
        for (command, tag) in commands.into_iter().zip(0..) {
            let waiter = Waiter::Client {
                session: SessionId(1),
                tag,
                bytes: 0,
            };
            let id = RequestId(0);
            replica.propose(command, Waiting { waiter, deadline, id });
        }
        node.group.touch(shard);
        self.answers.clear();
        let mut answers = BTreeMap::new();
        // What comes of the messages is of no interest here, and there may be very many.
        for _ in 0..100 {
            self.run(1);
            answers.extend(self.answers.drain(..));
            if answers.len() >= count {
                break;
            }
        }
        answers
    }
}

/// A row of another entity: `w` in its place.
fn of_another(row: &Bytes, key: &str) -> Bytes {
    let place = row_key(&Position::new("whole", "w"), RowKind::Head, &[]);
    let place = &place[..place.len() - 2];
    let at = row
        .windows(place.len())
        .position(|part| part == place)
        .expect("it has the entity's key");
    let other = Position::new("whole", key);
    [&row[..at], &other.0[..], &row[at + place.len()..]].concat().into()
}

/// The worst of each kind of change, at up to two hundred entities at once, as many as one entry takes: it stops at its bound, and
/// what it leaves out can be asked for again.
#[test]
fn many_writes_in_one_entry_make_no_more_than_its_bound() {
    let text = |(nth, (service, text)): (usize, (&str, String))| {
        let text = SchemaText {
            service: service.to_owned(),
            version: 1,
            revision: nth as u64 + 1,
            text,
        };
        (service.to_owned(), text)
    };
    let schema = Bundle::of("whole", &schemas().into_iter().enumerate().map(text).collect()).expect("good schemas");
    let mut left_out = Vec::new();
    for (what, children, change) in worst() {
        let mut cluster = Cluster::configured(1, |config| config.services[0].name = "whole".to_owned());
        cluster.run(60);
        cluster.propose(vec![Command::Schema(schema.clone())]);
        let is_new = matches!(change, Change::Post(_));
        let rows = if is_new {
            Vec::new()
        } else {
            costly(children.min(3_000) / 15, 30)
        };
        let count = (ENTRY_BYTES_MAX / change.size().max(1)).clamp(2, 200) as u64;
        let (_, state) = cluster.nodes.get_mut(&NodeId(1)).expect("there");
        for nth in 0..count {
            let rows = rows
                .iter()
                .map(|(row, value)| (of_another(row, &format!("w-{nth}")), value.clone()));
            state.0.extend(rows);
        }
        state.3 = 0;
        let write = |nth: u64| {
            Command::Write(
                Write {
                    service: "whole".to_owned(),
                    key: format!("w-{nth}"),
                    id: RequestId(u128::from(nth) + 100),
                    condition: Condition::Always,
                    change: change.clone(),
                }
                .into(),
            )
        };
        let answers = cluster.propose((0..count).map(write).collect());
        assert_eq!(answers.len() as u64, count, "{what}");
        let made = cluster.nodes[&NodeId(1)].1.3;
        assert!(made <= 2 * MADE_BYTES_MAX + SLACK, "{what}: {made} bytes in one entry");
        let is_busy = |answer: &Response| matches!(answer, Response::Error(error) if error.code == Code::Busy && error.retry_after_ms > 0);
        let busy = answers.iter().filter(|(_, answer)| is_busy(answer));
        if let Some((&last, _)) = busy.last() {
            let again = cluster.propose(vec![write(last)]);
            let is_new = |answer: &Response| !matches!(answer, Response::Written(written) if written.repeated);
            assert!(
                again.values().all(|answer| is_new(answer) && !is_busy(answer)),
                "{what}: {again:?}"
            );
            left_out.push(what);
        }
    }
    assert!(
        left_out.contains(&"a cascade") && left_out.contains(&"a few children with long defaults"),
        "{left_out:?}"
    );
}

/// Asks node 1 for 256 increments of one large document, and for one small put by another caller.
#[test]
fn a_flood_of_costly_writes_takes_many_turns_and_only_its_caller_is_refused() {
    let mut cluster = Cluster::new(1);
    cluster.run(60);
    let large = format!(r#"{{"n":0,"fill":"{}"}}"#, "x".repeat(700_000));
    cluster.ask(
        1,
        Request::write(Write::new("campaign", "big", Change::Put(large.into())), None),
    );
    let (clock, mut effects) = (cluster.clock(), Effects::new());
    let (node, rows) = cluster.nodes.get_mut(&NodeId(1)).expect("there");
    for tag in 0..=256 {
        let (name, key) = if tag < 256 {
            ("flood", "big")
        } else {
            ("other", "small")
        };
        let change = match tag {
            256 => Change::Put("{}".into()),
            _ => Change::Patch(format!(r#"{{"n":{tag}}}"#).into()),
        };
        let write = Write {
            id: RequestId(u128::from(tag) + 100),
            ..Write::new("campaign", key, change)
        };
        let principal = Principal {
            from: None,
            name: name.into(),
            role: Role::Writer,
        };
        let request = Request::write(write, None);
        let asked = Input::Asked {
            session: SessionId(1),
            tag,
            timeout_ms: 5_000,
            principal,
            request,
            bytes: 0,
        };
        node.step(clock, asked, rows, &mut effects);
    }
    let mut answers = BTreeMap::new();
    for _ in 0..1_000 {
        node.settle(clock, rows, &mut effects);
        let (work, _) = node.last_turn_work();
        assert!(work <= TURN_WORK_MAX + ENTRY_WORK_MAX, "{work} in one turn");
        for effect in std::mem::take(&mut effects) {
            match effect {
                Effect::Persist { seq, .. } => node.step(clock, Input::Persisted { seq }, rows, &mut effects),
                Effect::Reply { tag, response, .. } => drop(answers.insert(tag, response)),
                _ => {}
            }
        }
    }
    let is_busy = |answer: &&Response| matches!(answer, Response::Error(error) if error.code == Code::Busy);
    let written = answers
        .values()
        .filter(|answer| matches!(answer, Response::Written(_)))
        .count();
    assert_eq!(written + answers.values().filter(is_busy).count(), 257);
    assert!((10..128).contains(&written), "{written} were written");
    assert!(matches!(answers[&256], Response::Written(_)));
}

/// Bytes of answers in each turn of a node, while it has some to give, and how many answers they were.
fn turns(cluster: &mut Cluster, node: u64, inputs: Vec<Input>) -> (Vec<usize>, usize) {
    let (mut turns, mut count) = (Vec::new(), 0);
    let clock = cluster.clock();
    let (node, rows) = cluster.nodes.get_mut(&NodeId(node)).expect("there");
    let mut inputs = VecDeque::from(inputs);
    loop {
        let mut effects = Effects::new();
        let input = inputs.pop_front().unwrap_or(Input::Ticked);
        node.step(clock, input, rows, &mut effects);
        node.settle(clock, rows, &mut effects);
        let mut bytes = 0;
        for effect in effects {
            match effect {
                Effect::Persist { seq, .. } => inputs.push_back(Input::Persisted { seq }),
                Effect::Reply { response, .. }
                | Effect::Send {
                    message: Message::ForwardReply { response, .. },
                    ..
                } => {
                    bytes += codec::length(&response);
                    count += 1;
                }
                _ => {}
            }
        }
        turns.push(bytes);
        if inputs.is_empty() && node.next_deadline() > clock.now {
            return (turns, count);
        }
    }
}

fn large(key: &str) -> Request {
    let text = "x".repeat(DOCUMENT_BYTES_MAX - 64);
    Request::write(
        Write {
            service: "campaign".into(),
            key: key.into(),
            id: RequestId(77),
            condition: Condition::Always,
            change: Change::Put(format!(r#"{{"text":"{text}"}}"#).into()),
        },
        None,
    )
}

fn asked(tag: u64, request: Request) -> Input {
    let principal = Principal {
        from: None,
        name: "test".into(),
        role: Role::Admin,
    };
    Input::Asked {
        session: SessionId(1),
        tag,
        timeout_ms: 60_000,
        principal,
        request,
        bytes: 0,
    }
}

/// Ranges of the keys from `first` on, as many and as long as may be.
fn watch(first: &str, count: usize) -> Request {
    let place = |nth: usize| {
        let width = ENTITY_KEY_BYTES_MAX - first.len();
        Position::new("campaign", &format!("{first}{nth:0>width$}"))
    };
    let since = |nth: usize| Since {
        range: KeyRange {
            start: place(nth),
            end: place(nth + 1),
        },
        after: Some(0),
    };
    Request::Changes {
        ranges: (0..count).map(since).collect(),
        limit: 10,
        content: ChangeContent::Documents,
        wait_ms: 50_000,
    }
}

/// What one turn may answer: the last answer may go beyond.
const TURN_MOST: usize = TURN_ANSWERS_BYTES_MAX + DOCUMENT_BYTES_MAX + (64 << 10);

#[test]
fn one_write_is_not_told_to_all_who_wait_for_it_at_once() {
    let mut cluster = Cluster::new(1);
    cluster.run(60);
    let whole = Since {
        range: KeyRange {
            start: Position::new("campaign", "k"),
            end: Position::new("campaign", "l"),
        },
        after: Some(0),
    };
    let request = Request::Changes {
        ranges: vec![whole],
        limit: 10,
        content: ChangeContent::Documents,
        wait_ms: 50_000,
    };
    let watches = (1..=8_000).map(|tag| asked(tag, request.clone())).collect();
    assert_eq!(turns(&mut cluster, 1, watches).1, 0, "all wait");
    let (turns, count) = turns(&mut cluster, 1, vec![asked(0, large("k"))]);
    assert_eq!(count, 8_001, "all are answered in the end");
    let most = turns.iter().max();
    assert!(most <= Some(&TURN_MOST), "{most:?} bytes of answers in one turn");
}

#[test]
fn reads_that_waited_for_a_majority_are_not_answered_all_at_once() {
    let mut cluster = Cluster::new(3);
    cluster.run(60);
    assert!(matches!(cluster.ask(1, large("k")), Response::Written(_)));
    let map = cluster.nodes[&NodeId(1)].0.map();
    let shard = map.find(&Position::new("campaign", "k")).expect("a shard").id;
    let leader = map.leader(shard).expect("known").1;
    let from = NodeId(leader.0 % 3 + 1);
    let forward = |id: u64| Message::Forward {
        id,
        hops: 1,
        timeout_ms: 30_000,
        principal: Principal {
            from: None,
            name: "test".into(),
            role: Role::Viewer,
        },
        request: Request::Get {
            service: "campaign".into(),
            key: "k".into(),
        },
    };
    let messages = (1..=1_024).map(forward).collect();
    cluster.inbox.push_back((leader, Input::Received { from, messages }));
    (cluster.forwarded, cluster.forwarded_most) = (0, 0);
    for _ in 0..400 {
        cluster.run(1);
    }
    assert_eq!(cluster.forwarded, 1_024, "all are answered in the end");
    let most = cluster.forwarded_most;
    assert!(most <= TURN_MOST, "{most} bytes of answers in one turn");
}

/// Those for whom a change is not are not looked at in full, however many ranges they ask for.
#[test]
fn writes_cost_nothing_for_those_who_wait_for_others() {
    let mut cluster = Cluster::new(1);
    cluster.run(60);
    let (before, behind) = (watch("a", CHANGE_RANGES_MAX), watch("x", CHANGE_RANGES_MAX));
    let watches = (0..8_000).map(|tag| asked(tag, if tag % 2 == 0 { before.clone() } else { behind.clone() }));
    assert_eq!(turns(&mut cluster, 1, watches.collect()).1, 0, "all wait");
    for id in 1..=100 {
        assert!(matches!(cluster.put(1, id, "k"), Response::Written(_)));
    }
    assert_eq!(cluster.nodes[&NodeId(1)].0.group.watchers.looked_at(), 0);
    // One of the ranges is enough.
    let Request::Changes { ranges, .. } = &behind else {
        panic!()
    };
    let (_, key) = ranges[40].range.start.parts();
    cluster.answers.clear();
    cluster.put(1, 101, key.expect("a key"));
    cluster.run(10);
    assert_eq!(cluster.answers.len(), 4_000, "those who wait for it hear of it");
}
