//! `list`: entities in key order, or the result of a query. `--sort` and `--filter` apply to all entities, not to one page.
use serde_json::json;

use super::read::listing;
use crate::command::index::{lag_json, lag_text, unbuilt_advice};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::table::{Listing, Rows};
use isx_client::{Client, ClientError, ListQuery, Query};
use isx_protocol::predicate;
use isx_protocol::request::ListItem;
use isx_protocol::schema::index;

pub(super) const DEFAULT_LIMIT: u32 = 100;
/// Entities in one request, when this program filters or sorts them.
const SCAN_PAGE: u32 = 1_000;
/// Starts the continuation of a list that this program sorts. The number of rows to skip follows.
const OFFSET: &str = "s-";

pub(super) async fn run(env: &Environment, query: Query, fields: &[String]) -> Ended {
    for condition in &query.conditions {
        predicate::split(condition).map_err(|why| CtlError::new(exit::USAGE, format!("--where: {why}")))?;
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
    let mut source = Source {
        env,
        client,
        query,
        fields,
        skipped: 0,
        is_partial: false,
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
    let (mut listing, next) = if env.global.sort.is_some() && source.query.sort.is_empty() {
        source.sorted(limit).await?
    } else {
        source.first(limit).await?
    };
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
    if let Some((name, lag)) = &index {
        if source.is_partial {
            let advice = unbuilt_advice(name, client.index_state(&service).await?.level);
            env.say_even_if_quiet(&format!(
                "partial: {name} is not built yet, so entities may be missing; {advice}"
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
    let Some(field) = schema.as_ref().and_then(|schema| schema.field(root)) else {
        return Ok(None);
    };
    let sorted = query.clone().sort(format!("{sign}{name}"));
    if column.is_none() {
        return Ok(Some(sorted.sort));
    }
    // A column can be sorted without an index, and with the entities that the field's own index leaves out.
    let may_omit = query.conditions.is_empty() && field.index && !field.required && field.default.is_none();
    match client.index_for(&sorted).await {
        Ok(_) if !may_omit => Ok(Some(sorted.sort)),
        Ok(_) | Err(ClientError::Refused(_) | ClientError::Continuation(_)) => Ok(None),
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
}

impl<'s> Source<'s> {
    fn is_query(&self) -> bool {
        !self.query.conditions.is_empty() || !self.query.sort.is_empty()
    }

    async fn index(&self) -> Result<String, CtlError> {
        let mut query = self.query.clone();
        query.resume.take_if(|token| token.starts_with(OFFSET));
        let name = self.client.index_for(&query).await;
        Ok(name
            .map_err(|error| CtlError::from(error).next("isxctl index list"))?
            .unwrap_or_default())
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
        Ok((page.items, page.next))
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

    /// Reads all rows, and keeps the first `limit` in the order of `--sort`.
    async fn sorted(&mut self, limit: u32) -> Result<Rendered<'s>, CtlError> {
        let offset: u32 = match self.query.resume.take_if(|token| token.starts_with(OFFSET)) {
            Some(token) => token[OFFSET.len()..]
                .parse()
                .map_err(|_| ClientError::Continuation(token.clone()))?,
            None => 0,
        };
        let end = offset.saturating_add(limit);
        let (mut listing, mut dropped) = (self.listing(), 0);
        loop {
            let (items, next) = self.page(SCAN_PAGE.max(end)).await?;
            listing = listing.with(items);
            dropped += self.env.keep(&mut listing, Rows::First(end))?;
            self.query.resume = next;
            if self.query.resume.is_none() {
                break;
            }
        }
        let rows = (listing.items().len() as u32).saturating_sub(offset);
        self.env.keep(&mut listing, Rows::Last(rows))?;
        Ok((listing, (dropped > 0).then(|| format!("{OFFSET}{end}"))))
    }
}
