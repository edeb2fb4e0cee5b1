//! `GET /console/senders/{service}`: the messages that are parked at their senders, or with `key` at one sender.
use super::action::{Action, Verb};
use super::{Cursor, PAGE_ROWS, REQUESTS_MAX, ROWS_OF_ONE_ENTITY, ROWS_PER_ENTITY, Row, excerpt, page, start};
use crate::http::Node;
use crate::http::call::{Call, name_of};
use crate::http::entity::Answer;
use crate::http::problem::Problem;
use crate::http::target::Target;
use isx_protocol::activity::{ActivityFilter, ActivityView, ParkedView, SendView};
use isx_protocol::ask;
use isx_protocol::key::Position;

/// The partners of one entity that are searched for parked messages.
const PARTNERS_MAX: usize = 1_000;

pub(in crate::http) async fn senders(call: &mut Call<'_, impl Node>, service: &str, target: &Target) -> Answer {
    let [key, token] = target.parameters(["key", "continue"])?;
    let cursor = start(service, token)?;
    let (rows, next) = match key {
        Some(key) => (of_entity(call, (service, key)).await?, None),
        None => of_service(call, service, cursor).await?,
    };
    page(call.node(), rows, next)
}

async fn of_service(
    call: &mut Call<'_, impl Node>,
    service: &str,
    mut cursor: Cursor,
) -> Result<(Vec<Row>, Option<Cursor>), Problem> {
    let mut rows = Vec::new();
    for _ in 0..REQUESTS_MAX {
        let (from, after) = cursor;
        let limit = (PAGE_ROWS - rows.len()) as u32;
        let page = ask::list_activities(
            from.clone(),
            Position::end_of(service),
            after,
            ActivityFilter::Parked,
            limit,
        );
        let (items, after, next) = call.look(page).await?;
        for item in items {
            let sender = (service, item.from.parts().1.unwrap_or_default());
            rows.extend(of_pair(call, sender, &item.to, &item.sends, ROWS_PER_ENTITY).await?);
        }
        cursor = match (after, next) {
            // Routed by the sender, because its shard may split before the next page.
            (Some(after), _) => (after.0.clone(), Some(after)),
            (None, Some(next)) => (next, None),
            (None, None) => return Ok((rows, None)),
        };
        if rows.len() >= PAGE_ROWS || call.is_half_over() {
            break;
        }
    }
    Ok((rows, Some(cursor)))
}

async fn of_entity(call: &mut Call<'_, impl Node>, sender: (&str, &str)) -> Result<Vec<Row>, Problem> {
    let mut rows = Vec::new();
    for pair in view(call, sender, None, PARTNERS_MAX).await?.pairs {
        if let Some(sends) = pair.sends.filter(|_| rows.len() < PAGE_ROWS) {
            rows.extend(of_pair(call, sender, &pair.with, &sends, ROWS_OF_ONE_ENTITY).await?);
        }
    }
    Ok(rows)
}

async fn of_pair(
    call: &mut Call<'_, impl Node>,
    sender: (&str, &str),
    receiver: &Position,
    sends: &SendView,
    limit: usize,
) -> Result<Vec<Row>, Problem> {
    let to = name_of(receiver);
    let row = |state, verbs: Vec<Verb>| Row {
        entity: format!("{}/{}", sender.0, sender.1),
        partner: Some(to.clone()),
        state,
        actions: verbs.into_iter().map(|verb| Action::new(sender, verb)).collect(),
        ..Row::default()
    };
    let refused = match sends.parked {
        0 => Vec::new(),
        _ => view(call, sender, Some(receiver), limit).await?.parked,
    };
    let mut rows = Vec::from_iter(refused.into_iter().take(limit).map(|parked| {
        let ParkedView {
            session,
            number,
            wall_ms,
            reason,
            body,
            ..
        } = parked;
        let message = format!("{session}.{number}");
        let verbs = vec![
            Verb::Resend {
                to: to.clone(),
                message: message.clone(),
            },
            Verb::Drop {
                to: to.clone(),
                message,
                because: String::new(),
            },
        ];
        Row {
            name: body.action().to_owned(),
            data: body.data().map_or_else(String::new, |data| excerpt(&data)),
            since: Some(wall_ms),
            error: Some(reason),
            ..row("refused", verbs)
        }
    }));
    if rows.len() == limit && sends.parked as usize > limit {
        let more = u64::from(sends.parked) - limit as u64;
        rows.push(Row {
            more,
            ..row("refused", Vec::new())
        });
    }
    rows.extend(sends.held.as_ref().map(|(by, since_ms)| Row {
        more: sends.next.saturating_sub(sends.acked + 1),
        since: Some(*since_ms),
        error: Some(format!("Sending was stopped by {by}")),
        ..row("held", vec![Verb::Resume { to: to.clone() }])
    }));
    Ok(rows)
}

async fn view(
    call: &mut Call<'_, impl Node>,
    (service, key): (&str, &str),
    with: Option<&Position>,
    limit: usize,
) -> Result<ActivityView, Problem> {
    call.look(ask::activities(service, key, with.cloned(), None, limit as u32))
        .await
}
