//! The directory's [access list](isx_protocol::access_list). It is one row, written from feature level 2 on.
use std::collections::BTreeMap;

use super::Directory;
use super::rows::put_bytes;
use crate::rows::State;
use isx_protocol::access_list::{AccessChange, GRANTS_MAX, REVOKED_MAX, SCOPES_BYTES_MAX, UserScope};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::Role;
use isx_protocol::operator::Told;
use isx_protocol::request::Response;

pub(super) const TABLE: u8 = b'A';

impl Directory {
    pub(super) fn change_access(
        &mut self,
        change: &AccessChange,
        by: &str,
        state: &mut dyn State,
    ) -> Result<Response, WireError> {
        let response = match change {
            AccessChange::CreateUser { name, role, scope } => {
                self.check_scope(name, *role, scope)?;
                if self.token_role(name, None).is_ok() && self.access.scopes.get(name) != Some(scope) {
                    return Err(WireError::new(
                        Code::Exists,
                        format!("user {name} exists with another scope"),
                    ));
                }
                let response = self.create_user(name, *role, by, state);
                if let Response::Error(error) = response {
                    return Err(error);
                }
                self.access.scopes.insert(name.clone(), scope.clone());
                response
            }
            AccessChange::SetScope { name, scope } => {
                let role = self.token_role(name, None)?;
                match scope {
                    Some(scope) => {
                        self.check_scope(name, role, scope)?;
                        self.access.scopes.insert(name.clone(), scope.clone())
                    }
                    None => self.access.scopes.remove(name),
                };
                Response::Told(Box::new(Told::Users(self.users(Some(name)))))
            }
            AccessChange::Revoke { key } => {
                if self.access.revoked.len() >= REVOKED_MAX && !self.access.revoked.contains(key) {
                    return Err(WireError::new(
                        Code::TooLarge,
                        format!("{REVOKED_MAX} keys are revoked already; remove the user instead"),
                    ));
                }
                self.access.revoked.insert(key.clone());
                Response::Asked
            }
            _ => return Err(WireError::new(Code::BadRequest, "this change of access is unknown")),
        };
        self.publish_access(state);
        Ok(response)
    }

    fn check_scope(&self, name: &str, role: Role, scope: &UserScope) -> Result<(), WireError> {
        let others = self.access.scopes.iter().filter(|(other, _)| *other != name);
        let bytes = others.map(|entry| codec::length(&entry)).sum::<usize>() + codec::length(&(name, scope));
        let text = if role > Role::Writer {
            "an admin cannot have a scope, because it could remove that scope".to_owned()
        } else if !(1..=GRANTS_MAX).contains(&scope.grants().len()) {
            format!("a scope has 1 to {GRANTS_MAX} services and prefixes")
        } else if bytes > SCOPES_BYTES_MAX {
            return Err(super::too_large("the scopes of all users", bytes, SCOPES_BYTES_MAX));
        } else {
            return Ok(());
        };
        Err(WireError::new(Code::BadRequest, text))
    }

    /// Adds the removed users to the list, including those that were removed at level 1.
    pub(super) fn bar_removed_users(&mut self, state: &mut dyn State) {
        if !self.apply_level().bars_removed_users() {
            return;
        }
        let before = self.access.removed.len();
        for user in self.users.values().filter(|user| user.removed_ms.is_some()) {
            self.access.removed.insert(user.name.clone());
            self.access.scopes.remove(&user.name);
        }
        if self.access.removed.len() > before {
            self.publish_access(state);
        }
    }

    /// The users of the access list, which follow from their own rows.
    pub(super) fn listed_users(&self) -> Option<BTreeMap<String, Role>> {
        let users = self.users.values().filter(|user| user.removed_ms.is_none());
        let roles = users.map(|user| (user.name.clone(), user.role));
        self.apply_level().lists_users().then(|| roles.collect())
    }

    /// Follows a new user, and the level that lists them.
    pub(super) fn list_users(&mut self, state: &mut dyn State) {
        if self.access.users != self.listed_users() {
            self.publish_access(state);
        }
    }

    /// Ends the tokens of removed users.
    pub(super) fn end_orphaned_tokens(&mut self, state: &mut dyn State) {
        if self.apply_level().ends_created_tokens() {
            let removed = self.access.removed.clone();
            self.remove_http_tokens(|_, token| removed.contains(token.owner()), state);
            self.remove_join_tokens(|token| removed.contains(&token.by), state);
        }
    }

    fn publish_access(&mut self, state: &mut dyn State) {
        self.changed(state);
        self.access.version = self.map.version;
        self.access.users = self.listed_users();
        put_bytes(state, TABLE, b"", self.access.to_row());
    }
}
