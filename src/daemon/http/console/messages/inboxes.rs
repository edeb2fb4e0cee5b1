//! `GET /console/inboxes/{service}`: the messages for handlers in one state, or with `key` those of one entity.
use super::action::{Action, Verb};
use super::{PAGE_ROWS, REQUESTS_MAX, ROWS_OF_ONE_ENTITY, ROWS_PER_ENTITY, Row, excerpt, page, start};
use crate::http::Node;
use crate::http::call::{Call, name_of};
use crate::http::entity::Answer;
use crate::http::problem::Problem;
use crate::http::target::Target;
use isx_protocol::inbox::{InboxMessage, InboxSummary, InboxView, LIST_MAX, Origin};
use isx_protocol::key::Position;
use isx_protocol::{ask, workflow};

const PARKED: &str = "parked";
const FAILING: &str = "failing";
const RUNNING: &str = "running";
const WAITING: &str = "waiting";

pub(in crate::http) async fn inboxes(call: &mut Call<'_, impl Node>, service: &str, target: &Target) -> Answer {
    let [key, state, token] = target.parameters(["key", "state", "continue"])?;
    let (from, _) = start(service, token)?;
    let (mut rows, next) = match (key, state) {
        (Some(key), None) => (of_entity(call, (service, key)).await?, None),
        (None, Some(state @ (PARKED | FAILING | RUNNING | WAITING))) => of_service(call, service, state, from).await?,
        _ => {
            let text = "give either `key`, or `state` with parked, failing, running or waiting";
            return Err(Problem::bad_request(text));
        }
    };
    // Skipping a run's turn would end the run without its compensations.
    if rows.iter().any(|row| row.name == workflow::HANDLER) && is_workflow(call, service).await? {
        rows.iter_mut()
            .flat_map(|row| &mut row.actions)
            .for_each(Action::stop_instead_of_skipping);
    }
    page(call.node(), rows, next.map(|from| (from, None)))
}

async fn is_workflow(call: &mut Call<'_, impl Node>, service: &str) -> Result<bool, Problem> {
    let records = call.look(ask::schemas(None)).await?;
    let mut own = records.iter().filter(|record| record.schema.service == service);
    Ok(own.any(|record| record.schema.parse().is_ok_and(|schema| schema.workflow().is_some())))
}

async fn of_service(
    call: &mut Call<'_, impl Node>,
    service: &str,
    state: &str,
    mut from: Position,
) -> Result<(Vec<Row>, Option<Position>), Problem> {
    let (mut rows, mut requests) = (Vec::new(), 0);
    loop {
        let (items, next) = call
            .look(ask::list_inboxes(
                from,
                Position::end_of(service),
                state == PARKED,
                LIST_MAX,
            ))
            .await?;
        for inbox in items.iter().filter(|inbox| may_have(inbox, state)) {
            let entity = (service, inbox.key.as_str());
            match state {
                PARKED => rows.extend(parked(call, entity).await?),
                _ => rows.extend(front(call, entity, inbox, state).await?),
            }
            requests += 1;
            if rows.len() >= PAGE_ROWS || requests >= REQUESTS_MAX || call.is_half_over() {
                let following = items.iter().skip_while(|other| other.key != inbox.key).nth(1);
                return Ok((rows, following.map(|inbox| Position::new(service, &inbox.key)).or(next)));
            }
        }
        requests += 1;
        match next {
            Some(next) if requests < REQUESTS_MAX && !call.is_half_over() => from = next,
            next => return Ok((rows, next)),
        }
    }
}

/// Only the first message of an inbox can be running or failing, and it stands for those that wait behind it.
fn may_have(inbox: &InboxSummary, state: &str) -> bool {
    let front = inbox.front.as_ref().filter(|front| !front.is_parked);
    match state {
        PARKED => true,
        FAILING => front.is_some_and(|front| front.failures > 0),
        _ => front.is_some(),
    }
}

/// The inbox's first message, if it is in this state. A failing message is also either running or waiting.
async fn front(
    call: &mut Call<'_, impl Node>,
    entity: (&str, &str),
    inbox: &InboxSummary,
    state: &str,
) -> Result<Option<Row>, Problem> {
    let is_running = is_running(call, entity, inbox).await?;
    if state != FAILING && is_running != (state == RUNNING) {
        return Ok(None);
    }
    // Half of a view is reserved for parked messages.
    let view = view(call, entity, 2).await?;
    let is_front = |message: &&InboxMessage| inbox.front.as_ref().is_some_and(|front| front.id == message.id);
    let message = view.messages.first().filter(is_front);
    Ok(message
        .filter(|message| !message.is_parked)
        .map(|message| row(entity, message, true, is_running)))
}

