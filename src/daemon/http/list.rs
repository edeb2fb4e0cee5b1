//! Entities of a service in key order: `GET /v1/{service}`.
use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::{BufMut as _, Bytes, BytesMut};
use hyper::header::{CONTENT_TYPE, HeaderValue, LINK};
use hyper::{Response as HttpResponse, StatusCode};
use serde_json::json;

use super::Node;
use super::body::Body;
use super::call::{Call, json};
use super::entity::unexpected;
use super::find::Find;
use super::problem::Problem;
use super::target::{Target, encode};
use isx_protocol::change::prefix_range;
use isx_protocol::id::base32;
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::request::{LIST_ITEMS_MAX, ListItem, Request, Response};
use isx_protocol::schema::document::Document;
use isx_protocol::units::instant_text;

/// Items in an answer to a request that does not say how many.
const ITEMS: u32 = 100;
/// No further shard is asked behind so many bytes of documents: its answer may have twice as many. Unit: bytes.
const BYTES_ENOUGH: usize = 256 << 10;
/// What an item takes beside its key and document. Unit: bytes.
const ITEM_BYTES: usize = 80;

const LINES: &str = "application/jsonl";

/// Which entities are wanted.
struct Wanted<'t> {
    /// Of the service, or of the index of `find`.
    range: KeyRange,
    limit: u32,
    find: Option<Find>,
    fields: Option<BTreeSet<&'t str>>,
}

impl<'t> Wanted<'t> {
    async fn read(call: &mut Call<'_, impl Node>, service: &str, target: &'t Target) -> Result<Self, Problem> {
        let wrong = |text: String| Problem::request(StatusCode::BAD_REQUEST, text);
        let [prefix, from, to, limit, next, condition, fields] =
            target.parameters(["prefix", "from", "to", "limit", "continue", "where", "fields"])?;
        let find = match condition {
            Some(condition) => Some(Find::new(call, service, condition).await?),
            None => None,
        };
        let service = find.as_ref().map_or(service, |find| &find.index);
        let key = |key: &str| find.as_ref().map_or_else(|| key.to_owned(), |find| find.entry(key));
        let mut range = prefix_range(service, &key(prefix.unwrap_or_default()));
        if let Some(from) = from {
            range.start = range.start.max(Position::new(service, &key(from)));
        }
        if let Some(to) = to {
            range.end = range.end.min(Position::new(service, &key(to)));
        }
        if let Some(next) = next {
            let at = base32().decode(next.as_bytes()).map(|at| Position(at.into()));
            let at = at.ok().filter(|at| range.start <= *at && *at <= range.end);
            range.start = at.ok_or_else(|| wrong(format!("`{next}` is not where an answer to this listing ended")))?;
        }
        let limit = match limit {
            None => ITEMS,
            Some(text) => {
                let number = text.parse().ok().filter(|number| (1..=LIST_ITEMS_MAX).contains(number));
                number.ok_or_else(|| wrong(format!("limit is 1 to {LIST_ITEMS_MAX}, and not `{text}`")))?
            }
        };
        let fields = fields.map(|fields| fields.split(',').collect());
        Ok(Self {
            range,
            limit,
            find,
            fields,
        })
    }

    /// The items of one answer, and where the next one begins.
    async fn page(&self, call: &mut Call<'_, impl Node>) -> Result<(Vec<ListItem>, Option<Position>), Problem> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        let mut next = Some(self.range.start.clone()).filter(|start| *start < self.range.end);
        while let Some(from) = next.take_if(|_| found.len() < self.limit as usize && bytes < BYTES_ENOUGH) {
            let request = Request::List {
                from,
                to: self.range.end.clone(),
                limit: self.limit - found.len() as u32,
                documents: self.find.is_none(),
            };
            let (items, behind) = match call.ask(request).await? {
                Response::Listed { items, next } => (items, next),
                other => return Err(unexpected(&other)),
            };
            for item in items {
                let item = match &self.find {
                    Some(find) if bytes >= BYTES_ENOUGH || bytes > 0 && call.is_half_over() => {
                        return Ok((found, Some(Position::new(&find.index, &item.key))));
                    }
                    Some(find) => find.entity(call, &item.key).await?,
                    None => Some(item),
                };
                bytes += ITEM_BYTES + item.as_ref().map_or(0, |item| item.key.len() + item.document.len());
                found.extend(item);
            }
            next = behind.filter(|behind| *behind < self.range.end);
        }
        Ok((found, next))
    }
}

pub(super) async fn list(
    call: &mut Call<'_, impl Node>,
    service: &str,
    target: &Target,
) -> Result<HttpResponse<Body>, Problem> {
    let wanted = Wanted::read(call, service, target).await?;

    let (items, next) = wanted.page(call).await?;
    let has_lines = call.accepts(LINES);
    let mut text = BytesMut::new();
    for mut item in items {
        if !has_lines && !text.is_empty() {
            text.put_u8(b',');
        }
        if let Some(fields) = &wanted.fields {
            item.document = only(fields, &item.document);
        }
        write_item(&item, &mut text);
        text.put_u8(b'\n');
    }
    let next = next.map(|next| base32().encode(&next.0));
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
    Ok(response)
}

/// A document with these fields only, each spelt as it was put.
fn only(fields: &BTreeSet<&str>, document: &[u8]) -> Bytes {
    let whole = Document::parse(document).unwrap_or_else(|_| Document::empty());
    let mut part = Document::empty();
    for (name, value) in whole.fields().filter(|(name, _)| fields.contains(name)) {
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
        "{{\"key\":{},\"version\":{},\"updated\":\"{}\",\"document\":",
        json!(item.key),
        item.version,
        instant_text(item.updated_ms)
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
