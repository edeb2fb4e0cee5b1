//! `list`: entities in key order, or the result of a query. `--sort` and `--filter` apply to all entities, not to one page.
use serde_json::json;

use super::read::{field_of, listing};
use crate::command::index::{lag_json, lag_text};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::order::Paging;
use crate::render::table::{Listing, Rows};
use isx_client::{Client, ClientError, ListQuery, Query};
use isx_protocol::id::base32;
use isx_protocol::listing::{bind, unbind};
use isx_protocol::predicate::{self, Predicate};
use isx_protocol::request::ListItem;
use isx_protocol::schema::index;

pub(super) const DEFAULT_LIMIT: u32 = 100;
/// Entities in one request, when this program filters or sorts them.
const SCAN_PAGE: u32 = 1_000;
/// Starts the continuation of a list that this program sorts. The sort key of the last row follows.
const SORTED: &str = "s-";

pub(super) async fn run(env: &Environment, query: Query, fields: &[String]) -> Ended {
    for condition in &query.conditions {
        // What is wrong with a value depends on the schema, which the query checks.
        if predicate::split(condition).is_err() {
            Predicate::parse_all(condition).map_err(|why| CtlError::new(exit::USAGE, format!("--where: {why}")))?;
        }
    }
    let client = env.connect().await?;
    let ended = list(env, &client, query, fields).await;
    client.close().await;
    ended
}

async fn list(env: &Environment, client: &Client, mut query: Query, fields: &[String]) -> Ended {
    query.allow_partial = true;
    if let Some(sort) = &env.global.sort {
        query.sort = sort_for_query(client, &query, sort, fields).await?.unwrap_or_default();
    }
    let (limit, service) = (query.limit, query.service.clone());
    let sorts_here = env.global.sort.is_some() && query.sort.is_empty();
    // The cluster's continuations know nothing of what this program does to the rows.
    let scope = match (sorts_here, &env.global.filter[..]) {
        (false, []) => String::new(),
        (false, filters) => format!("{filters:?}"),
        (true, filters) => {
            let Query {
                prefix,
                from,
                to,
                conditions,
                ..
            } = &query;
            format!(
                "{:?}",
                (filters, &env.global.sort, &service, prefix, from, to, conditions)
            )
        }
    };
    if let Some(token) = query.resume.as_mut().filter(|_| !scope.is_empty()) {
        *token = unbind(token, &scope)
            .ok_or_else(|| ClientError::Continuation(token.clone()))?
            .to_owned();
    }
    let after = query.resume.take_if(|_| sorts_here);
    let mut source = Source {
        env,
        client,
        query,
        fields,
        skipped: 0,
        is_partial: false,
        unseen: fields.iter().collect(),
    };
    // The lag comes first: a change that is committed by then and not counted in it will be found.
    let mut index = None;
    if source.is_query() {
        let name = source.index().await?;
        let lag = client
            .index_lag(&service, index::parts(&name).unwrap_or_default().1)
            .await?;
        index = Some((name, lag));
    }
    let (mut listing, next) = if sorts_here {
        source.sorted(limit, after).await?
    } else {
        source.first(limit).await?
    };
    let next = next.map(|token| bind(token, &scope));
    if let Some((name, lag)) = &index {
        listing.about.extend([
            ("index", json!(name)),
            ("lag", lag_json(lag)),
            ("skipped", json!(source.skipped)),
        ]);
    }
    if let Some(next) = &next {
        listing.about.push(("continue", json!(next)));
        listing.next.push(env.again(&["--continue="], &["--continue", next]));
    }
    listing
        .about
        .extend(index.is_some().then(|| ("complete", json!(!source.is_partial))));
    env.print_listing(&listing)?;
    for path in source.unseen.iter().filter(|_| !listing.is_empty()) {
        env.say(&format!("warning: --fields: no listed entity has `{path}`"));
    }
    if let Some((name, lag)) = &index {
        if source.is_partial {
            env.say_even_if_quiet(&format!(
                "partial: {name} is not built yet, so entities may be missing; the cluster is building it"
            ));
        } else if lag.outstanding > 0 {
            env.say(&format!(
                "{name} is behind: {}; what they bring may be missing",
                lag_text(lag)
            ));
        }
    }
    match listing.next.first().map(|again| format!("there are more: {again}")) {
        Some(text) if limit == DEFAULT_LIMIT => env.say_even_if_quiet(&text),
        Some(text) => env.say(&text),
        None => {}
    }
    Ok(if source.is_partial { exit::PARTLY } else { exit::OK })
}

