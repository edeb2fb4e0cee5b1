//! Compares the children that a record carries with the stored ones, which they replace.
use futures_util::TryStreamExt as _;
use futures_util::stream::FuturesUnordered;

use super::affected::{self, Losses};
use isx_client::{Client, ClientError, ListQuery};
use isx_protocol::error::Code;
use isx_protocol::request::Write;
use isx_protocol::schema::{ChildRelation, Document, Schema, document};

/// For each record.
const READS_IN_FLIGHT: usize = 8;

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
pub(super) async fn may_exist(client: &Client, service: &str) -> bool {
    let query = ListQuery {
        service: service.to_owned(),
        limit: 1,
        ..ListQuery::default()
    };
    let first = client.list(&query).await;
    !first.is_ok_and(|page| page.items.is_empty() && page.next.is_none())
}

/// Names a path once for each child, as in `lines[].price`. Children that the user may not read are left out.
pub(super) async fn losses(
    client: &Client,
    parent: &Write,
    children: Vec<Child<'_>>,
    schemas: &[Schema],
) -> Result<Losses, ClientError> {
    let (mut reads, mut all) = (FuturesUnordered::new(), Losses::default());
    // A read's future takes kilobytes, so it is made only when it can start.
    for child in children {
        if reads.len() == READS_IN_FLIGHT {
            all.append(reads.try_next().await?.unwrap_or_default());
        }
        reads.push(compare(client, parent, child, schemas));
    }
    while let Some(losses) = reads.try_next().await? {
        all.append(losses);
    }
    Ok(all)
}

async fn compare(client: &Client, parent: &Write, child: Child<'_>, schemas: &[Schema]) -> Result<Losses, ClientError> {
    let ChildRelation { field, service, .. } = child.relation;
    let (Some(key), Some(schema)) = (&child.key, schemas.iter().find(|schema| schema.service == *service)) else {
        return Ok(Losses::default());
    };
    let old = match client.get(service, key).await {
        Ok(Some(old)) => old,
        Ok(None) | Err(ClientError::Encode(_)) => return Ok(Losses::default()),
        Err(ClientError::Refused(error))
            if matches!(error.code, Code::Forbidden | Code::NoService | Code::BadRequest) =>
        {
            return Ok(Losses::default());
        }
        Err(error) => return Err(error),
    };
    let link = schema.parents.iter().find(|link| link.service == parent.service);
    let old_parent = link.and_then(|link| Some(Document::parse(&old.document).ok()?.text(&link.field)?.into_owned()));
    let mut removed = affected::removed(&old, child.document.as_bytes(), false, Some(schema));
    removed.retain(|path| link.is_none_or(|link| link.field != *path));
    let in_list = |paths: Vec<String>| Vec::from_iter(paths.iter().map(|path| format!("{field}[].{path}")));
    Ok(Losses {
        removed: in_list(removed),
        retyped: in_list(affected::retyped(&old.document, child.document.as_bytes())),
        moved: Vec::from_iter(old_parent.filter(|old| *old != parent.key).map(|_| field.clone())),
    })
}
