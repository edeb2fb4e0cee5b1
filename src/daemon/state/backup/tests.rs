//! Recovery from every combination of earlier states of a pair's two ends.
use isx_protocol::activity::Body;
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::tentative::{Operation, Stage};

use super::audit::{Audit, Damage};
use super::manifest::{Manifest, Shard};
use super::record::{Data, MessageBody, Record};
use super::salvage::{Plan, Salvage, SalvagedReplica};
use crate::entity::messages::message::{Partner, Source};
use crate::entity::pools::tentative::Reservation;

fn at(key: &str) -> Position {
    Position::new("s", key)
}

fn record(key: &str, data: Data) -> Record {
    Record {
        key: key.to_owned(),
        data,
    }
}

fn audit(records: &[Record]) -> Audit {
    let mut audit = Audit::default();
    records.iter().for_each(|record| audit.add("s", record));
    audit
}

fn repair(records: &mut Vec<Record>) -> Vec<Damage> {
    let mut repairs = audit(records).repairs(|_| false, 0);
    records.retain_mut(|record| repairs.apply("s", record));
    records.extend(repairs.take_added(&KeyRange::all_of("s")));
    audit(records).check().unwrap();
    repairs.findings.iter().map(|finding| finding.damage).collect()
}

#[test]
fn no_pair_of_earlier_states_applies_a_message_twice_or_swallows_a_new_one() {
    // Two sessions with two messages each. A receiver's state comes with the last message that it has ever applied.
    let (mut senders, mut receivers) = (vec![None], vec![(None, (0, 0))]);
    for session in 1..=2 {
        let steps = [
            (0, 2, false),
            (0, 3, false),
            (1, 2, false),
            (1, 3, false),
            (2, 3, false),
            (2, 3, true),
        ];
        senders.extend(steps.map(|(acked, next, closing)| {
            Some(Partner {
                session,
                acked,
                next,
                closing,
                ..Partner::default()
            })
        }));
        receivers.extend([1, 2].map(|last| {
            (
                Some(Source {
                    session,
                    last,
                    version: 0,
                }),
                (session, last),
            )
        }));
        receivers.push((None, (session, 2)));
    }
    for (sender, (receiver, applied)) in senders
        .iter()
        .flat_map(|sender| receivers.iter().map(move |receiver| (sender, receiver)))
    {
        let mut records = Vec::from_iter(
            sender
                .clone()
                .map(|state| record("a", Data::Sending { to: at("b"), state })),
        );
        let message = |number| Data::Message {
            to: at("b"),
            number,
            depth: 1,
            wall_ms: 0,
            returns: false,
            trace: None,
            body: MessageBody::Inline(Body::Delete),
        };
        records.extend(
            sender
                .iter()
                .flat_map(|sender| sender.acked + 1..sender.next)
                .map(|number| record("a", message(number))),
        );
        records.extend(receiver.map(|state| record("b", Data::Receiving { from: at("a"), state })));
        let (was_sound, findings) = (audit(&records).check().is_ok(), repair(&mut records));
        assert!(was_sound || !findings.is_empty());
        let Some(Data::Sending { state: sender, .. }) = records.first().map(|record| &record.data) else {
            assert_eq!(records, []);
            continue;
        };
        let mark = match records.last().unwrap().data {
            Data::Receiving { state, .. } if state.session >= sender.session => state.last,
            _ if sender.closing => continue,
            _ => 0,
        };
        assert!((sender.acked..sender.next).contains(&mark), "{records:?}");
        let repeats = mark + 1 < sender.next && (sender.session, mark + 1) <= *applied;
        assert!(!repeats || sender.held.is_some(), "{records:?}");
        assert_eq!(sender.held.is_some(), findings.contains(&Damage::InDoubt));
        assert!(
            mark == sender.acked || (sender.session, mark) <= *applied,
            "{records:?}"
        );
    }
}

#[test]
fn a_reservation_with_one_end_expires_and_its_number_is_not_reused() {
    let resource = "budget".to_owned();
    let open = Operation {
        operation: 1,
        holder: at("b"),
        resource: resource.clone(),
        amount: 5,
        stage: Stage::Confirming,
        reason: String::new(),
        wall_ms: 0,
    };
    let state = Reservation {
        resource,
        amount: 5,
        due_ms: 9,
        since_ms: 0,
        until_ms: 9,
    };
    let mut records = vec![
        record("a", Data::OpenReservation(open)),
        record(
            "b",
            Data::Reserved {
                requester: at("a"),
                number: 7,
                state,
            },
        ),
    ];
    assert_eq!(repair(&mut records), [Damage::LostReservations]);
    assert!(records.contains(&record(
        "b",
        Data::Timer {
            reservation: Some((at("a"), 1)),
            due_ms: 0
        }
    )));
    assert!(
        records
            .iter()
            .any(|record| matches!(&record.data, Data::Reservations(requests) if requests.last == 7))
    );
}

