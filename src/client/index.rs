//! Finding entities by a field that has an index. See `protocol::schema::index`.
//!
//! An index is kept by messages, so it may be behind: an entry may be there whose entity has another value by now, or is gone,
//! and an entity may have no entry yet. What is found is therefore looked at before it is given out, and how far the index may
//! be behind is said beforehand: what was committed before [`Client::index_lag`] asked, and is not on its way then, is found.
use std::sync::Arc;

use super::{Client, ClientError, Query};
use isx_protocol::activity::ActivityFilter;
use isx_protocol::ask;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::Position;
use isx_protocol::path::Path;
use isx_protocol::request::{ACTIVITY_ITEMS_MAX, ListItem};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::schema::{Field, FieldType, Raw, Schema, index};

/// Entities that have a value.
#[derive(Debug, Clone, Default)]
pub struct FindQuery {
    /// Service.
    pub service: String,
    /// A field with an index.
    pub field: String,
    /// The value: texts as they are, everything else as JSON.
    pub value: String,
    /// At most this many.
    pub limit: u32,
    /// Where the page before this one stopped: its `next`.
    pub resume: Option<String>,
}

/// One page of what was found.
#[derive(Debug, Clone, Default)]
pub struct FindPage {
    /// In the order of keys, each as it was when it was looked at.
    pub items: Vec<ListItem>,
    /// Entries whose entities have another value now, or are gone.
    pub skipped: u64,
    /// What to ask for the next page with; `None` at the end. Survives splits and restarts.
    pub next: Option<String>,
}

/// How far an index is behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct IndexLag {
    /// Messages to it that are not known to be applied.
    pub outstanding: u64,
    /// When the oldest of them was recorded, by its leader's wall clock. Unit: ms since 1970.
    pub oldest_ms: Option<u64>,
    /// There was more to look through than was looked through: it may be more.
    pub is_at_least: bool,
    /// Entities that are older than the index may have no entry, and nothing is on its way for them: it is to be built.
    pub is_unbuilt: bool,
}

impl Client {
    /// A service's schema and a field of it that has an index.
    pub async fn indexed_field(&self, service: &str, field: &str) -> Result<(Arc<Schema>, Field), ClientError> {
        let refused = |code: Code, text: String| ClientError::Refused(WireError::new(code, text));
        let schema = self.schema_of(service).await?;
        let schema =
            schema.ok_or_else(|| refused(Code::BadRequest, format!("{service} has no schema, so no index")))?;
        let Some(found) = schema.index(field).cloned() else {
            let known: Vec<&str> = schema.indexes().map(|field| field.name.as_str()).collect();
            let known = match known.is_empty() {
                true => "no field has one".to_owned(),
                false => format!("there is one over {}", known.join(", ")),
            };
            let text = format!("there is no index over `{field}` of {service}; {known}");
            return Err(refused(Code::BadRequest, text));
        };
        Ok((schema, found))
    }

    /// A service's newest schema.
    pub async fn schema_of(&self, service: &str) -> Result<Option<Arc<Schema>>, ClientError> {
        let records = self.request(ask::schemas(Some(service))).await?;
        let newest = records.iter().max_by_key(|record| record.schema.version);
        let read = newest.map(|record| record.schema.parse()).transpose();
        let read = read.map_err(|error| ClientError::Refused(WireError::new(Code::BadSchema, error.to_string())))?;
        Ok(read.map(Arc::new))
    }

    /// Looks up one value, even in an index that is still being built. [`Client::query`] is the general form.
    pub async fn find(&self, query: &FindQuery) -> Result<FindPage, ClientError> {
        // A text that could be read as anything else gets quotes.
        let needs_quotes = query
            .value
            .contains(|c: char| c.is_whitespace() || "\"'=<>".contains(c));
        let condition = match needs_quotes && self.is_string(&query.service, &query.field).await? {
            true => format!("{} = {}", Path::field(&query.field), Raw::text(&query.value)),
            false => format!("{}={}", Path::field(&query.field), query.value),
        };
        let mut general = Query::new(&query.service).filter(condition).limit(query.limit);
        general.resume.clone_from(&query.resume);
        general.allow_partial = true;
        let page = self.query(&general).await?;
        Ok(FindPage {
            items: page.items,
            skipped: page.skipped,
            next: page.next,
        })
    }

    async fn is_string(&self, service: &str, field: &str) -> Result<bool, ClientError> {
        let schema = self.schema_of(service).await?;
        let kind = schema
            .as_ref()
            .and_then(|schema| schema.field(field))
            .map(|field| &field.kind);
        Ok(matches!(kind, Some(FieldType::String { .. } | FieldType::Enum(_))))
    }

    /// Whether the index may lack entities that are older than it.
    pub async fn is_unbuilt(&self, index: &str) -> Result<bool, ClientError> {
        let Some((service, _)) = index::parts(index) else {
            return Ok(false);
        };
        Ok(self
            .index_state(service)
            .await?
            .unbuilt
            .contains(&Derived::Index(index.to_owned())))
    }

    /// How far the index over a field is behind, from the messages that its entities have outstanding.
    pub async fn index_lag(&self, service: &str, field: &str) -> Result<IndexLag, ClientError> {
        let index = index::service_of(service, field);
        let (mut from, to) = (Position::new(service, ""), Position::end_of(service));
        let (mut after, mut lag) = (None, IndexLag::default());
        lag.is_unbuilt = self.is_unbuilt(&index).await?;
        for _ in 0..LAG_PAGES_MAX {
            let page = ask::list_activities(
                from.clone(),
                to.clone(),
                after.take(),
                ActivityFilter::Pending,
                LAG_ITEMS,
            );
            let (items, more, next) = self.request(page).await?;
            for item in items.iter().filter(|item| item.to.parts().0 == index) {
                lag.outstanding += item.sends.next - 1 - item.sends.acked;
                let oldest = [lag.oldest_ms, item.sends.oldest_ms].into_iter().flatten().min();
                lag.oldest_ms = oldest;
            }
            match (more, next) {
                (Some(more), _) => {
                    from = more.0.clone();
                    after = Some(more);
                }
                (None, Some(next)) => from = next,
                (None, None) => return Ok(lag),
            }
        }
        lag.is_at_least = true;
        Ok(lag)
    }
}

/// Pairs in one answer about what is on its way.
const LAG_ITEMS: u32 = 1_000;
const _: () = assert!(LAG_ITEMS <= ACTIVITY_ITEMS_MAX);
/// Answers looked through to say how far an index is behind.
const LAG_PAGES_MAX: usize = 500;
