//! What the Raft crate would do with a replica that is left alone.
use raft::StateRole;
use raft::eraftpb::MessageType;

use super::election::VOTE_TICKS;
use super::log_view::LogView;
use super::{LOG_BASE, Replica, Sending, empty_meta, first_meta};
use crate::effect::Effects;
use isx_protocol::id::{NodeId, ReplicaId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::shard_clock::ShardClock;
use isx_protocol::shard_map::{ReplicaDescriptor, ReplicaRole};
use isx_state::limits::{ELECTION_TICKS, ELECTION_TICKS_MIN};
use isx_state::stored::LogSeq;
use isx_state::time::{Span, Time};

/// A copy with id 3 of a shard whose voters are `voters`.
fn copy(voters: &[u64]) -> Replica {
    let mut shard = empty_meta(ShardId(1)).shard;
    shard.range = KeyRange::all_of("campaign");
    shard.replicas = voters
        .iter()
        .map(|&id| ReplicaDescriptor {
            node: NodeId(id),
            id: ReplicaId(id),
            role: ReplicaRole::Voter,
        })
        .collect();
    let meta = first_meta(shard, ShardClock::default());
    let log = LogView::new(LOG_BASE, meta.hard_state.clone(), meta.conf_state.clone());
    Replica::new(&meta, log, ReplicaId(3), NodeId(3), 7)
}

/// Those who are left may not know yet that it was removed, and would vote for it.
#[test]
fn a_removed_replica_does_not_ask_for_votes() {
    let mut member = copy(&[1, 2, 3]);
    member.campaign();
    assert_eq!(member.raft.raft.state, StateRole::PreCandidate);
    let mut removed = copy(&[1, 2]);
    removed.campaign();
    assert_eq!(removed.raft.raft.state, StateRole::Follower);
}

/// Who has just said that it would vote for another does not come forward before that one can have asked for the vote; it does in
/// the end, however often it is asked.
#[test]
fn a_copy_gives_way_to_one_that_has_come_forward() {
    let stands = |asked_every: Option<usize>| {
        let mut copy = copy(&[1, 2, 3]);
        for tick in 0..200 {
            if asked_every.is_some_and(|every| tick % every == every - 1) {
                let mut asks = raft::eraftpb::Message::default();
                (asks.msg_type, asks.from, asks.to) = (MessageType::MsgRequestPreVote, 1, 3);
                asks.term = copy.term() + 1;
                (asks.index, asks.log_term) = LOG_BASE;
                copy.receive(NodeId(1), asks).expect("it is taken");
            }
            copy.tick(Time(0));
            if copy.role() != StateRole::Follower {
                return tick;
            }
        }
        panic!("it does not come forward");
    };
    let mut follower = copy(&[1, 2, 3]);
    let mut from_leader = raft::eraftpb::Message::default();
    (from_leader.msg_type, from_leader.from, from_leader.to) = (MessageType::MsgHeartbeat, 1, 3);
    from_leader.term = follower.term() + 1;
    follower.way_given = VOTE_TICKS;
    follower.receive(NodeId(1), from_leader).expect("it is taken");
    assert_eq!(follower.way_given, 0, "who was elected is missed as early as ever");
    let alone = stands(None);
    assert_eq!(stands(Some(alone)), alone + VOTE_TICKS as usize);
    assert!(stands(Some(ELECTION_TICKS_MIN)) > alone);
}

#[test]
fn of_two_far_pre_candidates_one_withdraws() {
    for (rival, role) in [(1, StateRole::PreCandidate), (4, StateRole::Follower)] {
        let mut replica = copy(&[1, 3, 4]);
        replica.set_pace(4);
        replica.campaign();
        let (mut asks, term) = (raft::eraftpb::Message::default(), replica.term());
        (asks.msg_type, asks.from, asks.to) = (MessageType::MsgRequestPreVote, rival, 3);
        (asks.term, (asks.index, asks.log_term)) = (term + 1, LOG_BASE);
        replica.receive(NodeId(rival), asks).expect("it is taken");
        assert_eq!((replica.role(), replica.term()), (role, term));
    }
}

/// A leader whose log is 600 entries long, of which it keeps no more than ten for followers; a snapshot as of entry 300,
/// of 1 GiB, is on its way to copy 1.
fn sender() -> Replica {
    let mut leader = copy(&[1, 2, 3]);
    let entries: Vec<_> = (LOG_BASE.0 + 1..=600)
        .map(|index| raft::eraftpb::Entry {
            index,
            term: 1,
            ..Default::default()
        })
        .collect();
    assert!(leader.raft.mut_store().append(&entries));
    leader.raft.mut_store().applied = (600, 1);
    leader.raft.raft.raft_log.committed = 600;
    leader.raft.raft.raft_log.persisted = 600;
    leader.tail_max = 10;
    let sending = Sending {
        attempt: 1,
        moved: Time(0),
        bytes: 0,
        total_bytes: 1 << 30,
    };
    leader.sending.insert(ReplicaId(1), sending);
    leader.following.insert(ReplicaId(1), (Time(0), 300));
    leader
}

/// How far the log goes back.
fn kept(leader: &mut Replica) -> u64 {
    leader.finish_applying();
    600 - leader.log().first()
}

fn at(secs: u64) -> Time {
    Time(0) + Span::secs(secs)
}

/// However long it is sent and installed: the log behind it is there when the receiver begins to follow, and until it has.
#[test]
fn the_log_behind_a_snapshot_is_kept_until_its_receiver_has_caught_up() {
    let mut leader = sender();
    leader.forget_followers(at(3_600));
    assert_eq!(kept(&mut leader), 300, "while it is sent");
    leader.snapshot_sent(ReplicaId(1), true, at(3_600));
    leader.forget_followers(at(3_600 + 100));
    assert_eq!(kept(&mut leader), 300, "while it is installed, at 8 MiB/s");
    leader.raft.raft.mut_prs().get_mut(1).expect("a voter").matched = 300;
    assert_eq!(
        kept(&mut leader),
        300,
        "when it is installed and nothing has been sent since"
    );
    leader.raft.raft.mut_prs().get_mut(1).expect("a voter").matched = 400;
    assert_eq!(kept(&mut leader), 200, "what it has is let go");
    leader.raft.raft.mut_prs().get_mut(1).expect("a voter").matched = 590;
    kept(&mut leader);
    assert_eq!(kept(&mut leader), 9, "it has caught up");
}

/// A receiver that never follows must not hold the leader's memory for ever.
#[test]
fn the_log_behind_a_snapshot_is_let_go_in_the_end() {
    let mut leader = sender();
    leader.snapshot_sent(ReplicaId(1), true, at(60));
    leader.forget_followers(at(60 + 132 + 10));
    assert_eq!(kept(&mut leader), 9);
    let mut leader = sender();
    leader.snapshot_sent(ReplicaId(1), false, at(60));
    leader.forget_followers(at(60 + 132 + 10));
    assert_eq!(kept(&mut leader), 9);
}

/// A replica that lacks entries has only been asked: the leader can withdraw the offer and continue. One that is told to begin has the
/// time of an election from then on, or what is written meanwhile would cost it the votes.
#[test]
fn an_offer_can_be_taken_back_until_it_is_out() {
    let mut leader = copy(&[1, 2, 3]);
    leader.raft.raft.become_candidate();
    leader.raft.raft.become_leader();
    let is_refused = |leader: &mut Replica| !leader.append(&NO_COMMANDS, None);
    leader.transfer(ReplicaId(1), at(1));
    leader.transfer(ReplicaId(1), at(2));
    assert_eq!(leader.open_offer(), Some((NodeId(1), at(1))), "it was asked before");
    assert!(is_refused(&mut leader));
    leader.take_back_offer();
    assert!(leader.open_offer().is_none() && !leader.is_handing_over() && !is_refused(&mut leader));

    let last = leader.last_index();
    leader.raft.raft.mut_prs().get_mut(1).expect("a voter").matched = last;
    leader.raft.raft.msgs.clear();
    leader.transfer(ReplicaId(1), at(3));
    leader.raft.raft.election_elapsed = ELECTION_TICKS - 1;
    let messages = std::mem::take(&mut leader.raft.raft.msgs);
    assert!(
        messages
            .iter()
            .any(|message| message.msg_type == MessageType::MsgTimeoutNow)
    );
    leader.send(messages, &mut Effects::new());
    assert_eq!((leader.open_offer(), leader.raft.raft.election_elapsed), (None, 0));
    leader.take_back_offer();
    assert!(leader.is_handing_over(), "it can't be called back");
}

/// A new leader replaces entry 2 and commits its own. The turn is full, so a checkpoint comes before the replica is collected. A restart
/// would apply the replaced entry if the checkpoint's log write called it committed.
#[test]
fn a_checkpoint_in_a_full_turn_commits_no_replaced_entry() {
    let append = |from, term, commit| raft::eraftpb::Message {
        msg_type: MessageType::MsgAppend,
        from,
        to: 3,
        term,
        commit,
        index: LOG_BASE.0,
        log_term: LOG_BASE.1,
        entries: vec![raft::eraftpb::Entry {
            index: 2,
            term,
            ..Default::default()
        }]
        .into(),
        ..Default::default()
    };
    let mut follower = copy(&[1, 2, 3]);
    follower.receive(NodeId(1), append(1, 2, 1)).expect("it is taken");
    follower.take_ready(LogSeq(1), &mut None, &mut Effects::new());
    follower.receive(NodeId(2), append(2, 3, 2)).expect("it is taken");
    assert_eq!(follower.committed(), 2);
    let write = follower.unapplied().expect("entry 2 is not applied");
    assert_eq!(
        (write.entries[0].term, write.hard_state.map(|hard| hard.commit)),
        (2, Some(1))
    );
}

const NO_COMMANDS: isx_state::command::Payload = isx_state::command::Payload {
    elapsed_ms: 0,
    wall_ms: 0,
    commands: Vec::new(),
};

/// protobuf would recurse once for each byte of this entry and overflow the stack.
#[test]
fn a_proposal_from_a_peer_never_reaches_protobuf() {
    let mut leader = copy(&[1, 2, 3]);
    leader.raft.raft.become_candidate();
    leader.raft.raft.become_leader();
    let mut message = raft::eraftpb::Message::default();
    message.set_msg_type(MessageType::MsgPropose);
    let entry = message.entries.push_default();
    entry.entry_type = raft::eraftpb::EntryType::EntryConfChangeV2;
    entry.data = vec![0x7b; 1 << 20].into();
    assert_eq!(
        leader.receive(NodeId(1), message.clone()),
        Err("a proposal from a peer")
    );
    let header = isx_protocol::message::RaftMessage {
        shard: leader.shard.id,
        from: ReplicaId(1),
        to: leader.id,
        epoch: leader.shard.epoch,
        message,
    };
    assert_eq!(
        crate::group::shards::snapshots::manifest_of(&header, NodeId(3)),
        Err("another message on a snapshot's stream")
    );
}

#[test]
fn a_damaged_voter_exceeds_its_log_limit_only_for_a_repair() {
    let accepts = |context: &'static str| {
        let mut replica = copy(&[1, 3]);
        let entry = raft::eraftpb::Entry {
            index: LOG_BASE.0 + 1,
            term: LOG_BASE.1,
            ..Default::default()
        };
        assert!(replica.raft.mut_store().append(&[entry]));
        (replica.written_off, replica.tail_max) = (true, 0);
        let mut append = raft::eraftpb::Message::default();
        (append.msg_type, append.from, append.to) = (MessageType::MsgAppend, 1, 3);
        (append.term, append.context) = (replica.term() + 1, context.into());
        replica.receive(NodeId(1), append).is_ok()
    };
    assert!(accepts("repair"));
    assert!(!accepts(""));
}