#[test]
fn each_range_gets_its_newest_source() {
    let shard = |id, start, end, epoch, position| Shard {
        id: ShardId(id),
        range: KeyRange {
            start: at(start),
            end: at(end),
        },
        epoch: Epoch(epoch),
        position,
        ..Shard::default()
    };
    let survivor = |node, shards: Vec<Shard>| {
        let replica = |shard| SalvagedReplica {
            shard,
            voters: [1, 2, 3].map(NodeId).into(),
            complete_ms: node,
            ..Default::default()
        };
        Salvage {
            node: NodeId(node),
            replicas: shards.into_iter().map(replica).collect(),
            ..Default::default()
        }
    };
    let survivors = [
        // It has missed a split at c, and has a longer log of an older term.
        survivor(1, vec![shard(1, "", "f", 1, (1, 90)), shard(3, "f", "m", 1, (1, 5))]),
        survivor(2, vec![shard(1, "", "c", 2, (2, 50)), shard(4, "m", "p", 1, (1, 9))]),
    ];
    let backup = Manifest {
        cut_ms: 7,
        shards: vec![shard(3, "f", "m", 1, (1, 8)), shard(4, "m", "p", 1, (1, 8))],
        ..Default::default()
    };
    let plan = Plan::new(&survivors, Some(&backup));
    let chosen = Vec::from_iter(
        plan.pieces
            .iter()
            .map(|piece| (piece.shard.position.1, piece.loss_from_ms)),
    );
    assert_eq!(
        chosen,
        [(50, None), (90, Some(1)), (8, Some(7)), (9, Some(2)), (0, Some(0))]
    );
    assert!(plan.is_complete(&at("b")) && !plan.is_complete(&at("c")));
    plan.catalog
        .check_coverage(plan.pieces.iter().map(|piece| &piece.shard.range))
        .unwrap();
}

/// Repairs in place, where only the entity `lost` has lost writes. The records of the others must not change.
fn repair_in_place(records: &mut Vec<Record>) -> Vec<(Damage, u64)> {
    let served = |records: &[Record]| Vec::from_iter(records.iter().filter(|record| record.key != "lost").cloned());
    let before = served(records);
    let mut repairs = audit(records).repairs_in_place(|entity| *entity != at("lost"), 0);
    records.retain_mut(|record| repairs.apply("s", record));
    records.extend(repairs.take_added(&KeyRange::all_of("s")));
    audit(records).check().unwrap();
    assert_eq!(served(records), before);
    let findings = repairs.findings.iter();
    findings.map(|finding| (finding.damage, finding.count)).collect()
}

fn sending_row(from: &str, to: &str, (session, acked, next): (u64, u64, u64), closing: bool) -> Record {
    let state = Partner {
        session,
        next,
        acked,
        closing,
        ..Partner::default()
    };
    record(from, Data::Sending { to: at(to), state })
}

fn outbox_row(to: &str, number: u64, body: MessageBody) -> Record {
    let message = Data::Message {
        to: at(to),
        number,
        depth: 1,
        wall_ms: 0,
        returns: false,
        trace: None,
        body,
    };
    record("lost", message)
}

#[test]
fn a_recovered_sender_moves_to_the_mark_and_keeps_the_bodies_in_use() {
    let mark = |key, session, last| {
        let (from, version) = (at("lost"), 0);
        let state = Source { session, last, version };
        record(key, Data::Receiving { from, state })
    };
    let body = |number| {
        let body = Body::Delete;
        record("lost", Data::SharedBody { number, body })
    };
    let unchanged = [
        mark("ahead", 3, 7),
        mark("unknown", 9, 2),
        mark("waiting", 4, 1),
        body(2),
        sending_row("lost", "waiting", (4, 1, 3), false),
        outbox_row("waiting", 2, MessageBody::Shared(2)),
    ];
    let mut records = vec![
        body(1),
        sending_row("lost", "ahead", (3, 1, 4), false),
        outbox_row("ahead", 2, MessageBody::Shared(1)),
        outbox_row("ahead", 3, MessageBody::Shared(2)),
    ];
    records.extend(unchanged.clone());
    let findings = repair_in_place(&mut records);
    assert_eq!(findings, [(Damage::LostCauses, 4), (Damage::LostCauses, 2)]);
    let moved = [
        sending_row("lost", "ahead", (3, 7, 8), false),
        sending_row("lost", "unknown", (9, 2, 3), false),
    ];
    assert_eq!(records, [&moved[..1], &unchanged, &moved[1..]].concat());
}

#[test]
fn a_recovered_requester_asks_again_for_a_reservation_that_has_ended() {
    let open = Operation {
        operation: 5,
        holder: at("holder"),
        resource: "budget".to_owned(),
        amount: 10,
        stage: Stage::Confirming,
        reason: String::new(),
        wall_ms: 0,
    };
    let mut records = vec![
        record("lost", Data::OpenReservation(open)),
        sending_row("lost", "holder", (3, 1, 3), false),
        outbox_row("holder", 2, MessageBody::Inline(Body::Confirm { operation: 5 })),
    ];
    assert_eq!(repair_in_place(&mut records), [(Damage::LostReservations, 1)]);
    let [_, sender, message] = &records[..] else {
        panic!("{records:?}")
    };
    assert!(
        matches!(&sender.data, Data::Sending { state, .. } if state.session > 3 && (state.acked, state.next) == (0, 2))
    );
    let is_request = |body: &_| {
        matches!(
            body,
            MessageBody::Inline(Body::Reserve {
                operation: 5,
                amount: 0,
                ..
            })
        )
    };
    assert!(matches!(&message.data, Data::Message { number: 1, body, .. } if is_request(body)));
}

#[test]
fn a_session_that_began_to_close_during_the_outage_shows_its_lost_effects() {
    let mut records = vec![sending_row("served", "lost", (3, 2, 3), true)];
    assert_eq!(repair_in_place(&mut records), [(Damage::LostEffects, 2)]);
}
