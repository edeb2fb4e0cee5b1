//! The console's lists of messages, and what a caller may do about each. All requests are made with the caller's own rights.
mod action;
mod inboxes;
mod senders;

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;

use self::action::Action;
pub(in crate::http) use self::action::act;
pub(in crate::http) use self::inboxes::inboxes;
pub(in crate::http) use self::senders::senders;
use crate::http::Node;
use crate::http::entity::Answer;
use crate::http::problem::Problem;
use isx_protocol::codec;
use isx_protocol::id::base32;
use isx_protocol::key::{Position, check_service};

/// A page ends with the entity that reaches this many rows.
const PAGE_ROWS: usize = 25;
/// The most messages that are shown of one inbox or pair in a service's list, and on an entity's page.
const ROWS_PER_ENTITY: usize = 5;
const ROWS_OF_ONE_ENTITY: usize = 20;
/// The most requests that one page makes to find its rows. A page that reaches it may be empty and still continue.
const REQUESTS_MAX: usize = 200;
const DATA_CHARS_MAX: usize = 200;

/// `MessageRow` in `page/types.d.ts`.
#[derive(Default, Serialize)]
struct Row {
    /// The entity that holds the message.
    entity: String,
    /// Its sender in an inbox, and its receiver at a sender.
    partner: Option<String>,
    timer: Option<String>,
    state: &'static str,
    /// Its handler or action. A row that stands for several messages has `more` instead.
    name: String,
    more: u64,
    data: String,
    /// Unit: ms since 1970.
    since: Option<u64>,
    failures: u32,
    error: Option<String>,
    /// What can be done about it, until [`page`] removes what the caller may not do.
    actions: Vec<Action>,
    /// Whether it has removed any.
    restricted: bool,
}

/// Where a list continues: at `from`, behind the pair `after` if there is one.
type Cursor = (Position, Option<(Position, Position)>);

fn start(service: &str, token: Option<&str>) -> Result<Cursor, Problem> {
    check_service(service).map_err(|error| Problem::bad_request(error.to_string()))?;
    let Some(token) = token else {
        return Ok((Position::new(service, ""), None));
    };
    let bytes = base32().decode(token.as_bytes()).ok();
    let cursor = bytes.and_then(|bytes| codec::decode::<Cursor>(&bytes).ok());
    let is_inside = |position: &Position| (Position::new(service, "")..Position::end_of(service)).contains(position);
    cursor
        .filter(|(from, after)| is_inside(from) && after.as_ref().is_none_or(|(sender, _)| is_inside(sender)))
        .ok_or_else(|| Problem::bad_request("`continue` is not from this list"))
}

fn page(node: &impl Node, mut rows: Vec<Row>, next: Option<Cursor>) -> Answer {
    for row in &mut rows {
        let all = row.actions.len();
        row.actions.retain(|action| action.is_allowed(node));
        row.restricted = row.actions.len() < all;
    }
    let principal = node.principal();
    let page = json!({
        "items": rows, "continue": next.map(|cursor| node.seal(base32().encode(&codec::encode(&cursor)))),
        "user": principal.name, "role": principal.role,
    });
    Ok(super::answer("application/json", page.to_string().into()))
}

/// The start of a message's data, as text, so that its numbers keep their spelling.
fn excerpt(data: &Bytes) -> String {
    let text = String::from_utf8_lossy(data);
    match text.char_indices().nth(DATA_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.into_owned(),
    }
}
