//! Compares the children that a record carries with the stored ones, which they replace.
use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::{Mutex, Semaphore};

use super::affected::{self, Losses};
use super::put::while_reading;
use super::shapes::{Shape, Shapes};
use crate::command::entity::children::schema_of;
use crate::error::CtlError;
use isx_client::{Client, ClientError, ListPage, ListQuery};
use isx_protocol::error::Code;
use isx_protocol::key::KeyOrder;
use isx_protocol::request::{LIST_ITEMS_MAX, Write};
use isx_protocol::schema::{ChildRelation, Document, Schema, document};

/// For each record.
const READS_IN_FLIGHT: usize = 8;
/// For all records together. A page takes about 1 MiB.
const SCANS_IN_FLIGHT: usize = 16;
/// Fewer children than this are read by key.
const SCAN_CHILDREN_MIN: usize = 4;
/// A range scan is worthwhile if at least one in this many of its entities is a child of the record.
const ITEMS_PER_READ: usize = 8;
/// How many entities the scan of a whole service may read for each child that would otherwise be read by key. It is more than
/// `ITEMS_PER_READ`, because later records use these entities too.
const CREDIT_PER_READ: usize = 64;
/// A document counts as one more entity for each time that it has this many bytes.
const BYTES_PER_ITEM: usize = 1024;

pub(super) struct Child<'s> {
    pub(super) relation: &'s ChildRelation,
    pub(super) key: Option<String>,
    document: String,
}

pub(super) fn carried<'s>(record: &[u8], schema: &'s Schema) -> Vec<Child<'s>> {
    let Some(Ok(parent)) = (!schema.children.is_empty()).then(|| Document::parse(record)) else {
        return Vec::new();
    };
    let of_relation = |relation: &'s ChildRelation| {
        let list = parent
            .field(&relation.field)
            .and_then(|list| document::items(list).ok());
        list.into_iter().flatten().map(move |child| {
            let fields = Document::parse(child.as_bytes()).ok();
            Child {
                relation,
                key: fields.and_then(|fields| fields.text(&relation.key).map(String::from)),
                document: child.to_owned(),
            }
        })
    };
    schema.children.iter().flat_map(of_relation).collect()
}

/// False if the service has no entities. A first import then reads no children.
async fn may_exist(client: &Client, service: &str) -> bool {
    let query = ListQuery {
        service: service.to_owned(),
        limit: 1,
        ..ListQuery::default()
    };
    let first = client.list(&query).await;
    !first.is_ok_and(|page| page.items.is_empty() && page.next.is_none())
}

/// Reads stored children: by range scans while their keys are adjacent, and otherwise by one scan of their whole service. That scan
/// advances in proportion to the import, so a small import does not read a large service. What it has not reached is read by key.
///
/// A scan that fails is no error. It may have met a shard, or the limit of the user's scope, that holds none of the file's children.
pub(super) struct StoredChildren {
    client: Client,
    services: Vec<ChildService>,
    scans: Semaphore,
}

struct ChildService {
    schema: Schema,
    /// False for a hashed service, and after a scan that failed or returned mostly other entities.
    should_scan: AtomicBool,
    /// How many entities `whole` may have read. Records add to it before they wait for the lock.
    credit: AtomicUsize,
    whole: Mutex<WholeScan>,
}

struct WholeScan {
    shapes: Shapes,
    spent: usize,
    state: ScanState,
}

enum ScanState {
    /// With the continuation token, after the first page.
    Open(Option<String>),
    Complete,
    /// The scan failed, or its memory is full.
    Stopped,
}

impl StoredChildren {
    /// `None` if the children's services have no entities.
    pub(super) async fn find(client: &Client, parent: Option<&Schema>) -> Result<Option<Self>, CtlError> {
        let (mut services, relations) = (Vec::new(), parent.map_or(&[][..], |parent| &parent.children));
        for ChildRelation { service, .. } in relations {
            if may_exist(client, service).await
                && let Some(schema) = schema_of(client, service).await?
            {
                let mut ranges = client.cached_map().shards.into_iter().map(|shard| shard.range);
                let is_ordered = ranges.any(|range| range.service() == service && range.order() == KeyOrder::Ordered);
                services.push(ChildService {
                    schema,
                    should_scan: is_ordered.into(),
                    credit: 0.into(),
                    whole: Mutex::new(WholeScan {
                        shapes: Shapes::new(relations.len()),
                        spent: 0,
                        state: ScanState::Open(None),
                    }),
                });
            }
        }
        Ok((!services.is_empty()).then(|| Self {
            client: client.clone(),
            services,
            scans: Semaphore::new(SCANS_IN_FLIGHT),
        }))
    }

