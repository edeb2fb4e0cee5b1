//! What became of the messages of a write, for a caller that sent `Prefer: wait=N`.
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::Node;
use super::call::{Call, name_of};
use isx_protocol::activity::{ActivityView, Body, REJECTIONS_KEPT, SendView, Sent};
use isx_protocol::key::Position;
use isx_protocol::request::{Request, Response, Written};

/// Between two rounds of questions, beside as long as the last round took.
const PAUSE: Duration = Duration::from_millis(30);
/// One silent receiver must not use up the time for the others.
const PATIENCE: Duration = Duration::from_secs(1);
/// Of the messages on their way back, so many are searched for a refusal.
const MESSAGES_BACK: u32 = 64;

/// Waits until each message is applied or refused, at most until `deadline`. It can't fail: the write is done.
pub(super) async fn wait(
    call: &mut Call<'_, impl Node>,
    sender: &Position,
    written: &Written,
    deadline: Instant,
) -> Value {
    let sent = &written.sent;
    let mut ends = vec![None; sent.len()];
    let asking = async {
        loop {
            let began = Instant::now();
            for (end, sent) in ends.iter_mut().zip(sent) {
                if end.is_none() {
                    *end = tokio::time::timeout(PATIENCE, end_of(call, sender, sent, written.updated_ms))
                        .await
                        .unwrap_or_default();
                }
            }
            if ends.iter().all(Option::is_some) {
                return;
            }
            tokio::time::sleep(PAUSE + began.elapsed()).await;
        }
    };
    let _ = tokio::time::timeout_at(deadline.into(), asking).await;
    let told = ends.into_iter().zip(sent).map(|(end, sent)| {
        let (state, reason) = end.unwrap_or(("pending", None));
        json!({"to": name_of(&sent.to), "action": sent.action, "state": state, "reason": reason})
    });
    told.collect()
}

/// The state, and the reason of a refusal. `None` while the message or its refusal is on its way, or a shard can't say.
async fn end_of(
    call: &mut Call<'_, impl Node>,
    sender: &Position,
    sent: &Sent,
    sent_ms: u64,
) -> Option<(&'static str, Option<String>)> {
    let is_it = |session, number| (session, number) == (sent.session, sent.number);
    let forth = view(call, sender, Some(&sent.to), 1).await?;
    if sends(&forth).is_some_and(|sends| sends.session == sent.session && sends.acked < sent.number) {
        return None;
    }
    if matches!(&*sent.action, "reserve" | "confirm" | "cancel") {
        // A holder does not refuse; its decision is the state of the reservation.
        return Some(("delivered", None));
    }
    let back = view(call, &sent.to, Some(sender), MESSAGES_BACK).await?;
    let has_more = sends(&back).is_some_and(|sends| sends.next - 1 - sends.acked > back.messages.len() as u64);
    let is_refusal = |body: &Body| matches!(*body, Body::Refused { session, number, .. } if is_it(session, number));
    if has_more || back.messages.iter().any(|message| is_refusal(&message.body)) {
        return None;
    }
    let refusals = view(call, sender, None, 1).await?.rejections;
    Some(
        match refusals
            .iter()
            .find(|refusal| refusal.by == sent.to && is_it(refusal.session, refusal.number))
        {
            Some(refusal) => ("rejected", Some(refusal.reason.clone())),
            // Later refusals may have displaced its own.
            None if refusals.len() == REJECTIONS_KEPT && refusals.iter().all(|refusal| refusal.wall_ms >= sent_ms) => {
                ("delivered", None)
            }
            None => ("applied", None),
        },
    )
}

fn sends(view: &ActivityView) -> Option<&SendView> {
    view.pairs.first()?.sends.as_ref()
}

async fn view(
    call: &mut Call<'_, impl Node>,
    of: &Position,
    with: Option<&Position>,
    limit: u32,
) -> Option<ActivityView> {
    let (service, key) = of.parts();
    let request = Request::Activities {
        service: service.to_owned(),
        key: key?.to_owned(),
        with: with.cloned(),
        after: None,
        limit,
    };
    match call.look(request).await {
        Ok(Response::Activities(view)) => Some(*view),
        _ => None,
    }
}
