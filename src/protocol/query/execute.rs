//! Reads one page of a planned query.
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

use super::cache::Cached;
use super::candidates::Candidates;
use super::filter::two_readings;
use super::plan::{Plan, starting_with};
use super::{Failure, IndexState, Query, QueryPage, Reader, SORTED_MAX};
use crate::listing;
use crate::request::{Entity, ListContent, ListItem, Request, Response};
use crate::schema::column::{INDEXED_ITEMS_MAX, OVERFLOW};
use crate::schema::{Document, included, index};

/// Most entries in one request.
const ENTRIES_MAX: usize = 1_000;
/// Entities that are read together before their size is known.
const FIRST_READS: usize = 8;
/// Most entities that are read together.
const READS_MAX: usize = 32;
/// A page ends after this many candidates that do not match.
const SKIPPED_MAX: u64 = 100_000;

/// Asks the directory for a service's schema and the state of its indexes.
pub async fn index_state<R: Reader>(reader: &mut R, service: &str) -> Result<IndexState, Failure<R::Error>> {
    let service = service.to_owned();
    match reader
        .ask(Request::ShowIndexes {
            service: service.clone(),
        })
        .await
    {
        Ok(Response::Indexes(state)) => Ok(*state),
        Ok(other) => Err(Failure::Unexpected(other.into())),
        Err(error) => Err(Failure::Read(error)),
    }
}

/// Returns one page of a query.
pub async fn run<R: Reader>(reader: &mut R, query: &Query) -> Result<QueryPage, Failure<R::Error>> {
    let mut unconfirmed = None;
    if let Some(cached) = reader.cache().and_then(|(cache, now)| cache.get(&query.service, now)) {
        let result = run_with(reader, query, &cached.state).await;
        // A refusal may come from an outdated state, and a timeout cannot.
        let is_final = match &result {
            Ok(found) => is_current(reader, &query.service, &cached, found).await,
            Err(Failure::Read(error)) => R::code(error).is_none(),
            Err(_) => false,
        };
        if is_final {
            return result;
        }
        unconfirmed = Some((cached.state, result));
    }
    let state = index_state(reader, &query.service).await?;
    let result = match unconfirmed {
        Some((cached, result)) if *cached == state => result,
        _ => run_with(reader, query, &state).await,
    };
    // Names of services that do not exist must not fill the cache.
    if let Some((cache, now)) = reader.cache().filter(|_| result.is_ok() || state.schema.is_some()) {
        cache.put(&query.service, state, now);
    }
    result
}

/// Whether a shard of the service has the cached schema. It asks a shard that the page has needed anyway, if there is one.
async fn is_current<R: Reader>(reader: &mut R, service: &str, cached: &Cached, found: &QueryPage) -> bool {
    let key = found.items.first().map_or(&cached.recent_key, |item| &item.key);
    if let Some((cache, _)) = reader.cache() {
        cache.note_key(service, key);
    }
    let (service, key) = (service.to_owned(), key.clone());
    let revision = cached.state.schema.as_ref().map_or(0, |schema| schema.revision);
    reader.ask_briefly(Request::SchemaRevision { service, key }).await == Some(Response::SchemaRevision(revision))
}

async fn run_with<R: Reader>(
    reader: &mut R,
    query: &Query,
    state: &IndexState,
) -> Result<QueryPage, Failure<R::Error>> {
    let found = page(reader, query, state).await?;
    if found.items.is_empty() && found.next.is_none() && query.resume.is_none() {
        check_other_reading(reader, query, state).await?;
    }
    Ok(found)
}

/// `name='a'` looks for a text with quotes. That is an error if it finds nothing, and the text without them would.
async fn check_other_reading<R: Reader>(
    reader: &mut R,
    query: &Query,
    state: &IndexState,
) -> Result<(), Failure<R::Error>> {
    let is_plain = |text: &String| {
        !text.contains(['\'', '"']) && !text.contains("==") && !text.contains("= ") && !text.ends_with(' ')
    };
    let schema = state.schema.as_ref().filter(|_| !query.conditions.iter().all(is_plain));
    let Some(schema) = schema.and_then(|text| text.parse().ok()) else {
        return Ok(());
    };
    let (mut other, mut error) = (query.clone().limit(1), None);
    for text in &mut other.conditions {
        if let Some([literal, usual]) = two_readings(text, &schema) {
            error = Some(format!(
                "`{text:.100}` is ambiguous; write `{usual:.100}`, or `{literal:.100}`, which finds nothing"
            ));
            *text = usual;
        }
    }
    match error {
        Some(error) if !page(reader, &other, state).await?.items.is_empty() => Err(Failure::Invalid(error)),
        _ => Ok(()),
    }
}

