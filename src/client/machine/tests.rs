use super::*;
use isx_protocol::error::{Class, Proof, REQUEST_MEMORY};
use isx_protocol::id::{Epoch, ReplicaId, RequestId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{Change, Condition, Request, Write};
use isx_protocol::sample::Sampler;
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole, ShardDescriptor};
use isx_protocol::target::Target;

const START: Duration = Duration::from_secs(10_000);
const DEADLINE: Duration = Duration::from_secs(10_010);
const LISTEN: Effect = Effect::Wait { until: DEADLINE };
const N1: NodeId = NodeId(1);
const N2: NodeId = NodeId(2);
const N3: NodeId = NodeId(3);

/// A call to three nodes. The request's shard is on n1 and n3, and n1 leads it in term 1.
struct Rig {
    now: Clock,
    request: Request,
    call: Call,
    view: View,
    shard: ShardDescriptor,
}

impl Rig {
    fn new(request: Request) -> Self {
        let shard = shard_for(&request.target());
        let mut view = View::default();
        view.links.extend([N1, N2, N3].map(|node| (node, Link::Up)));
        view.map.learn_shard(&shard);
        view.map.learn_leader(shard.id, 1, N1);
        let now = Clock::at(START);
        let call = Call::new(now, &request, DEADLINE, 7);
        Self {
            now,
            request,
            call,
            view,
            shard,
        }
    }

    fn write() -> Self {
        Self::new(Request::write(
            Write {
                service: "campaign".into(),
                key: "c-1".into(),
                id: RequestId(7),
                condition: Condition::Always,
                change: Change::Delete,
            },
            None,
        ))
    }

    /// A write whose first attempt is under way.
    fn started() -> Self {
        let mut rig = Self::write();
        assert_eq!(rig.step(Input::Wake), send(0, N1, Cause::First));
        rig
    }

    fn step(&mut self, input: Input) -> Effect {
        self.call.step(self.now, &self.request, input, &mut self.view)
    }

    fn wake_at(&mut self, now: Duration) -> Effect {
        self.now = Clock::at(now);
        self.step(Input::Wake)
    }

    /// The map gets a leader while the call waits.
    fn elect(&mut self, term: u64, node: NodeId) -> Effect {
        self.view.map.learn_leader(self.shard.id, term, node);
        self.step(Input::Silent)
    }
}

fn shard_for(target: &Target) -> ShardDescriptor {
    let (id, start) = match target {
        Target::Position(position) => (ShardId(1), position.clone()),
        Target::Shard(id) => (*id, Position::new("campaign", "")),
        Target::Any => (ShardId(1), Position::new("campaign", "")),
    };
    let end = start.successor();
    let replica = |node, id| ReplicaDescriptor {
        node,
        id: ReplicaId(id),
        role: ReplicaRole::Voter,
    };
    ShardDescriptor {
        id,
        range: KeyRange { start, end },
        epoch: Epoch(1),
        replicas: vec![replica(N1, 1), replica(N3, 2)],
        sealed: None,
        frozen: None,
        absorbed: Vec::new(),
        newest_replica: ReplicaId(2),
        quarantined: Vec::new(),
    }
}

fn send(attempt: u32, to: NodeId, cause: Cause) -> Effect {
    let dial = None;
    Effect::Send {
        attempt,
        to,
        cause,
        dial,
    }
}

fn answer(attempt: u32, response: Response, hint: Option<RouteHint>) -> Input {
    let hint = hint.map(Box::new);
    Input::Answer {
        attempt,
        response,
        hint,
    }
}

fn error(attempt: u32, code: Code) -> Input {
    answer(attempt, Response::Error(WireError::new(code, "no")), None)
}

fn lost(attempt: u32) -> Input {
    let reason = "reset".to_owned();
    Input::Lost { attempt, reason }
}

fn is_unknown(effect: &Effect) -> bool {
    matches!(effect, Effect::Done(Outcome::Unknown { .. }))
}

