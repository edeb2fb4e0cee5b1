//! Entities with a value in an indexed field: `GET /v1/{service}?where=FIELD=VALUE`.
use hyper::StatusCode;

use super::Node;
use super::call::Call;
use super::entity::unexpected;
use super::problem::Problem;
use isx_protocol::request::{ListItem, Request, Response};
use isx_protocol::schema::wanted::Wanted;
use isx_protocol::schema::{Schema, index};

/// A value, and the index that has it.
pub(super) struct Find {
    service: String,
    /// The index's name as a service.
    pub(super) index: String,
    wanted: Wanted,
}

impl Find {
    /// Refuses a field without an index, and an index that is not built: it would leave entities out.
    pub(super) async fn new(call: &mut Call<'_, impl Node>, service: &str, condition: &str) -> Result<Self, Problem> {
        let wrong = |text: String| Problem::request(StatusCode::BAD_REQUEST, text);
        let (name, value) = condition
            .split_once('=')
            .ok_or_else(|| wrong("`where` takes FIELD=VALUE".to_owned()))?;
        let records = match call
            .look(Request::ShowSchemas {
                service: Some(service.to_owned()),
            })
            .await?
        {
            Response::Schemas(records) => records,
            other => return Err(unexpected(&other)),
        };
        let schema = records.first().and_then(|newest| newest.schema.parse().ok());
        let field = schema.iter().flat_map(Schema::indexes).find(|field| field.name == name);
        let field = field.ok_or_else(|| {
            wrong(format!(
                "there is no index over `{name}` of {service}; see `isxctl index list`"
            ))
        })?;
        let (wanted, index) = (
            Wanted::new(field, value).map_err(wrong)?,
            index::service_of(service, name),
        );
        match call.look(Request::Map).await? {
            Response::Map(map) if map.policy.unbuilt.contains(&index) => Err(Problem::request(
                StatusCode::CONFLICT,
                format!("{index} is not built yet: isxctl index rebuild {index}"),
            )),
            Response::Map(_) => Ok(Self {
                service: service.to_owned(),
                index,
                wanted,
            }),
            other => Err(unexpected(&other)),
        }
    }

    /// The key of an entity's entry.
    pub(super) fn entry(&self, key: &str) -> String {
        index::entry_key(&self.wanted.written, key)
    }

    /// The entity that an entry names, if it still has the value.
    pub(super) async fn entity(
        &self,
        call: &mut Call<'_, impl Node>,
        entry: &str,
    ) -> Result<Option<ListItem>, Problem> {
        let Some(key) = index::entity_of(entry) else {
            return Ok(None);
        };
        let entity = match call
            .ask(Request::Get {
                service: self.service.clone(),
                key: key.to_owned(),
            })
            .await?
        {
            Response::Entity(entity) => entity.filter(|entity| self.wanted.is_in(&entity.document)),
            other => return Err(unexpected(&other)),
        };
        if entity.is_none() {
            call.drop_latest();
        }
        Ok(entity.map(|entity| ListItem {
            key: key.to_owned(),
            version: entity.version,
            updated_ms: entity.updated_ms,
            bytes: entity.document.len() as u32,
            document: entity.document,
            expires_ms: entity.expires_ms,
        }))
    }
}