    /// Names a path once for each child, as in `lines[].price`. Children that the user may not read are left out.
    pub(super) async fn losses(&self, parent: &Write, mut children: Vec<Child<'_>>) -> Result<Losses, ClientError> {
        let mut all = Losses::default();
        children.retain(|child| child.key.is_some());
        children.sort_by(|a, b| a.key.cmp(&b.key));
        for service in &self.services {
            let is_here = |child: &&Child<'_>| child.relation.service == service.schema.service;
            let mut unread = VecDeque::from_iter(children.iter().filter(is_here));
            while unread.len() >= SCAN_CHILDREN_MIN && service.should_scan.load(Ordering::Relaxed) {
                all.append(self.scan(parent, &mut unread, service).await);
            }
            if !unread.is_empty() {
                all.append(self.look_up(parent, &mut unread, service).await);
            }
            let mut reads = FuturesUnordered::new();
            // A read's future takes kilobytes, so it is made only when it can start.
            for child in unread {
                if reads.len() == READS_IN_FLIGHT {
                    all.append(reads.try_next().await?.unwrap_or_default());
                }
                reads.push(self.read(parent, child, &service.schema));
            }
            while let Some(losses) = reads.try_next().await? {
                all.append(losses);
            }
        }
        Ok(all)
    }

    /// Reads one page, and removes the children that it covers from `unread`, which is in key order.
    async fn scan(&self, parent: &Write, unread: &mut VecDeque<&Child<'_>>, service: &ChildService) -> Losses {
        let (_permit, mut all) = (self.scans.acquire().await, Losses::default());
        let (Some(first), Some(last), true) = (
            unread.front(),
            unread.back(),
            service.should_scan.load(Ordering::Relaxed),
        ) else {
            return all;
        };
        let query = ListQuery {
            service: service.schema.service.clone(),
            from: first.key().to_owned(),
            // The bound right after a key, as in `Position::successor`.
            to: Some(format!("{}\u{1}", last.key())),
            documents: true,
            ..ListQuery::default()
        };
        let Ok(page) = self.client.list(&query).await else {
            service.should_scan.store(false, Ordering::Relaxed);
            return all;
        };
        let is_covered =
            |key: &str| page.next.is_none() || page.items.last().is_some_and(|last| key <= last.key.as_str());
        let covered = unread.partition_point(|child| is_covered(child.key()));
        for child in unread.drain(..covered) {
            if let Ok(index) = page.items.binary_search_by(|item| item.key.as_str().cmp(child.key())) {
                let old = &page.items[index];
                all.append(child.losses(parent, &old.document, old.expires_ms, &service.schema));
            }
        }
        if covered == 0 || page.items.len() > covered * ITEMS_PER_READ {
            service.should_scan.store(false, Ordering::Relaxed);
        }
        all
    }

    /// Advances the scan of the whole service, and removes the children that it covers from `unread`.
    async fn look_up(&self, parent: &Write, unread: &mut VecDeque<&Child<'_>>, service: &ChildService) -> Losses {
        let (schema, credit) = (&service.schema, &service.credit);
        credit.fetch_add(unread.len() * CREDIT_PER_READ, Ordering::Relaxed);
        let mut whole = service.whole.lock().await;
        while let ScanState::Open(resume) = &whole.state
            && whole.spent + LIST_ITEMS_MAX as usize <= credit.load(Ordering::Relaxed)
        {
            let query = ListQuery {
                service: schema.service.clone(),
                documents: true,
                resume: resume.clone(),
                ..ListQuery::default()
            };
            whole.state = match self.client.list(&query).await {
                Ok(page) => whole.take(page, &parent.service, schema),
                Err(_) => ScanState::Stopped,
            };
        }
        let mut all = Losses::default();
        unread.retain(|child| match whole.shapes.get(child.key(), &parent.key) {
            Some((old, is_moved)) => {
                all.append(child.compare(&parent.service, &old.document, old.expires, is_moved, schema));
                false
            }
            None => !matches!(whole.state, ScanState::Complete),
        });
        all
    }