/// Every request, every code, with an earlier attempt that was lost (just now, so long ago that it may be forgotten, at a time
/// that is unknown) and without, with others under way and without: "nothing was changed" is said only where no attempt can
/// have been done.
#[test]
fn a_refusal_of_one_attempt_never_stands_for_all() {
    let mut count = 0;
    for sample in Sampler::new(7).variants::<Request>() {
        let request = sample.value;
        let young = Some(REQUEST_MEMORY / 2);
        let earlier = [None, Some(young), Some(Some(REQUEST_MEMORY)), Some(None)];
        for (&code, lost, others) in Code::ALL
            .iter()
            .flat_map(|code| earlier.map(|lost| (code, lost)))
            .flat_map(|(code, lost)| [false, true].map(|others| (code, lost, others)))
            // A request for any node has no leader to hedge to.
            .filter(|&(_, _, others)| !others || request.target() != Target::Any)
        {
            let mut rig = Rig::new(request.clone());
            if let Some(age) = lost {
                rig.call = rig.call.repeating(age.map(|age| START - age));
            }
            rig.step(Input::Wake);
            if others {
                assert_eq!(rig.elect(2, N3), send(1, N3, Cause::Hedge), "{}", sample.variant);
            }
            let mut effect = rig.step(error(0, code));
            let says_no = matches!(effect, Effect::Done(_)) && !is_unknown(&effect);
            let is_forgotten = lost.is_some_and(|age| age != young);
            let is_for_all = code.proof() == Proof::Never && request.is_remembered() && !is_forgotten;
            let was_all = code.proof() != Proof::None && lost.is_none() && !others;
            let may_say_no = !request.may_change() || is_for_all || was_all;
            assert!(!says_no || may_say_no, "{}: {code}, {lost:?}, {others}", sample.variant);
            if effect == LISTEN {
                effect = rig.step(error(1, Code::Busy));
            }
            let is_retried = matches!(code.class(), Class::Retry | Class::Unknown);
            assert_ne!(
                matches!(effect, Effect::Done(_)),
                is_retried,
                "{}: {code}",
                sample.variant
            );
            count += usize::from(request.may_change());
        }
    }
    assert!(count > 5_000, "{count} cases");
}

#[test]
fn a_loss_after_a_refusal_counts() {
    let requests = Sampler::new(7)
        .variants::<Request>()
        .into_iter()
        .map(|sample| sample.value);
    for request in requests.filter(|request| request.may_change() && request.target() != Target::Any) {
        let mut rig = Rig::new(request);
        rig.step(Input::Wake);
        rig.elect(2, N3);
        assert_eq!(rig.step(error(1, Code::DiskFull)), LISTEN);
        assert_eq!(rig.elect(3, N3), LISTEN, "no hedge follows a refusal");
        assert!(is_unknown(&rig.step(lost(0))));
    }
}

#[test]
fn a_write_ends_as_unknown_only_if_an_attempt_is_open() {
    for (input, is_open) in [
        (Input::Silent, true),
        (error(0, Code::OutcomeUnknown), true),
        (error(0, Code::Busy), false),
    ] {
        let mut rig = Rig::started();
        rig.step(input);
        let effect = rig.wake_at(DEADLINE);
        assert!(matches!(effect, Effect::Done(_)));
        assert_eq!(is_unknown(&effect), is_open);
    }
}

#[test]
fn a_retry_that_meets_the_deadline_keeps_the_earlier_reason() {
    let unknown = |last: &str| Effect::Done(Outcome::Unknown { last: last.to_owned() });
    assert_eq!(Rig::started().wake_at(DEADLINE), unknown("n1 did not answer in time"));

    let mut rig = Rig::started();
    rig.step(error(0, Code::Busy));
    let retry = rig.wake_at(DEADLINE - Duration::from_millis(1));
    assert_eq!(retry, send(1, N1, Cause::Retry));
    let reason = WireError::new(Code::Busy, "no");
    assert_eq!(
        rig.wake_at(DEADLINE),
        unknown(&format!("n1 did not answer in time; before that, n1 says: {reason}"))
    );
}

#[test]
fn a_busy_leader_gets_no_write_that_it_could_not_answer_in_time() {
    let mut rig = Rig::started();
    rig.step(error(0, Code::Busy));
    rig.wake_at(DEADLINE - Duration::from_millis(900));
    assert_eq!(rig.step(error(1, Code::Busy)), Effect::Wait { until: DEADLINE });
    assert!(matches!(rig.wake_at(DEADLINE), Effect::Done(Outcome::TimedOut { .. })));
}

#[test]
fn a_reason_whose_text_changes_is_reported_once() {
    let (mut rig, later) = (Rig::started(), WireError::new(Code::Busy, "for 1 s more"));
    rig.step(error(0, Code::Busy));
    rig.wake_at(DEADLINE - Duration::from_millis(1));
    rig.step(answer(1, Response::Error(later.clone()), None));
    let Effect::Done(Outcome::Unknown { last } | Outcome::TimedOut { last, .. }) = rig.wake_at(DEADLINE) else {
        panic!("the call has not timed out");
    };
    assert_eq!(last, format!("n1 says: {later}"));
}

#[test]
fn a_retry_that_expires_on_the_node_keeps_the_earlier_reason() {
    for (code, left_ms) in [(Code::OutcomeUnknown, 30), (Code::Busy, 1)] {
        let mut rig = Rig::started();
        rig.step(error(0, Code::NotFrozenYet));
        rig.wake_at(DEADLINE - Duration::from_millis(left_ms));
        rig.step(error(1, code));
        let Effect::Done(Outcome::Unknown { last } | Outcome::TimedOut { last, .. }) = rig.wake_at(DEADLINE) else {
            panic!("the call has not timed out");
        };
        let [expiry, reason] = [code, Code::NotFrozenYet].map(|code| WireError::new(code, "no"));
        assert_eq!(last, format!("n1 says: {expiry}; before that, n1 says: {reason}"));
    }
}

