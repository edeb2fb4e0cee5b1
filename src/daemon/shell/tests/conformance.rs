//! The driver's side of its contract with the core, checked on the real shell with a fake disk, clock and network.
//!
//! These tests create the moments at which a rule could break, and check what clients see. Meanwhile `observer` checks every report,
//! vote and acknowledgement against the disks.
use std::sync::atomic::Ordering;

use super::fake::{Job, LOG_TAIL};
use super::rig::{Rig, TIMEOUT_MS, TestNode, run, until};
use super::{get, is_written, observer, put};
use crate::shell::StopReason;
use crate::shell::clients::queue::IN_CORE_ALONE;
use crate::shell::inbox::Report;
use crate::shell::peers::link::Link;
use crate::shell::telemetry::Counters;
use isx_core::shares::Held;
use isx_protocol::error::Code;
use isx_protocol::message::{Message, RaftMessage};
use isx_protocol::request::Response;
use isx_state::limits::{CHECKPOINT_EVERY, LEASE};
use isx_state::time::Span;

#[test]
fn a_write_is_answered_only_after_its_sync() {
    run(async || {
        let (mut rig, tag) = blocked_write(Rig::start(1).await).await;
        rig.nodes[0].disk.release();
        assert!(is_written(rig.nodes[0].client.answer(tag).await));
    });
}

#[test]
fn a_write_is_answered_only_after_a_majority_has_synced() {
    // The leader is always one of the two: it applies only entries that its own disk has.
    for (first, second) in [(0, 1), (1, 0)] {
        run(async || {
            let (mut rig, tag) = blocked_write(Rig::start(3).await).await;
            rig.nodes[first].disk.release();
            rig.settle().await;
            assert_eq!(rig.nodes[0].client.answered(tag), None, "one disk of three has it");
            rig.nodes[second].disk.release();
            rig.settle().await;
            assert!(
                rig.nodes[0].client.answered(tag).is_some_and(is_written),
                "disks {first} and {second} have it"
            );
        });
    }
}

#[test]
fn a_vote_leaves_only_after_its_sync() {
    run(async || {
        let mut rig = Rig::start(3).await;
        drop(rig.nodes.remove(0));
        rig.nodes[0].disk.hold(Job::Append);
        tick_until_blocked(&mut rig, 0).await;
        rig.nodes[0].disk.release();
        rig.elect().await;
    });
}

#[test]
fn a_checkpoint_is_reported_only_after_its_sync() {
    run(async || {
        let mut rig = blocked_checkpoint().await;
        let node = &mut rig.nodes[0];
        assert!(is_written(node.client.ask(put("meanwhile", "{}")).await));
        assert!(is_found(node.client.ask(get("first")).await));
        release_until_reported(node, Job::Checkpoint).await;
        assert!(is_found(node.client.ask(get("first")).await));
    });
}

#[test]
fn a_snapshot_is_reported_and_acknowledged_only_after_its_sync() {
    run(async || {
        let mut rig = blocked_install().await;
        release_until_reported(&rig.nodes[1], Job::Install).await;
        // The next majority needs the follower that installed.
        rig.nodes[2].disk.hold(Job::Append);
        let tag = rig.nodes[0].client.send(put("after", "{}")).await;
        while rig.nodes[0].client.answered(tag).is_none() {
            rig.tick().await;
        }
        assert!(is_written(rig.nodes[0].client.answer(tag).await));
    });
}

#[test]
fn a_failed_log_sync_stops_the_node_without_an_answer() {
    run(async || {
        let (mut rig, tag) = blocked_write(Rig::start(1).await).await;
        fail_until_stopped(&mut rig.nodes[0]).await;
        assert_eq!(rig.nodes[0].client.answered(tag), None);
    });
}

#[test]
fn a_failed_checkpoint_stops_the_node_without_a_report() {
    run(async || fail_until_stopped(&mut blocked_checkpoint().await.nodes[0]).await);
}

#[test]
fn a_failed_install_stops_the_node_without_a_report() {
    run(async || fail_until_stopped(&mut blocked_install().await.nodes[1]).await);
}

