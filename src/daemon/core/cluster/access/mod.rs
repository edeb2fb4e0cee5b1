//! Enforces the [access list](AccessList) at the node that a caller connects to, and again wherever its request is forwarded.
//!
//! The list travels in the same message as the map, so a node never has a user's token without that user's scope. Checkpoints keep it,
//! so that a node does not readmit anyone by restarting without a quorum.
mod links;
mod redact;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

pub use self::redact::redact;
use isx_protocol::access_list::AccessList;
use isx_protocol::codec;
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::Change;
use isx_protocol::request::Request;
use isx_protocol::schema::Schema;
use isx_protocol::shard_map::ShardMap;
use isx_state::local::local_row;
use isx_state::rows::{State, StateError};

/// A node's copy of the access list.
#[derive(Debug, Default)]
pub(crate) struct AccessControl {
    list: Arc<AccessList>,
    saved_version: u64,
    /// The schemas that scoped writes have needed, with their revisions.
    schemas: BTreeMap<String, (u64, Arc<Schema>)>,
}

fn row() -> Bytes {
    local_row(b"\x03\0access")
}

fn users_row() -> Bytes {
    local_row(b"\x03\0users")
}

impl AccessControl {
    pub(crate) fn load(state: &dyn State) -> Result<Self, StateError> {
        let malformed = |error| StateError::Malformed(format!("access list: {error}"));
        let list = match state.get(&row()).and_then(|list| Ok((list, state.get(&users_row())?))) {
            Ok((Some(row), users)) => {
                let mut list = AccessList::from_row(&row).map_err(malformed)?;
                list.users = users.map(|row| codec::decode(&row)).transpose().map_err(malformed)?;
                list
            }
            // The first map brings it again.
            Ok((None, _)) | Err(StateError::Checksum { .. }) => AccessList::default(),
            Err(error) => return Err(error),
        };
        Ok(Self {
            saved_version: list.version,
            list: Arc::new(list),
            schemas: BTreeMap::new(),
        })
    }

    pub(crate) fn list(&self) -> &Arc<AccessList> {
        &self.list
    }

    pub(crate) fn learn(&mut self, list: &AccessList) {
        if list.version > self.list.version {
            self.list = Arc::new(list.clone());
        }
    }

    pub(crate) fn is_unsaved(&self) -> bool {
        self.saved_version < self.list.version
    }

    /// Adds the list to the checkpoint that begins now. Returns whether it wrote a row.
    pub(crate) fn save(&mut self, state: &mut dyn State) -> bool {
        let is_unsaved = self.is_unsaved();
        if is_unsaved {
            self.saved_version = self.list.version;
            state.put(row(), Some(self.list.to_row()));
            if let Some(users) = &self.list.users {
                state.put(users_row(), Some(codec::encode(users)));
            }
        }
        is_unsaved
    }

    /// Refuses a handler's commit that reaches outside its worker's scope.
    pub(crate) fn check_result(
        &mut self,
        principal: &Principal,
        service: &str,
        commit: &Commit,
        map: &ShardMap,
    ) -> Result<(), WireError> {
        let name = &principal.name;
        let Some(scope) = self.list.scopes.get(name) else {
            return Ok(());
        };
        let checked = requests::check_commit(scope, commit)
            .and_then(|()| links::check_commit(scope, service, commit, map, &mut self.schemas));
        checked.map_err(|why| WireError::new(Code::Forbidden, format!("`{name}` is limited to {scope:.300}: {why}")))
    }

    /// Refuses a removed user, and a request that reaches outside its user's scope.
    pub(crate) fn check(&mut self, principal: &Principal, request: &Request, map: &ShardMap) -> Result<(), WireError> {
        if principal.role == Role::Node {
            return Ok(());
        }
        let name = &principal.name;
        self.list.admit(name, None)?;
        if let Request::Write { write, .. } = request
            && matches!(write.change, Change::Reinstate(_))
            && principal.role < Role::Admin
            && links::schema(&write.service, map, &mut self.schemas)
                .is_ok_and(|schema| schema.is_some_and(|schema| schema.has_actions_or_timers()))
        {
            let text = format!(
                "only an admin can put back an entity of {}, because that bypasses its actions and timers; an import with --ignore saved writes it anew",
                write.service
            );
            return Err(WireError::new(Code::Forbidden, text));
        }
        let Some(scope) = self.list.scopes.get(name) else {
            return Ok(());
        };
        let forbidden = |why| WireError::new(Code::Forbidden, format!("`{name}` is limited to {scope:.300}: {why}"));
        let Some(write) = requests::check(name, scope, request, map).map_err(forbidden)? else {
            return Ok(());
        };
        if map.version < self.list.version {
            return Err(WireError::new(
                Code::NotServing,
                "this node has not received the schemas yet",
            ));
        }
        links::check(scope, &write, map, &mut self.schemas).map_err(forbidden)
    }
}
