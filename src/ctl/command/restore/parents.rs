//! Keeps a restore from linking a child to a deleted parent.
use std::collections::HashSet;

use bytes::Bytes;

use crate::link::is_deleted;
use isx_client::{Client, ClientError};
use isx_protocol::key::Position;
use isx_protocol::schema::{Document, ParentRelation};
use isx_protocol::schema::{OnDelete, Schema};

#[derive(Default)]
pub(super) struct Parents {
    /// The current service's relations to parents, and whether each parent deletes its children.
    pub(super) relations: Vec<(ParentRelation, bool)>,
    /// Parents that a plan would have created by now.
    pub(super) planned: HashSet<Position>,
}

impl Parents {
    /// Detaches a child from its deleted parents, as their deletes did. The error names one that would have deleted it.
    pub(super) async fn leave_deleted(
        &self,
        client: &Client,
        document: &mut Bytes,
    ) -> Result<Result<(), String>, ClientError> {
        for (ParentRelation { field, service }, cascades) in &self.relations {
            let Ok(mut child) = Document::parse(document) else {
                break;
            };
            if let Some(key) = child.text(field).map(String::from)
                && !self.planned.contains(&Position::new(service, &key))
                && is_deleted(client, service, &key).await?
            {
                if *cascades {
                    return Ok(Err(format!("{service}/{key}")));
                }
                child.remove(field);
                *document = child.encode();
            }
        }
        Ok(Ok(()))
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
