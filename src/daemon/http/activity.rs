//! What an entity does with others: `/v1/{service}/{key}/messages` and `.../reservations`.
use std::time::Duration;

use bytes::Bytes;
use hyper::StatusCode;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::Node;
use super::call::{Call, json, name_of};
use super::delivery::Lookups;
use super::entity::Answer;
use super::problem::Problem;
use super::target::Target;
use isx_protocol::activity::{self, Body, PartnerView, Rejection};
use isx_protocol::ask;
use isx_protocol::key::{Position, check_service};
use isx_protocol::outcome;
use isx_protocol::request::Change;
use isx_protocol::reservation::Reservation;
use isx_protocol::schema::document::Document;
use isx_protocol::tentative::Tentative;
use isx_protocol::units::instant_text;

/// Partners in one answer.
const PARTNERS: u32 = 100;
/// How long a reservation lasts whose request does not say. Unit: s.
pub(super) const RESERVED_S: u64 = isx_protocol::commit::RESERVATION_TTL_S;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Message {
    to: Vec<String>,
    action: String,
    /// Taken from the text, so that numbers keep their spelling.
    #[serde(default, rename = "data")]
    _data: IgnoredAny,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct Reserve {
    holder: String,
    resource: String,
    amount: i64,
    ttl_seconds: Option<u64>,
}

/// It names the holder, so that a repeat is the same write after the requester has forgotten the reservation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Decision {
    holder: String,
}

fn wrong(text: impl Into<String>) -> Problem {
    Problem::request(StatusCode::BAD_REQUEST, text)
}

pub(super) fn read<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    isx_protocol::syntax::check_document(body).map_err(Problem::refused)?;
    serde_json::from_slice(body).map_err(|error| wrong(format!("the body: {:.300}", error.to_string())))
}

pub(super) fn position(name: &str) -> Result<Position, Problem> {
    let parts = name
        .split_once('/')
        .filter(|(service, _)| service.split('.').next().is_some_and(|of| check_service(of).is_ok()));
    let (service, key) = parts.ok_or_else(|| wrong(format!("`{name:.100}` is no entity: write SERVICE/KEY")))?;
    if key.starts_with(|c: char| c.is_ascii_control()) {
        return Err(wrong("a key cannot have control characters"));
    }
    Ok(Position::new(service, key))
}

/// The write that a POST to `.../messages` asks for.
pub(super) fn send(body: &[u8]) -> Result<Change, Problem> {
    let Message { to, action, .. } = read(body)?;
    let data = Bytes::copy_from_slice(
        Document::parse(body)
            .map_err(wrong)?
            .field("data")
            .unwrap_or("{}")
            .as_bytes(),
    );
    activity::check_document(&data).map_err(Problem::refused)?;
    let body = Body::named(&action, data);
    Ok(Change::Send {
        to: to.iter().map(|to| position(to)).collect::<Result<_, _>>()?,
        body: Box::new(body),
    })
}

/// The same for `.../reservations`.
pub(super) fn reserve(body: &[u8]) -> Result<Change, Problem> {
    let wanted: Reserve = read(body)?;
    Ok(Change::Tentative(Tentative::Reserve {
        holder: position(&wanted.holder)?,
        resource: wanted.resource,
        amount: wanted.amount,
        ttl_ms: wanted.ttl_seconds.unwrap_or(RESERVED_S).saturating_mul(1_000),
    }))
}

/// The same for `.../reservations/{number}/confirm` and `.../cancel`.
pub(super) fn decide(number: &str, verb: &str, body: &[u8]) -> Result<Change, Problem> {
    let holder = position(&read::<Decision>(body)?.holder)?;
    let operation = number
        .parse()
        .map_err(|_| wrong(format!("`{number}` is not the number of a reservation")))?;
    Ok(Change::Tentative(match verb {
        "confirm" => Tentative::Confirm { holder, operation },
        _ => Tentative::Cancel { holder, operation },
    }))
}

pub(super) async fn messages(call: &mut Call<'_, impl Node>, service: &str, key: &str, target: &Target) -> Answer {
    let [next] = target.parameters(["continue"])?;
    let after = next.map(position).transpose()?;
    let view = call.ask(ask::activities(service, key, None, after, PARTNERS)).await?;
    let told = json!({
        "pending": view.outstanding,
        "partners": view.pairs.iter().map(partner).collect::<Value>(),
        "rejections": view.rejections.iter().map(rejection).collect::<Value>(),
        "continue": view.next.as_ref().map(|next| call.node().seal(name_of(next))),
    });
    Ok(json(StatusCode::OK, format!("{told}\n")))
}

fn partner(partner: &PartnerView) -> Value {
    let sends = partner.sends.as_ref();
    json!({
        "with": name_of(&partner.with),
        "sent": sends.map_or(0, |sends| sends.next - 1),
        "pending": sends.map_or(0, |sends| sends.next - 1 - sends.acked),
        "parked": sends.map_or(0, |sends| sends.parked),
        "cause": sends.and_then(|sends| sends.held.as_ref().or(sends.refused.as_ref())).map(|(why, _)| why),
        "received": partner.had.map_or(0, |(_, last, _)| last),
    })
}

fn rejection(rejection: &Rejection) -> Value {
    json!({
        "by": name_of(&rejection.by),
        "action": rejection.action,
        "code": rejection.code.to_string(),
        "reason": rejection.reason,
        "updated": instant_text(rejection.wall_ms),
    })
}

pub(super) async fn reservations(call: &mut Call<'_, impl Node>, service: &str, key: &str) -> Answer {
    let requester = position(&format!("{service}/{key}"))?;
    let found = outcome::reservations(&mut Lookups(call, Duration::MAX), &requester, Vec::new()).await?;
    let items: Value = found.items.iter().map(Reservation::to_json).collect();
    Ok(json(
        StatusCode::OK,
        format!("{}\n", json!({"items": items, "forgotten": found.forgotten})),
    ))
}