async fn page<R: Reader>(reader: &mut R, query: &Query, state: &IndexState) -> Result<QueryPage, Failure<R::Error>> {
    let plan = Plan::new(query, state, R::TOKEN_PREFIX)?;
    let name = &plan.access.service;
    if plan.access.is_unbuilt && !query.allow_partial {
        return Err(Failure::Unbuilt(format!(
            "{name} is not built yet: the cluster is building it, so retry later"
        )));
    }
    if plan.access.has_list {
        check_overflow(reader, &plan, &query.service).await?;
    }
    let limit = query.limit.max(1) as usize;
    let mut candidates = Candidates::new(plan.resume.clone(), plan.access.backward, limit, R::PAGE_BYTES);
    let mut entries = Entries::new(&plan, plan.entries());
    // During a rebuild, an entry may hold the fields of an earlier definition.
    let trusts_entries = query.index_only.is_some() && !plan.access.is_unbuilt;
    let mut seen = BTreeSet::new();
    let (mut taken, mut skipped, mut largest, mut unsorted) = (0, 0, 0, 0);
    // All matches before this cut have been found.
    let mut cut = entries.cut();
    while !entries.unread.is_empty() {
        // Exactly a page at first. Then ever more, because the conditions have turned out to be selective.
        let wanted = if taken < limit {
            limit - taken
        } else {
            taken - limit + FIRST_READS
        };
        let reads = R::PAGE_BYTES
            .checked_div(largest)
            .map_or(FIRST_READS, |fit| fit.clamp(1, READS_MAX));
        let batch = entries.take(reader, wanted, reads).await?;
        taken += batch.len();
        let (mut items, mut keys, mut unmatched) = (Vec::new(), Vec::new(), BTreeSet::new());
        for entry in &batch {
            if let Some(key) = plan.candidate(&entry.key).filter(|&key| seen.insert(key.to_owned())) {
                match trusts_entries.then(|| entry_item(key, entry)).flatten() {
                    Some(item) => items.push(item),
                    None => keys.push(key.to_owned()),
                }
                unmatched.extend(is_live(entry).then_some(key));
            }
        }
        unsorted += items.len() + keys.len();
        for (key, mut entity) in reader.get_all(&query.service, keys).await.map_err(Failure::Read)? {
            largest = largest.max(entity.document.len());
            if query.index_only.is_some() {
                let whole = Document::parse(&entity.document).unwrap_or_else(|_| Document::empty());
                let part = included::project(plan.access.included.iter().map(String::as_str), &whole).encode();
                (entity.document, entity.expires_ms) = (part, None);
            }
            items.push(list_item(key, entity));
        }
        for item in items {
            if let Some(rank) = plan.rank(&item.key, &item.document) {
                unmatched.remove(item.key.as_str());
                candidates.add(rank, item);
            }
        }
        skipped += unmatched.len() as u64;
        let previous = std::mem::replace(&mut cut, entries.cut());
        if let Some(cut) = cut.as_ref().filter(|_| cut != previous) {
            unsorted = 0;
            let should_end = skipped >= SKIPPED_MAX || reader.is_late();
            if candidates.is_complete_at(cut) || should_end && candidates.advances_to(cut) {
                break;
            }
        } else if unsorted > SORTED_MAX {
            return Err(Failure::Invalid(format!(
                "sort: {name} does not have the order `{}`, and more than {SORTED_MAX} entities would have to be sorted; \
                 add an index that lists the fields compared with `=` and then the sort fields",
                query.sort
            )));
        }
    }
    let (items, end) = candidates.finish(cut);
    let next = end.map(|cut| format!("{}{}", R::TOKEN_PREFIX, plan.token(&cut)));
    let scope = plan.scope(query);
    Ok(QueryPage {
        items,
        next: next.map(|token| listing::bind(token, &scope)),
        skipped,
        is_partial: plan.access.is_unbuilt,
    })
}

