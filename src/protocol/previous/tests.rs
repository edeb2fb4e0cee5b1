//! What survives a translation to protocol 3 and back. `tests/compat/wire.rs` compares the bytes with those of the release.
use super::*;
use crate::hello::PROTOCOL_OLDEST;
use crate::id::{RequestId, ShardId};
use crate::lanes::{LaneState, LaneStatus};
use crate::request::NodeStatus;
use crate::sample::Sampler;

fn content(write: impl FnOnce(&mut BytesMut) -> Result<(), CodecError>) -> Result<BytesMut, CodecError> {
    let mut frame = BytesMut::new();
    write(&mut frame)?;
    Ok(frame.split_off(5))
}

fn answered(response: Response) -> Response {
    let (dialect, frame) = (
        Dialect::of(PROTOCOL_OLDEST),
        ResponseFrame {
            tag: 1,
            response,
            hint: None,
        },
    );
    let sent = content(|out| dialect.write_response(&frame, out)).expect("encodable");
    dialect.read_response(&sent).expect("decodable").response
}

#[test]
fn every_request_arrives_with_its_meaning() {
    let (dialect, mut dry_runs, mut new) = (Dialect::of(PROTOCOL_OLDEST), 0, 0);
    for sample in (0..32).flat_map(|seed| Sampler::new(seed).variants::<Request>()) {
        let mut request = sample.value;
        let sent = content(|out| dialect.write_request(1, 2, &request, out));
        if request == (Request::Metrics { protobuf: true }) {
            assert_eq!(sent, Err(CodecError::TooNew("protobuf")));
            continue;
        }
        if matches!(request, Request::Job(_) | Request::JobScan(_) | Request::JobBatch(_)) {
            assert!(matches!(sent, Err(CodecError::TooNew(_))));
            continue;
        }
        // A dry run uses none of these.
        match &mut request {
            Request::Write {
                trace,
                has_chosen_id,
                dry_run: true,
                ..
            } => (*trace, *has_chosen_id) = (None, false),
            Request::HoldShard { id, dry_run: true, .. }
            | Request::ControlOp { id, dry_run: true, .. }
            | Request::ChangeNode { id, dry_run: true, .. }
            | Request::SetSettings { id, dry_run: true, .. }
            | Request::SetService { id, dry_run: true, .. }
            | Request::Order { id, dry_run: true, .. } => *id = RequestId(0),
            Request::Rebuild(step) => step.level = 0,
            Request::BackupShard {
                step: crate::backup::ShardStep::Load { age_ms, outage_ms, .. },
                ..
            } => (*age_ms, *outage_ms) = (0, 0),
            _ => {}
        }
        if let Err(CodecError::TooNew(_)) = sent {
            new += 1;
            continue;
        }
        dry_runs += usize::from(request.is_dry_run());
        let arrived = dialect.read_request(&sent.expect("encodable")).expect("decodable");
        assert_eq!(
            arrived,
            RequestFrame {
                tag: 1,
                timeout_ms: 2,
                request
            }
        );
    }
    assert!(dry_runs > 100 && new < 32, "{dry_runs} dry runs, {new} new requests");
}

#[test]
fn every_answer_arrives_unchanged() {
    for sample in (0..32).flat_map(|seed| Sampler::new(seed).variants::<Response>()) {
        let (text, mut response) = (format!("{:?}", sample.value), sample.value);
        match &mut response {
            Response::Status(status) => make_plausible(status),
            // These answers and fields are new.
            Response::Backup(answer) if matches!(**answer, crate::backup::BackupResponse::Erasures(_)) => continue,
            Response::Job(_) => continue,
            // A node unwraps the first two of these messages before it shows them, and the third is new.
            _ if ["Withdrawn {", "ReplyTo {", "Retract {"]
                .iter()
                .any(|wrapper| text.contains(wrapper)) =>
            {
                continue;
            }
            Response::Listed { items, .. } => items.iter_mut().for_each(|item| item.extras = None),
            Response::Children(children) => children.iter_mut().for_each(|child| child.service = None),
            Response::Told(told) => match &mut **told {
                crate::operator::Told::Quotas(status) => status.history_cuts.clear(),
                crate::operator::Told::Access(list) => list.users = None,
                _ => {}
            },
            _ => {}
        }
        assert_eq!(answered(response.clone()), response);
    }
}

/// Protocol 3 relies on what holds for a real node: each shard appears once, and a timeline has no empty slot.
fn make_plausible(status: &mut NodeStatus) {
    (status.replicas.iter_mut().zip(1..)).for_each(|(replica, id)| replica.shard.id = ShardId(id));
    status
        .timeline
        .iter_mut()
        .for_each(|timeline| timeline.slots.retain(|_, figures| *figures != [0; 7]));
    status.lanes.push(LaneStatus::new(9, LaneState::Lost));
    status.waits.clear();
}

#[test]
fn only_a_request_for_operations_gets_their_form() {
    let dialect = Dialect::of(PROTOCOL_OLDEST);
    let number = |all: &[&str], name| all.iter().position(|known| *known == name).expect("a variant") as u8;
    let asked = codec::encode(&(7u64, 0u32, number(requests::VARIANTS, "Operations"), "campaign", "a"));
    assert!(matches!(
        dialect.read_request(&asked),
        Ok(RequestFrame {
            request: Request::Reservations { .. },
            ..
        })
    ));
    for (tag, form) in [(6, "Reservations"), (7, "Operations"), (7, "Reservations")] {
        let frame = ResponseFrame {
            tag,
            response: Response::Reservations(Default::default()),
            hint: None,
        };
        let sent = content(|out| dialect.write_response(&frame, out)).expect("encodable");
        assert_eq!(sent[1], number(answers::VARIANTS, form));
    }
}