async fn parked(call: &mut Call<'_, impl Node>, entity: (&str, &str)) -> Result<Vec<Row>, Problem> {
    let view = view(call, entity, 2 * ROWS_PER_ENTITY).await?;
    let parked = view.messages.iter().filter(|message| message.is_parked);
    let mut rows = Vec::from_iter(
        parked
            .take(ROWS_PER_ENTITY)
            .map(|message| row(entity, message, false, false)),
    );
    rows.extend(view.summary.and_then(|inbox| unlisted(entity, &inbox, &rows, PARKED)));
    Ok(rows)
}

async fn of_entity(call: &mut Call<'_, impl Node>, entity: (&str, &str)) -> Result<Vec<Row>, Problem> {
    let view = view(call, entity, ROWS_OF_ONE_ENTITY).await?;
    let Some(inbox) = view.summary else {
        return Ok(Vec::new());
    };
    let is_running = is_running(call, entity, &inbox).await?;
    let mut rows = Vec::from_iter(view.messages.iter().map(|message| {
        let is_front = inbox.front.as_ref().is_some_and(|front| front.id == message.id);
        row(entity, message, is_front, is_front && is_running)
    }));
    let others = [WAITING, PARKED].map(|state| unlisted(entity, &inbox, &rows, state));
    rows.extend(others.into_iter().flatten());
    Ok(rows)
}

/// A row for the parked or the other messages that have none of their own. Messages that are not shown cannot be discarded.
fn unlisted((service, key): (&str, &str), inbox: &InboxSummary, rows: &[Row], state: &'static str) -> Option<Row> {
    let parked: u64 = inbox.handlers.iter().map(|count| count.parked).sum();
    let all = match state {
        PARKED => parked,
        _ => inbox.messages.saturating_sub(parked),
    };
    let listed = rows.iter().filter(|row| (row.state == PARKED) == (state == PARKED));
    let more = all.saturating_sub(listed.count() as u64);
    (more > 0).then(|| Row {
        entity: format!("{service}/{key}"),
        state,
        more,
        actions: Vec::from_iter((state == PARKED).then(|| Action::new((service, key), Verb::Retry { id: None }))),
        ..Row::default()
    })
}

fn row((service, key): (&str, &str), message: &InboxMessage, is_front: bool, is_running: bool) -> Row {
    let state = match message.failures {
        _ if message.is_parked => PARKED,
        _ if is_running => RUNNING,
        0 => WAITING,
        _ => FAILING,
    };
    let id = message.id.to_string();
    let retry = matches!(state, PARKED | FAILING).then(|| Verb::Retry { id: Some(id.clone()) });
    let (mut partner, mut timer) = (None, None);
    let mut discard = (is_front || message.is_parked).then_some(Verb::Skip { id });
    match &message.origin {
        Origin::Call(request) => {
            discard = Some(Verb::Cancel {
                request: request.to_string(),
            })
        }
        Origin::Message { from, .. } => partner = Some(name_of(from)),
        Origin::Timer { name, .. } => timer = Some(name.clone()),
    }
    let verbs = retry.into_iter().chain(discard);
    Row {
        entity: format!("{service}/{key}"),
        partner,
        timer,
        state,
        name: message.handler.clone(),
        data: excerpt(&message.data),
        since: Some(message.queued_ms),
        failures: message.failures,
        error: message.error.clone(),
        actions: verbs.map(|verb| Action::new((service, key), verb)).collect(),
        ..Row::default()
    }
}

/// Whether a worker holds the first message. Leases are only in the leader's memory, which reports them in words.
async fn is_running(
    call: &mut Call<'_, impl Node>,
    entity: (&str, &str),
    inbox: &InboxSummary,
) -> Result<bool, Problem> {
    let Some(front) = inbox.front.as_ref().filter(|front| !front.is_parked) else {
        return Ok(false);
    };
    let progress = call.look(ask::progress(entity.0, entity.1, front.id)).await?;
    Ok(progress.is_some_and(|progress| {
        progress
            .cause
            .split(';')
            .next()
            .is_some_and(|first| first.ends_with(" is running"))
    }))
}

async fn view(call: &mut Call<'_, impl Node>, entity: (&str, &str), limit: usize) -> Result<InboxView, Problem> {
    call.look(ask::inbox(entity.0, entity.1, limit as u32)).await
}