/// Fails if the index lacks an entity because its list is too long.
async fn check_overflow<R: Reader>(reader: &mut R, plan: &Plan, service: &str) -> Result<(), Failure<R::Error>> {
    let mut entries = Entries::new(plan, starting_with(&index::prefix(OVERFLOW)));
    while !entries.unread.is_empty() {
        if let Some(entry) = entries
            .take(reader, READS_MAX, READS_MAX)
            .await?
            .into_iter()
            .find(is_live)
        {
            return Err(Failure::Invalid(format!(
                "{} is incomplete: the list of {service}/{} has more than {INDEXED_ITEMS_MAX} items; shorten it",
                plan.access.service,
                index::entity_of(&entry.key).unwrap_or_default()
            )));
        }
    }
    Ok(())
}

/// A range of entries, read in the plan's direction across shards.
struct Entries<'p> {
    plan: &'p Plan,
    /// The keys that were not taken yet, including those in `fetched`.
    unread: Range<Vec<u8>>,
    fetched: VecDeque<ListItem>,
    /// Where to continue after `fetched`.
    next: Option<Vec<u8>>,
}

impl<'p> Entries<'p> {
    fn new(plan: &'p Plan, unread: Range<Vec<u8>>) -> Self {
        Self {
            plan,
            unread,
            fetched: VecDeque::new(),
            next: None,
        }
    }

    /// Takes up to `count` entries. If none is at hand, it first fetches up to `wanted`.
    async fn take<R: Reader>(
        &mut self,
        reader: &mut R,
        wanted: usize,
        count: usize,
    ) -> Result<Vec<ListItem>, Failure<R::Error>> {
        let backward = self.plan.access.backward;
        if self.fetched.is_empty() {
            let request = Request::List {
                from: self.plan.position(&self.unread.start),
                to: self.plan.position(&self.unread.end),
                limit: wanted.min(ENTRIES_MAX) as u32,
                content: ListContent::Candidates { backward },
            };
            match reader.ask(request).await.map_err(Failure::Read)? {
                Response::Listed { items, next } => {
                    self.fetched = items.into();
                    self.next = next.and_then(|next| self.plan.key_of(&next.0));
                }
                other => return Err(Failure::Unexpected(other.into())),
            }
        }
        let batch: Vec<ListItem> = self.fetched.drain(..count.min(self.fetched.len())).collect();
        let edge = match (self.fetched.front(), batch.last()) {
            (Some(_), Some(last)) if backward => Some(last.key.clone().into_bytes()),
            (Some(following), _) => Some(following.key.clone().into_bytes()),
            (None, _) => self.next.take(),
        };
        match edge {
            Some(edge) if backward => self.unread.end = edge,
            Some(edge) => self.unread.start = edge,
            None => self.unread = Range::default(),
        }
        Ok(batch)
    }

    /// The cut before the ranks of all unread entries. There is none at the end, or if the index has another order.
    fn cut(&self) -> Option<Vec<u8>> {
        let ranks = self
            .plan
            .cover(self.unread.clone())
            .filter(|_| !self.unread.is_empty())?;
        Some(if self.plan.access.backward {
            ranks.end
        } else {
            ranks.start
        })
    }
}

/// See [`ListContent::Candidates`].
fn is_live(entry: &ListItem) -> bool {
    entry.bytes > 0
}

/// The entity as its entry has it, if the entry holds fields.
fn entry_item(key: &str, entry: &ListItem) -> Option<ListItem> {
    let included::Included {
        version,
        updated_ms,
        fields,
    } = included::decode_entry(&entry.document)?;
    Some(ListItem {
        key: key.to_owned(),
        version,
        updated_ms,
        bytes: fields.len() as u32,
        document: entry.document.slice_ref(fields),
        expires_ms: None,
        extras: None,
    })
}

fn list_item(key: String, entity: Entity) -> ListItem {
    ListItem {
        key,
        version: entity.version,
        updated_ms: entity.updated_ms,
        bytes: entity.document.len() as u32,
        document: entity.document,
        expires_ms: entity.expires_ms,
        extras: None,
    }
}
