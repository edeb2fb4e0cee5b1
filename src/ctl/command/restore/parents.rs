//! Keeps a restore from linking a child to a deleted parent whose cascade would then delete it.
use std::collections::HashSet;

use isx_client::{Client, ClientError};
use isx_protocol::key::Position;
use isx_protocol::schema::{Document, OnDelete, ParentRelation, Schema};

use crate::link::is_deleted;

#[derive(Default)]
pub(super) struct Parents {
    /// The current service's relations to parents that delete their children.
    pub(super) cascading: Vec<ParentRelation>,
    /// Parents that a plan would have created by now.
    pub(super) planned: HashSet<Position>,
}

impl Parents {
    /// The name of a deleted parent that a child's document refers to.
    pub(super) async fn deleted(&self, client: &Client, document: &[u8]) -> Result<Option<String>, ClientError> {
        for ParentRelation { field, service } in &self.cascading {
            let key = Document::parse(document)
                .ok()
                .and_then(|child| Some(child.text(field)?.into_owned()));
            if let Some(key) = key
                && !self.planned.contains(&Position::new(service, &key))
                && is_deleted(client, service, &key).await?
            {
                return Ok(Some(format!("{service}/{key}")));
            }
        }
        Ok(None)
    }
}

/// The services whose entities are deleted with their parent in this one.
pub(super) fn cascades_to(schema: &Schema) -> impl Iterator<Item = &str> {
    let cascades = schema
        .children
        .iter()
        .filter(|relation| relation.on_delete == OnDelete::Cascade);
    cascades.map(|relation| relation.service.as_str())
}
