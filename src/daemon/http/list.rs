//! Entities of a service in key order: `GET /v1/{service}`.
use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::header::{CONTENT_TYPE, HeaderValue, LINK};
use hyper::{Response as HttpResponse, StatusCode};
use serde_json::json;

use super::Node;
use super::body::{Body, Held};
use super::call::{Call, json};
use super::entity::unexpected;
use super::problem::Problem;
use super::target::{Target, encode};
use super::{find, options};
use isx_protocol::grammar;
use isx_protocol::listing::{Listing, bind, scope};
use isx_protocol::query::Query;
use isx_protocol::request::{LIST_ITEMS_MAX, ListItem, Response};
use isx_protocol::schema::document::Document;
use isx_protocol::units::instant_text;

/// No further shard is asked behind so many bytes of documents: its answer may have twice as many. Unit: bytes.
pub(super) const BYTES_ENOUGH: usize = 256 << 10;
/// What an item takes beside its key and document. Unit: bytes.
const ITEM_BYTES: usize = 80;

const LINES: &str = "application/jsonl";

/// The items of one answer, and where the next one begins.
pub(super) struct Page {
    pub(super) items: Vec<ListItem>,
    pub(super) next: Option<String>,
    pub(super) held: Vec<Held>,
}

/// Returns the query and the value of `fields`.
fn parameters(service: &str, target: &Target) -> Result<(Query, Option<String>), Problem> {
    let (conditions, others) = target.query.iter().cloned().partition(|(name, _)| name == "where");
    let others = Target { query: others };
    let [prefix, from, to, limit, next, _, sort, fields, index_only] = others.parameters([
        "prefix",
        "from",
        "to",
        "limit",
        "continue",
        "where",
        "sort",
        "fields",
        "indexOnly",
    ])?;
    let mut query = Query::new(service).sort(sort.unwrap_or_default());
    query.conditions = conditions.into_iter().map(|(_, condition)| condition).collect();
    query.prefix = prefix.unwrap_or_default().to_owned();
    query.from = from.unwrap_or_default().to_owned();
    query.to = to.map(str::to_owned);
    query.resume = next.map(str::to_owned);
    if let Some(text) = limit {
        let number = text.parse().ok().filter(|number| (1..=LIST_ITEMS_MAX).contains(number));
        let wrong = || format!("limit is 1 to {LIST_ITEMS_MAX}, and not `{text}`");
        query.limit = number.ok_or_else(|| Problem::request(StatusCode::BAD_REQUEST, wrong()))?;
    }
    if options::parse("indexOnly", index_only, "true or false")? == Some(true) {
        query = query.index_only(&Vec::from_iter(fields.unwrap_or_default().split(',')));
    }
    Ok((query, fields.map(str::to_owned)))
}

pub(super) fn bad_continuation(token: &str) -> Problem {
    let text = format!("`{token}` is not where an answer to this listing ended, or its index has changed");
    Problem::request(StatusCode::BAD_REQUEST, text)
}

/// Lists entities as they are stored.
async fn page(call: &mut Call<'_, impl Node>, query: &Query) -> Result<Page, Problem> {
    let (prefix, from, to, token) = (
        &*query.prefix,
        &*query.from,
        query.to.as_deref(),
        query.resume.as_deref(),
    );
    let listing = Listing::of(&query.service, (prefix, from, to), token, "");
    let mut listing = listing.ok_or_else(|| bad_continuation(token.unwrap_or_default()))?;
    let (mut found, mut bytes) = (Vec::new(), 0);
    while found.len() < query.limit as usize && bytes < BYTES_ENOUGH {
        let room = query.limit - found.len() as u32;
        let Some(request) = listing.request(room, true) else {
            break;
        };
        let items = match call.ask(request).await {
            Ok(Response::Listed { items, next }) => listing.took(items, next, room),
            Ok(other) => return Err(unexpected(&other)),
            Err(problem) if listing.refused(problem.code()) => continue,
            Err(problem) => return Err(problem),
        };
        if listing.is_filtered() {
            // Most of the answer is thrown away.
            call.drop_latest();
        }
        for item in items {
            bytes += ITEM_BYTES + item.key.len() + item.document.len();
            found.push(item);
        }
        if listing.is_filtered() && call.is_half_over() {
            break;
        }
    }
    let scope = scope(prefix, from, to);
    Ok(Page {
        items: found,
        next: listing
            .continuation("")
            .map(|token| call.node().seal(bind(token, &scope))),
        held: Vec::new(),
    })
}