#[test]
fn an_answer_that_outlasts_its_lease_is_withdrawn() {
    run(async || {
        let mut rig = Rig::start(3).await;
        // This read gets the leader a lease.
        assert!(is_found(rig.nodes[0].client.ask(get("first")).await));
        rig.settle().await;
        let node = &mut rig.nodes[0];
        observer::with(|observer| observer.pause = Some(Span::millis(1)));
        assert!(is_found(node.client.ask(get("first")).await));
        observer::with(|observer| observer.pause = Some(LEASE));
        let late = node.client.ask(get("first")).await;
        let is_withdrawn = matches!(late, Response::Error(error) if error.code == Code::LeaderChanged);
        assert!(is_withdrawn, "an answer left after its lease: {late:?}");
        assert_eq!(node.shared.counters.leases_missed.load(Ordering::Relaxed), 1);
    });
}

#[test]
fn the_clock_is_read_after_a_forwarded_read_has_arrived() {
    run(async || {
        let mut rig = Rig::start(3).await;
        for _ in 0..3 {
            rig.settle().await;
            observer::with(|observer| observer.advance(Span::millis(1)));
            assert!(is_found(rig.nodes[1].client.ask(get("first")).await));
            let judged_at = observer::with(|observer| observer.forward_clock.take());
            assert_eq!(
                judged_at,
                observer::clock().map(|clock| clock.now),
                "the lease was checked by an old clock"
            );
        }
    });
}

#[test]
fn a_full_node_refuses_its_own_callers_and_says_so() {
    run(async || overfill_the_leader_through(0).await);
}

#[test]
fn a_full_node_refuses_forwarded_requests_and_says_so() {
    run(async || overfill_the_leader_through(1).await);
}

#[test]
fn a_request_that_times_out_in_the_queue_is_refused_and_not_done() {
    run(async || {
        let (mut rig, _) = blocked_write(Rig::start(1).await).await;
        let node = &mut rig.nodes[0];
        for _ in 1..IN_CORE_ALONE {
            node.client.send(put("ahead", "{}")).await;
        }
        let tag = node.client.send(put("late", "{}")).await;
        until(|| node.shared.accounts.total(Held::Requests) > IN_CORE_ALONE as usize).await;
        // The wait begins in the round that takes the request from the inbox.
        let rounds = || node.shared.counters.rounds.load(Ordering::Relaxed);
        let before = rounds();
        until(|| rounds() > before).await;
        observer::with(|observer| observer.advance(Span::millis(TIMEOUT_MS.into())));
        node.disk.release();
        assert!(is_busy(node.client.answer(tag).await));
        for earlier in 1..tag {
            node.client.answer(earlier).await;
        }
        rig.settle().await;
        assert_eq!(rig.nodes[0].client.ask(get("late")).await, &Response::Entity(None));
        assert_nothing_is_held(&rig);
    });
}

#[test]
fn a_full_link_sheds_the_oldest_raft_messages_and_counts_them() {
    let real = run(async || Rig::start(3).await.link(0, 1));
    // No writer empties this link.
    let link = Link::new(real.hello.clone(), real.level, None, real.connection.clone());
    let entry = raft::eraftpb::Entry {
        data: vec![0; 1 << 20].into(),
        ..Default::default()
    };
    let append = |index| {
        Message::Raft(RaftMessage {
            shard: Default::default(),
            from: Default::default(),
            to: Default::default(),
            epoch: Default::default(),
            message: raft::eraftpb::Message {
                index,
                entries: vec![entry.clone()].into(),
                ..Default::default()
            },
        })
    };
    let from = |first| [Message::Ping { at: 0 }].into_iter().chain((first..40).map(append));
    let counters = Counters::default();
    link.send(&mut from(0).collect(), &counters);
    let shed = counters.messages_shed.load(Ordering::Relaxed);
    assert_eq!(shed, 9, "31 of these fit into 32 MiB");
    let frames = std::iter::repeat_with(|| link.take().0).take_while(|frame| !frame.is_empty());
    assert!(frames.flatten().eq(from(shed)));
}

#[test]
fn requests_that_wait_for_read_ahead_are_answered() {
    run(async || {
        let mut rig = Rig::start_cold(1).await;
        let shared = rig.nodes[0].shared.clone();
        let threads = &shared.read_ahead.threads;
        let count = threads.available_permits();
        let taken = threads.try_acquire_many(count as u32).expect("all are free");
        let mut reader = rig.nodes[0].client.another_stream().await;
        let mut tags = Vec::new();
        // More rows than all threads take at once.
        for _ in 0..100 {
            tags.push(reader.send(get("first")).await);
        }
        let account = shared.accounts.of("Admin/ada");
        until(|| account.reading.try_lock().is_err()).await;
        // The log loads rows too, and does not wait for the callers' threads.
        assert!(is_written(rig.nodes[0].client.ask(put("meanwhile", "{}")).await));
        drop(taken);
        for tag in tags {
            assert!(is_found(reader.answer(tag).await));
        }
        assert_eq!(threads.available_permits(), count);
        assert_nothing_is_held(&rig);
    });
}

