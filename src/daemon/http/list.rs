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
use isx_protocol::key::Position;
use isx_protocol::listing::Listing;
use isx_protocol::request::{LIST_ITEMS_MAX, ListItem, Response};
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
    listing: Listing,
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
        let mut listing = Listing::new(range);
        if let Some(next) = next {
            let resumed = listing.resume(next, "").filter(Listing::is_in_range);
            listing = resumed.ok_or_else(|| wrong(format!("`{next}` is not where an answer to this listing ended")))?;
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
            listing,
            limit,
            find,
            fields,
        })
    }

    /// The items of one answer, and where the next one begins.
    async fn page(&self, call: &mut Call<'_, impl Node>) -> Result<(Vec<ListItem>, Option<String>), Problem> {
        let (mut found, mut bytes, mut listing) = (Vec::new(), 0, self.listing.clone());
        while found.len() < self.limit as usize && bytes < BYTES_ENOUGH {
            let room = self.limit - found.len() as u32;
            let Some(request) = listing.request(room, self.find.is_none()) else {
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
                let item = match &self.find {
                    Some(_) if bytes >= BYTES_ENOUGH || bytes > 0 && call.is_half_over() => {
                        listing.back_to(&item.key);
                        return Ok((found, listing.continuation("")));
                    }
                    Some(find) => find.entity(call, &item.key).await?,
                    None => Some(item),
                };
                bytes += ITEM_BYTES + item.as_ref().map_or(0, |item| item.key.len() + item.document.len());
                found.extend(item);
            }
            if listing.is_filtered() && call.is_half_over() {
                break;
            }
        }
        Ok((found, listing.continuation("")))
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