#[test]
fn a_lost_connection_does_not_hide_what_the_node_had_said() {
    let mut rig = Rig::started();
    rig.step(error(0, Code::Busy));
    rig.wake_at(DEADLINE - Duration::from_millis(1));
    rig.step(lost(1));
    let ended = rig.wake_at(DEADLINE);
    assert!(
        matches!(&ended, Effect::Done(Outcome::Unknown { last }) if last.contains("n1 says")),
        "{ended:?}"
    );
}

#[test]
fn a_request_ages_while_the_host_is_suspended() {
    let never = Code::ALL.iter().find(|code| code.proof() == Proof::Never).unwrap();
    for suspended in [Duration::ZERO, REQUEST_MEMORY] {
        let mut rig = Rig::started();
        rig.step(lost(0));
        rig.now.wall += suspended;
        assert_eq!(is_unknown(&rig.step(error(1, *never))), !suspended.is_zero());
    }
}

#[test]
fn each_new_leader_gets_one_hedge_up_to_a_bound() {
    let mut rig = Rig::started();
    for attempt in 1..4 {
        assert_eq!(rig.step(Input::Silent), LISTEN);
        assert_eq!(rig.elect(u64::from(attempt) + 1, N3), send(attempt, N3, Cause::Hedge));
    }
    assert_eq!(rig.elect(9, N1), LISTEN);
    let done = Response::Entity(None);
    assert_eq!(
        rig.step(answer(2, done.clone(), None)),
        Effect::Done(Outcome::Answer(done))
    );
}

#[test]
fn four_hints_in_a_row_are_followed_without_a_pause() {
    let mut rig = Rig::started();
    for (attempt, node) in (0..).zip([N3, N1, N3, N1, N3]) {
        let (shard, leader) = (rig.shard.clone(), Some((u64::from(attempt) + 2, node)));
        let response = Response::Error(WireError::new(Code::LeaderChanged, "no"));
        let effect = rig.step(answer(attempt, response, Some(RouteHint { shard, leader })));
        assert_eq!(effect == send(attempt + 1, node, Cause::Retry), attempt < 4);
    }
}

#[test]
fn pauses_double_up_to_a_bound() {
    let mut rig = Rig::started();
    for (attempt, ms) in (0..).zip([4, 8, 16, 32, 64, 128, 128]) {
        let Effect::Wait { until } = rig.step(error(attempt, Code::NoLeader)) else {
            panic!("no pause after attempt {attempt}");
        };
        assert!((750 * ms..=1250 * ms).contains(&(until - rig.now.monotonic).as_micros()));
        assert_eq!(rig.step(lost(attempt)), Effect::Wait { until }, "an attempt ends once");
        // The leader is forgotten, so the replicas take turns.
        let node = [N1, N3][attempt as usize % 2];
        assert_eq!(rig.wake_at(until), send(attempt + 1, node, Cause::Retry));
    }
}

#[test]
fn replicas_come_before_other_nodes_and_silent_nodes_last() {
    use Link::{Down, Silent, Up};
    for (links, to) in [
        ([Silent, Up, Up], N3),
        ([Down, Up, Silent], N2),
        ([Down, Down, Silent], N3),
    ] {
        let mut rig = Rig::write();
        rig.view.links.extend([N1, N2, N3].into_iter().zip(links));
        let (attempt, cause, dial) = (0, Cause::First, Some(N1));
        assert_eq!(
            rig.step(Input::Wake),
            Effect::Send {
                attempt,
                to,
                cause,
                dial
            }
        );
    }
}

#[test]
fn attempts_that_never_left_do_not_count() {
    let mut rig = Rig::started();
    assert!(matches!(rig.step(Input::Full { attempt: 0 }), Effect::Wait { until } if until < DEADLINE));
    assert_eq!(rig.step(Input::Wake), send(1, N1, Cause::First));
    rig.view.links.clear();
    assert!(matches!(rig.step(Input::NotSent { attempt: 1 }), Effect::Dial { .. }));
    assert_eq!(rig.wake_at(DEADLINE), Effect::Done(Outcome::Unreachable));
}

#[test]
fn a_node_without_a_leader_makes_the_call_dial_another_replica() {
    let mut rig = Rig::started();
    rig.view.links.extend([(N2, Link::Down), (N3, Link::Down)]);
    let Effect::Wait { until } = rig.step(error(0, Code::NoLeader)) else {
        panic!("no pause")
    };
    let effect = rig.wake_at(until);
    assert!(
        matches!(
            effect,
            Effect::Send {
                to: N1,
                dial: Some(N3),
                ..
            }
        ),
        "{effect:?}"
    );
}