pub(super) async fn list(
    call: &mut Call<'_, impl Node>,
    service: &str,
    target: &Target,
) -> Result<HttpResponse<Body>, Problem> {
    let (query, fields) = parameters(service, target)?;
    let fields: Option<BTreeSet<&str>> = fields.as_ref().map(|fields| fields.split(',').collect());
    let Page { items, next, held } =
        if query.conditions.is_empty() && query.sort.is_empty() && query.index_only.is_none() {
            page(call, &query).await?
        } else {
            find::page(call, &query).await?
        };
    let has_lines = call.accepts(LINES);
    let mut text = BytesMut::new();
    for mut item in items {
        if !has_lines && !text.is_empty() {
            text.put_u8(b',');
        }
        if let Some(fields) = &fields {
            item.document = only(fields, &item.document);
        }
        write_item(&item, &mut text);
        text.put_u8(b'\n');
    }
    let mut response = match has_lines {
        true => {
            let mut response = HttpResponse::new(Body::from(text.freeze()));
            let kind = HeaderValue::from_static(LINES);
            response.headers_mut().insert(CONTENT_TYPE, kind);
            response
        }
        false => {
            let head = format!("{{\"service\":{},\"items\":[\n", json!(service));
            let tail = format!("],\"continue\":{}}}\n", json!(next));
            json(StatusCode::OK, [head.as_bytes(), &text, tail.as_bytes()].concat())
        }
    };
    if let Some(next) = next {
        let link = format!("<{}>; rel=\"next\"", address_behind(service, target, &next));
        let link = HeaderValue::try_from(link).expect("percent-encoded");
        response.headers_mut().insert(LINK, link);
    }
    response.body_mut().hold(held);
    Ok(response)
}

/// A document with these fields only, each spelt as it was put.
pub(super) fn only(fields: &BTreeSet<&str>, document: &[u8]) -> Bytes {
    let whole = Document::parse(document).unwrap_or_else(|_| Document::empty());
    let mut part = Document::empty();
    // A path selects its top-level field.
    let nested = fields
        .iter()
        .filter(|name| name.contains(['.', '[']) && whole.field(name).is_none());
    let paths = Vec::from_iter(nested.filter_map(|name| grammar::loose_path(name).ok()));
    let is_wanted = |name: &str| fields.contains(name) || paths.iter().any(|path| path.root().0 == name);
    for (name, value) in whole.fields().filter(|(name, _)| is_wanted(name)) {
        part.set(name, value);
    }
    part.encode()
}

/// Where the rest of a listing is.
fn address_behind(service: &str, target: &Target, next: &str) -> String {
    let mut address = format!("/v1/{}?", encode(service));
    for (name, value) in target.query.iter().filter(|(name, _)| name != "continue") {
        address += &format!("{}={}&", encode(name), encode(value));
    }
    address + "continue=" + next
}

/// One line. Ends of lines in a document are space between its parts.
fn write_item(item: &ListItem, text: &mut BytesMut) {
    let head = format!(
        "{{\"key\":{},\"version\":{},\"updated\":\"{}\",\"expires\":{},\"document\":",
        json!(item.key),
        item.version,
        instant_text(item.updated_ms),
        json!(item.expires_ms.map(instant_text))
    );
    text.extend_from_slice(head.as_bytes());
    text.extend_from_slice(&document_line(&item.document));
    text.put_u8(b'}');
}

/// A document in one line.
pub(super) fn document_line(document: &[u8]) -> Cow<'_, [u8]> {
    let is_end = |byte: &u8| matches!(byte, b'\n' | b'\r');
    if !document.iter().any(is_end) {
        return document.into();
    }
    let spaced = document.iter().map(|byte| if is_end(byte) { b' ' } else { *byte });
    spaced.collect::<Vec<u8>>().into()
}
