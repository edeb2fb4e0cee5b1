//! The messages in an entity's history fit into one answer.
use bytes::Bytes;

use super::wire::most_of;
use isx_protocol::activity::Body;
use isx_protocol::change::{History, TRACES_MAX, TraceState};
use isx_protocol::codec;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::key::{Position, work_start};
use isx_protocol::request::{Change, Condition, Response, Write};
use isx_state::entity::messages::traces::traces;
use isx_state::entity::write::context::{Context, Delta};
use isx_state::entity::write::effects::NoRules;
use isx_state::entity::write::machine;
use isx_state::testing::Rows;

/// Each row of a request may tell of ten thousand messages.
#[test]
fn a_history_fits_a_frame_however_many_were_told() {
    let (mut rows, entity) = (Rows::default(), Position::new("campaign", "c"));
    let receiver = |n| Position::new("profile", &format!("{n:0>200}"));
    let send = || Change::Send {
        to: (0..10_000).map(receiver).collect(),
        body: Box::new(Body::Call {
            action: "a".repeat(100),
            params: Bytes::from_static(b"{}"),
        }),
    };
    let changes = [Change::Put(Bytes::from_static(b"{}")), send(), send(), send()];
    for (nth, change) in (1..).zip(changes) {
        // All that was sent before is applied.
        let work = work_start(&Position::default());
        rows.0.retain(|row, _| !row.starts_with(&work));
        let write = Write {
            service: "campaign".into(),
            key: "c".into(),
            id: RequestId(nth.into()),
            condition: Condition::Always,
            change,
        };
        let context = Context {
            shard: ShardId(1),
            order: Default::default(),
            wall_ms: nth,
            shard_time_ms: nth,
            change_at: nth,
            is_relinking: false,
        };
        let outcome = machine::apply(
            &write,
            false,
            context,
            &NoRules,
            &|_| false,
            &mut rows,
            &mut Delta::default(),
        );
        outcome.expect("rows can be read").expect("taken");
    }
    let versions = machine::history(&entity, &rows).expect("rows can be read");
    let (messages, has_more) = traces(&entity, &versions, &rows).expect("rows can be read");
    let count = |state: TraceState| messages.iter().filter(|trace| trace.state == state).count();
    assert!(has_more);
    // The first that were ever sent, and the first that are outstanding.
    assert_eq!(
        (count(TraceState::Applied), count(TraceState::Pending)),
        (TRACES_MAX, TRACES_MAX)
    );
    assert!(messages.iter().all(|trace| trace.action.len() == 100));
    let history = History {
        versions,
        messages,
        has_more,
    };
    let encoded = codec::encode(&Response::History(Box::new(history)));
    assert!(
        encoded.len() <= most_of("History").expect("it is known"),
        "{}",
        encoded.len()
    );
}
