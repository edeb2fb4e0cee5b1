//! What isx computes and remembers about an entity: aggregates, pools, children and the outcomes of writes.
use hyper::StatusCode;
use serde_json::{Value, json};

use super::Node;
use super::call::{Call, json, name_of};
use super::entity::{self, Answer};
use super::problem::Problem;
use super::target::Target;
use isx_protocol::ask;
use isx_protocol::error::{Code, Proof, WireError};
use isx_protocol::id::base32;
use isx_protocol::key::{Position, check_entity_key, check_service};
use isx_protocol::request::CHILDREN_PER_ANSWER;
use isx_protocol::tentative::{LedgerItem, LedgerPage, LedgerPool};
use isx_protocol::units::instant_text;

/// Reservations in one page of a ledger.
const LEDGER_ITEMS: u32 = 1_000;

/// The entity and its pools are two reads, so a write may come between them.
pub(super) async fn details(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Answer {
    let rebuilding = is_rebuilding(call, service).await?;
    // The document comes last: a session that holds a large answer gets no further one.
    let ledger = ledger_page(call, service, key, Vec::new(), 1).await?;
    let entity = entity::read(call, service, key).await?;
    let pools: Value = ledger.pools.iter().map(|each| (&each.resource, pool(each))).collect();
    let aggregates: Value = entity.aggregates.iter().cloned().collect();
    let members = entity::members(service, key, &entity);
    let body = format!(
        "{{{members},\"schemaVersion\":{},\"aggregates\":{aggregates},\"rebuilding\":{rebuilding},\"pools\":{pools}}}\n",
        entity.schema
    );
    Ok(json(StatusCode::OK, body))
}

/// Whether the service's aggregates and children are incomplete after a schema change.
async fn is_rebuilding(call: &mut Call<'_, impl Node>, service: &str) -> Result<bool, Problem> {
    // This sorts after every service, so the answer has no shards.
    let from = Position::new("~", "");
    Ok(call.look(ask::map_from(from)).await?.policy.is_relinking(service))
}

fn pool(pool: &LedgerPool) -> Value {
    let available = pool
        .total
        .map(|total| total.saturating_sub(pool.reserved).saturating_sub(pool.confirmed));
    json!({
        "total": pool.total, "reserved": pool.reserved, "confirmed": pool.confirmed, "available": available, "open": pool.open,
    })
}

/// The open reservations that others have with this holder.
pub(super) async fn ledger(call: &mut Call<'_, impl Node>, service: &str, key: &str, target: &Target) -> Answer {
    let [next] = target.parameters(["continue"])?;
    let resume = base32().decode(next.unwrap_or_default().as_bytes());
    let resume = resume.map_err(|_| Problem::bad_request("`continue` is not from a page of this ledger"))?;
    let page = ledger_page(call, service, key, resume, LEDGER_ITEMS).await?;
    let next = page.next.filter(|(_, resume)| !resume.is_empty());
    let body = json!({
        "items": page.items.iter().map(ledger_item).collect::<Value>(),
        "continue": next.map(|(_, resume)| call.node().seal(base32().encode(&resume))),
    });
    Ok(json(StatusCode::OK, format!("{body}\n")))
}

fn ledger_item(item: &LedgerItem) -> Value {
    json!({
        "requester": name_of(&item.requester), "reservation": item.operation, "resource": item.resource, "amount": item.amount,
        "since": instant_text(item.since_ms), "until": instant_text(item.until_ms),
    })
}

async fn ledger_page(
    call: &mut Call<'_, impl Node>,
    service: &str,
    key: &str,
    resume: Vec<u8>,
    limit: u32,
) -> Result<LedgerPage, Problem> {
    let checked = check_service(service).and_then(|()| check_entity_key(key));
    checked.map_err(|error| Problem::bad_request(error.to_string()))?;
    let from = Position::new(service, key);
    let to = from.successor();
    call.ask(ask::ledger(from, to, resume.into(), limit)).await
}

pub(super) async fn children(
    call: &mut Call<'_, impl Node>,
    (service, key): (&str, &str),
    relation: &str,
    target: &Target,
) -> Answer {
    let [after] = target.parameters(["continue"])?;
    entity::read(call, service, key).await?;
    call.drop_latest();
    let child_service = child_service(call, service, relation).await?;
    let rebuilding = is_rebuilding(call, service).await?;
    let children = call
        .ask(ask::children(service, key, relation, after.unwrap_or_default()))
        .await?;
    let items: Value = children
        .iter()
        .map(|child| json!({"key": child.key, "attached": child.attached}))
        .collect();
    let next = children
        .get(CHILDREN_PER_ANSWER - 1)
        .map(|last| call.node().seal(last.key.clone()));
    let body = json!({"service": child_service, "items": items, "rebuilding": rebuilding, "continue": next});
    Ok(json(StatusCode::OK, format!("{body}\n")))
}

async fn child_service(call: &mut Call<'_, impl Node>, service: &str, relation: &str) -> Result<String, Problem> {
    let records = call.look(ask::schemas(Some(service))).await?;
    let schema = records.first().and_then(|record| record.schema.parse().ok());
    let relations = schema.map(|schema| schema.children).unwrap_or_default();
    let found = relations.iter().find(|known| known.field == relation);
    found.map(|found| found.service.clone()).ok_or_else(|| {
        let names: Vec<&str> = relations.iter().map(|known| known.field.as_str()).collect();
        let names = if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        };
        let text = format!("the schema of {service} has no child relation `{relation}`; it has {names}");
        Problem::request(StatusCode::NOT_FOUND, text)
    })
}

/// The first answer to a write. In an error, `outcome` is about that write.
pub(super) async fn request(call: &mut Call<'_, impl Node>, service: &str, key: &str, idempotency_key: &str) -> Answer {
    let id = call.id_of(idempotency_key)?;
    match call.ask(ask::show_request(service, key, id)).await {
        Ok(Some(written)) => Ok(json(
            StatusCode::OK,
            format!("{{{}}}\n", entity::written_members(service, &written)),
        )),
        Ok(None) => {
            let text = format!(
                "{service}/{key} does not remember {id}: the write has not arrived, or is more than ten minutes old"
            );
            Err(Problem::refused(WireError::new(Code::NotFound, text)).may_be_done())
        }
        Err(refusal) if refusal.code().proof() == Proof::Never => Err(refusal),
        Err(problem) => Err(problem.may_be_done()),
    }
}