    async fn read(&self, parent: &Write, child: &Child<'_>, schema: &Schema) -> Result<Losses, ClientError> {
        match self.client.get(&schema.service, child.key()).await {
            Ok(Some(old)) => Ok(child.losses(parent, &old.document, old.expires_ms, schema)),
            Err(error) if !is_unreadable(&error) => Err(while_reading(error, "child", &schema.service, child.key())),
            _ => Ok(Losses::default()),
        }
    }
}

impl WholeScan {
    fn take(&mut self, page: ListPage, parent_service: &str, schema: &Schema) -> ScanState {
        let link = link_field(schema, parent_service);
        for item in &page.items {
            self.spent += 1 + item.document.len() / BYTES_PER_ITEM;
            let document = Document::parse(&item.document).unwrap_or_else(|_| Document::empty());
            let parent = link.and_then(|field| document.text(field));
            let shape = Shape::of(&document, item.expires_ms.is_some(), schema);
            if !self.shapes.insert(&item.key, parent.as_deref(), shape) {
                return ScanState::Stopped;
            }
        }
        page.next
            .map_or(ScanState::Complete, |next| ScanState::Open(Some(next)))
    }
}

/// The field of a child that holds its parent's key.
fn link_field<'s>(child: &'s Schema, parent_service: &str) -> Option<&'s str> {
    child.parent_field(parent_service).map(|link| link.field.as_str())
}

fn is_unreadable(error: &ClientError) -> bool {
    match error {
        ClientError::Refused(error) => matches!(error.code, Code::Forbidden | Code::NoService | Code::BadRequest),
        _ => matches!(error, ClientError::Encode(_)),
    }
}

impl Child<'_> {
    fn key(&self) -> &str {
        self.key.as_deref().unwrap_or_default()
    }

    fn losses(&self, parent: &Write, old: &[u8], expires_ms: Option<u64>, schema: &Schema) -> Losses {
        let link = link_field(schema, &parent.service);
        let old_parent = link.and_then(|field| Some(Document::parse(old).ok()?.text(field)?.into_owned()));
        let is_moved = old_parent.is_some_and(|old| old != parent.key);
        self.compare(&parent.service, old, expires_ms.is_some(), is_moved, schema)
    }

    fn compare(&self, parent_service: &str, old: &[u8], expires: bool, is_moved: bool, schema: &Schema) -> Losses {
        let (field, new) = (&self.relation.field, self.document.as_bytes());
        let mut removed = affected::removed(old, new, expires, Some(schema));
        removed.retain(|path| link_field(schema, parent_service) != Some(path));
        let in_list = |paths: Vec<String>| Vec::from_iter(paths.iter().map(|path| format!("{field}[].{path}")));
        Losses {
            removed: in_list(removed),
            retyped: in_list(affected::retyped(old, new)),
            moved: Vec::from_iter(is_moved.then(|| field.clone())),
        }
    }
}

/// Gives each child without a key one that follows from its parent's key and its place, so that a second import finds the same
/// children. `None` if all have keys.
pub(super) fn with_keys(parent: &str, key: &str, schema: &Schema) -> Option<bytes::Bytes> {
    if schema.children.is_empty() {
        return None;
    }
    let (mut parent, mut is_changed) = (Document::parse(parent.as_bytes()).ok()?, false);
    for relation in &schema.children {
        let Some(items) = parent
            .field(&relation.field)
            .and_then(|list| isx_protocol::schema::document::items(list).ok())
        else {
            continue;
        };
        let mut lacked_key = false;
        let keyed = Vec::from_iter(items.iter().zip(1..).map(|(item, place): (_, u32)| {
            match Document::parse(item.as_bytes()) {
                Ok(mut child) if child.field(&relation.key).is_none_or(|key| key == "null") => {
                    lacked_key = true;
                    let key = format!("{key}:{}:{place}", relation.field);
                    child.set(&relation.key, serde_json::Value::from(key).to_string());
                    String::from_utf8_lossy(&child.encode()).into_owned()
                }
                _ => item.to_string(),
            }
        }));
        if lacked_key {
            parent.set(&relation.field, format!("[{}]", keyed.join(",")));
            is_changed = true;
        }
    }
    is_changed.then(|| parent.encode())
}
