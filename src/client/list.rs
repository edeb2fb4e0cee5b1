//! Listings, page by page, over as many shards as it takes.
use super::{ClientError, unexpected};
use isx_protocol::continuation;
use isx_protocol::key::Position;
use isx_protocol::listing::{ENTITY_CONTINUATION, Listing, bind, continuation_at, scope};
use isx_protocol::request::{LIST_ITEMS_MAX, ListItem, Request, Response};

/// What a listing should hold.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListQuery {
    /// Service.
    pub service: String,
    /// Only keys that begin with this. In a hashed service this and the two bounds below are filters: all entities are read.
    pub prefix: String,
    /// Only keys from this one on; empty: from the first.
    pub from: String,
    /// Only keys before this one; `None`: to the last.
    pub to: Option<String>,
    /// At most this many; 0: as many as fit one answer.
    pub limit: u32,
    /// Whether documents are wanted, or keys and versions only.
    pub documents: bool,
    /// Where the page before this one stopped: its `next`.
    pub resume: Option<String>,
}

impl ListQuery {
    /// The `resume` of a listing that begins at this entity, whatever the service's key order is.
    pub fn resume_at(service: &str, key: &str) -> String {
        continuation_at(&Position::new(service, key), ENTITY_CONTINUATION)
    }
}

/// One page of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListPage {
    /// In key order; of a hashed service in the order of hashes.
    pub items: Vec<ListItem>,
    /// What to ask for the next page with; `None` at the end. Survives splits and restarts.
    pub next: Option<String>,
}

/// Puts one page together from as many shards as it takes. `ask` sends a request and gives back what is no error.
pub(crate) async fn list<F>(query: &ListQuery, ask: impl Fn(Request) -> F) -> Result<ListPage, ClientError>
where
    F: Future<Output = Result<Response, ClientError>>,
{
    let (prefix, from, to) = (&*query.prefix, &*query.from, query.to.as_deref());
    let listing = Listing::of(&query.service, (prefix, from, to), opened(&query.resume)?, CONTINUATION);
    let mut listing = listing.ok_or_else(|| ClientError::Continuation(query.resume.clone().unwrap_or_default()))?;
    let mut page = ListPage::default();
    let mut room = match query.limit {
        0 => LIST_ITEMS_MAX,
        limit => limit,
    };
    while let Some(request) = listing.request(room, query.documents).filter(|_| room > 0) {
        let items = match ask(request).await {
            Ok(Response::Listed { items, next }) => listing.took(items, next, room),
            Ok(_) => return Err(unexpected("list")),
            Err(ClientError::Refused(error)) if listing.refused(error.code) => continue,
            Err(error) => return Err(error),
        };
        room = room.saturating_sub(items.len() as u32);
        page.items.extend(items);
        // Without a limit a page is what one answer with entities in it holds.
        if query.limit == 0 && !page.items.is_empty() {
            room = 0;
        }
    }
    page.next = listing
        .continuation(CONTINUATION)
        .map(|token| continuation::seal(&bind(token, &scope(prefix, from, to))));
    Ok(page)
}

/// A continuation without its checksum.
pub(crate) fn opened(resume: &Option<String>) -> Result<Option<&str>, ClientError> {
    let open = |text| continuation::open(text).ok_or_else(|| ClientError::Continuation(text.to_owned()));
    resume.as_deref().map(open).transpose()
}

/// Begins the continuation of an ordered service.
const CONTINUATION: &str = "c-";

impl super::Client {
    /// A page with each entity's timers and confirmed amounts, for an export.
    #[doc(hidden)]
    pub async fn list_states(&self, query: &ListQuery) -> Result<ListPage, ClientError> {
        list(query, |mut request| {
            if let Request::List { content, .. } = &mut request {
                *content = isx_protocol::request::ListContent::States;
            }
            self.request(request)
        })
        .await
    }
}