/// Translates `--sort` for the query engine. Returns `None` if this program sorts by a column instead.
async fn sort_for_query(
    client: &Client,
    query: &Query,
    sort: &str,
    fields: &[String],
) -> Result<Option<String>, CtlError> {
    let (sign, name) = sort.split_at(usize::from(sort.starts_with('-')));
    if ["key", "version", "updated"]
        .iter()
        .any(|column| name.eq_ignore_ascii_case(column))
    {
        return Ok(None);
    }
    let name = name.trim_start_matches('.');
    let columns = || fields.iter().map(|field| field.trim_start_matches('.'));
    let column = columns().find(|column| *column == name);
    let column = column.or_else(|| columns().find(|column| column.eq_ignore_ascii_case(name)));
    let name = column.unwrap_or(name);
    let schema = client.schema_of(&query.service).await?;
    let root = name.split([',', '.', '[']).next().unwrap_or(name);
    if schema.as_ref().and_then(|schema| schema.field(root)).is_none() {
        return Ok(None);
    }
    let sorted = query.clone().sort(format!("{sign}{name}"));
    if column.is_none() {
        return Ok(Some(sorted.sort));
    }
    // A column can be sorted without an index.
    match client.index_for(&sorted).await {
        Ok(_) => Ok(Some(sorted.sort)),
        Err(ClientError::Refused(_) | ClientError::Continuation(_)) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

type Rendered<'s> = (Listing<'s, ListItem>, Option<String>);

struct Source<'s> {
    env: &'s Environment,
    client: &'s Client,
    query: Query,
    fields: &'s [String],
    skipped: u64,
    is_partial: bool,
    /// The `fields` that no entity has had so far.
    unseen: Vec<&'s String>,
}

impl<'s> Source<'s> {
    fn is_query(&self) -> bool {
        !self.query.conditions.is_empty() || !self.query.sort.is_empty() || self.query.index_only.is_some()
    }

    async fn index(&self) -> Result<String, CtlError> {
        let name = self.client.index_for(&self.query).await;
        let advise = |error| match error {
            ClientError::Continuation(_) => CtlError::from(error),
            _ => CtlError::from(error).next("isxctl index list"),
        };
        Ok(name.map_err(advise)?.unwrap_or_default())
    }

    fn listing(&self) -> Listing<'s, ListItem> {
        let mut listing = listing(self.fields);
        listing.is_sorted = !self.query.sort.is_empty();
        listing
    }

    async fn page(&mut self, limit: u32) -> Result<(Vec<ListItem>, Option<String>), CtlError> {
        let query = self.query.clone().limit(limit);
        if self.is_query() {
            let page = self.client.query(&query).await?;
            self.skipped += page.skipped;
            self.is_partial |= page.is_partial;
            self.note_fields(&page.items);
            return Ok((page.items, page.next));
        }
        let plain = ListQuery {
            service: query.service,
            prefix: query.prefix,
            from: query.from,
            to: query.to,
            limit,
            documents: !self.fields.is_empty(),
            resume: query.resume,
        };
        let page = self.client.list(&plain).await?;
        self.note_fields(&page.items);
        Ok((page.items, page.next))
    }

    fn note_fields(&mut self, items: &[ListItem]) {
        let is_absent = |path: &str| items.iter().all(|item| field_of(&item.document, path).is_none());
        self.unseen.retain(|path| is_absent(path.trim_start_matches('.')));
    }

    /// Reads until `limit` rows pass `--filter`.
    async fn first(&mut self, limit: u32) -> Result<Rendered<'s>, CtlError> {
        let mut listing = self.listing();
        let mut size = if self.env.global.filter.is_empty() {
            0
        } else {
            SCAN_PAGE
        };
        loop {
            let left = limit - listing.items().len() as u32;
            let skipped = self.skipped;
            let (items, next) = self.page(size.max(left)).await?;
            if size > left && self.env.keep(&mut self.listing().with(&items), Rows::First(left))? > 0 {
                // A continuation can only follow a whole page, so read a smaller one.
                (size, self.skipped) = (size / 2, skipped);
                continue;
            }
            listing = listing.with(items);
            self.env.keep(&mut listing, Rows::First(limit))?;
            if next.is_none() || listing.items().len() == limit as usize {
                return Ok((listing, next));
            }
            self.query.resume = next;
        }
    }

    /// Reads all rows, and keeps the first `limit` that follow the continuation in the order of `--sort`.
    async fn sorted(&mut self, limit: u32, token: Option<String>) -> Result<Rendered<'s>, CtlError> {
        let (mut listing, mut dropped) = (self.listing(), 0);
        let decode = |token: &str| {
            let json = base32().decode(token.strip_prefix(SORTED)?.as_bytes()).ok()?;
            serde_json::from_slice(&json).ok()
        };
        listing.paging = match token {
            Some(token) => Paging::After(decode(&token).ok_or(ClientError::Continuation(token))?),
            None => Paging::First,
        };
        loop {
            let (items, next) = self.page(SCAN_PAGE.max(limit)).await?;
            listing = listing.with(items);
            dropped += self.env.keep(&mut listing, Rows::First(limit))?;
            self.query.resume = next;
            if self.query.resume.is_none() {
                break;
            }
        }
        let last = self.env.last_sort_key(&listing).filter(|_| dropped > 0);
        Ok((
            listing,
            last.map(|key| format!("{SORTED}{}", base32().encode(json!(key).to_string().as_bytes()))),
        ))
    }
}