/// Sends the leader a write that every disk holds, and returns its tag.
async fn blocked_write(mut rig: Rig) -> (Rig, u64) {
    rig.nodes.iter().for_each(|node| node.disk.hold(Job::Append));
    let tag = rig.nodes[0].client.send(put("held", "{}")).await;
    until(|| rig.nodes.iter().all(|node| node.disk.blocked().is_some())).await;
    rig.settle().await;
    assert_eq!(
        rig.nodes[0].client.answered(tag),
        None,
        "an answer left before its sync"
    );
    (rig, tag)
}

async fn blocked_checkpoint() -> Rig {
    let mut rig = Rig::start(1).await;
    rig.nodes[0].disk.hold(Job::Checkpoint);
    observer::with(|observer| observer.advance(CHECKPOINT_EVERY));
    tick_until_blocked(&mut rig, 0).await;
    rig
}

/// Leaves `nodes[1]` behind the leader's log, and holds the install of the snapshot that follows.
async fn blocked_install() -> Rig {
    let mut rig = Rig::start(3).await;
    rig.nodes[1].disk.hold(Job::Install);
    let link = rig.link(0, 1);
    let leader = &mut rig.nodes[0];
    leader.shared.inbox.push(Report::PeerDown(link.clone()));
    for _ in 0..3 * LOG_TAIL {
        assert!(is_written(leader.client.ask(put("missed", "{}")).await));
    }
    leader.shared.inbox.push(Report::PeerUp(link));
    tick_until_blocked(&mut rig, 1).await;
    rig
}

async fn tick_until_blocked(rig: &mut Rig, node: usize) {
    while rig.nodes[node].disk.blocked().is_none() {
        rig.tick().await;
    }
    rig.settle().await;
}

async fn release_until_reported(node: &TestNode, job: Job) {
    observer::with(|observer| observer.reported.clear());
    node.disk.release();
    until(|| observer::with(|observer| observer.reported.contains(&(node.shared.node, job)))).await;
}

async fn fail_until_stopped(node: &mut TestNode) {
    node.disk.fail();
    let reason = node.ended().await;
    assert!(matches!(reason, StopReason::Disk(_)), "{reason:?}");
}

/// Sends more writes than the leader has room for. Each is either done, or refused and not done.
async fn overfill_the_leader_through(entry: usize) {
    const WRITES: usize = 30;
    let mut rig = Rig::start(3).await;
    let leader = rig.nodes[0].shared.clone();
    let (others, taken) = (
        leader.accounts.of("Writer/others"),
        Held::Requests.node_max() - WRITES / 3,
    );
    others.add(Held::Requests, taken);
    rig.nodes.iter().for_each(|node| node.disk.hold(Job::Append));
    let mut writes = Vec::new();
    for key in (0..WRITES).map(|n| format!("c-{n}")) {
        writes.push((rig.nodes[entry].client.send(put(&key, "{}")).await, key));
    }
    let shed = || leader.counters.requests_refused_busy.load(Ordering::Relaxed) as usize;
    until(|| leader.accounts.total(Held::Requests) - taken + shed() >= WRITES).await;
    others.give(Held::Requests, taken);
    rig.nodes.iter().for_each(|node| node.disk.release());
    rig.settle().await;
    rig.settle().await;
    let client = &mut rig.nodes[entry].client;
    let mut refused = 0;
    for (tag, key) in writes {
        let answer = client.answered(tag).expect("a request has no answer").clone();
        assert!(is_written(&answer) || is_busy(&answer), "{answer:?}");
        assert_eq!(is_found(client.ask(get(&key)).await), is_written(&answer), "{key}");
        refused += usize::from(is_busy(&answer));
    }
    assert!(0 < refused && refused < WRITES, "{refused} are refused");
    assert_eq!(shed(), refused);
    assert_nothing_is_held(&rig);
}

fn assert_nothing_is_held(rig: &Rig) {
    for node in &rig.nodes {
        for what in [Held::Requests, Held::RequestBytes] {
            assert_eq!(node.shared.accounts.total(what), 0, "{what:?}");
        }
    }
}

fn is_found(response: &Response) -> bool {
    matches!(response, Response::Entity(Some(_)))
}

fn is_busy(response: &Response) -> bool {
    matches!(response, Response::Error(error) if error.code == Code::Busy && error.retry_after_ms > 0)
}
