//! Recovery from every combination of earlier states of a pair's two ends.
use isx_protocol::activity::Body;
use isx_protocol::error::Code;
use isx_protocol::id::{Epoch, NodeId, ShardId};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::tentative::{Operation, Stage};

use super::audit::{Audit, Damage};
use super::manifest::{Manifest, Shard};
use super::record::{Data, MessageBody, Record};
use super::salvage::{Plan, Salvage, SalvagedReplica};
use crate::entity::messages::message::{Parked, Partner, Source};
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

#[test]
fn a_timers_message_needs_level_3_wherever_it_is_stored() {
    let timer = Body::Timer {
        name: "t".into(),
        due_ms: 1,
        action: "a".into(),
        params: "{}".into(),
    };
    let (code, wall_ms, session, number) = (Code::BadRequest, 0, 0, 0);
    for (body, level) in [(Body::Delete, 2), (timer, 3)] {
        let sent = |body| Data::Message {
            to: at("a"),
            number,
            depth: 1,
            wall_ms,
            returns: true,
            trace: None,
            body: MessageBody::Inline(body),
        };
        let returned = Some(Box::new(body.clone().into_returned()));
        let refusal = Body::Refused {
            session,
            number,
            action: "a".into(),
            code,
            reason: String::new(),
            returned,
        };
        let message = Parked {
            code,
            reason: String::new(),
            wall_ms,
            body: body.clone(),
        };
        for data in [
            sent(body),
            sent(refusal),
            Data::Parked {
                to: at("a"),
                session,
                number,
                message,
            },
        ] {
            let record = record("a", data);
            assert_eq!(record.level(), level, "{record:?}");
        }
    }
}
