//! The access list: removed users, revoked keys, and the scopes of users. Every node has a copy, so no check needs a quorum.
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::codec::{self, CodecError};
use crate::error::{Code, WireError};
use crate::id::KeyHash;
use crate::key::{Position, check_entity_key, check_service};
use crate::principal::Role;
use crate::schema::index;
use crate::shard_map::{MAP_BASE_BYTES_MAX, MAP_PART_BYTES, SCHEMAS_BYTES_MAX};
use crate::user::{USER_NAME_BYTES_MAX, USERS_MAX};

/// The most grants in one scope.
pub const GRANTS_MAX: usize = 64;
/// The most bytes of all scopes together.
pub const SCOPES_BYTES_MAX: usize = 256 << 10;
/// The most revoked keys.
pub const REVOKED_MAX: usize = 10_000;
/// The length of a [key id](key_id), in characters of base 32.
pub const KEY_ID_LENGTH: usize = 12;

const LIST_BYTES_MAX: usize =
    SCOPES_BYTES_MAX + REVOKED_MAX * (KEY_ID_LENGTH + 1) + USERS_MAX * (USER_NAME_BYTES_MAX + 2);
// The list shares a frame with a part of the map.
const _: () = assert!(
    LIST_BYTES_MAX + MAP_PART_BYTES * 3 / 2 + MAP_BASE_BYTES_MAX + SCHEMAS_BYTES_MAX + (64 << 10)
        < crate::codec::FRAME_BYTES_MAX
);

/// The name of a certificate's key in `isxctl cert status`. Renewals keep the key, so a revocation covers them too.
pub fn key_id(key: &KeyHash) -> String {
    format!("{key:.KEY_ID_LENGTH$}")
}

/// The entities of one service whose keys start with a prefix. It is written `SERVICE` or `SERVICE/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Grant {
    /// The service, which need not exist yet.
    pub service: String,
    /// Empty for the whole service and its indexes.
    pub prefix: String,
}

impl FromStr for Grant {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (service, prefix) = text.split_once('/').unwrap_or((text, ""));
        check_service(service).map_err(|error| error.to_string())?;
        if text.ends_with('*') {
            return Err("a prefix is literal, so leave out the `*`".to_owned());
        }
        if text.contains(',') {
            return Err("a prefix cannot contain a comma; give each service or prefix its own --scope".to_owned());
        }
        if text.contains('/') {
            // An unset variable in `campaign/$TENANT` must not grant the whole service.
            check_entity_key(prefix).map_err(|error| format!("the prefix after `/` is invalid: {error}"))?;
        }
        Ok(Self {
            service: service.to_owned(),
            prefix: prefix.to_owned(),
        })
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.prefix.is_empty() { "" } else { "/" };
        write!(f, "{}{slash}{}", self.service, self.prefix)
    }
}

/// The entities that a user is limited to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserScope(BTreeSet<Grant>);

impl FromIterator<Grant> for UserScope {
    fn from_iter<I: IntoIterator<Item = Grant>>(grants: I) -> Self {
        Self(grants.into_iter().collect())
    }
}

impl UserScope {
    /// The grants, in order.
    pub fn grants(&self) -> impl ExactSizeIterator<Item = &Grant> {
        self.0.iter()
    }

    /// The granted prefixes of a service or an index. An index mixes the keys of all prefixes, so it needs the whole service.
    pub fn prefixes(&self, service: &str) -> impl Iterator<Item = &str> {
        let indexed = index::parts(service).map(|(indexed, _)| indexed);
        let applies = move |grant: &&Grant| match indexed {
            Some(indexed) => grant.service == indexed && grant.prefix.is_empty(),
            None => grant.service == service,
        };
        self.grants().filter(applies).map(|grant| grant.prefix.as_str())
    }

    /// Whether any entity of the service is in the scope.
    pub fn overlaps(&self, service: &str) -> bool {
        self.prefixes(service).next().is_some()
    }

    /// Whether the entity is in the scope. An empty key stands for the whole service.
    pub fn covers(&self, service: &str, key: &str) -> bool {
        self.prefixes(service).any(|prefix| key.starts_with(prefix))
    }

    /// Whether the user may learn of this receiver of a message: an entity in the scope, or an index entry about one.
    pub fn reveals(&self, receiver: &Position) -> bool {
        let (service, key) = receiver.parts();
        match index::parts(service) {
            Some((indexed, _)) => self.covers(indexed, key.and_then(index::entity_of).unwrap_or("")),
            None => self.contains(receiver),
        }
    }

    /// Whether the entity at this position is in the scope.
    pub fn contains(&self, entity: &Position) -> bool {
        let (service, key) = entity.parts();
        self.covers(service, key.unwrap_or(""))
    }
}

impl fmt::Display for UserScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&Vec::from_iter(self.grants().map(Grant::to_string)).join(", "))
    }
}

/// What limits a credential beyond its role and its expiry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct AccessList {
    /// The map's version at the last change. A node whose map has this version also has this list.
    pub version: u64,
    /// The names of removed users.
    pub removed: BTreeSet<String>,
    /// The [ids](key_id) of revoked keys.
    pub revoked: BTreeSet<String>,
    /// The users that are limited. All others reach every service.
    pub scopes: BTreeMap<String, UserScope>,
    /// The role of each user. `None` below feature level 4.
    #[serde(default)]
    pub users: Option<BTreeMap<String, Role>>,
}

impl AccessList {
    /// The stored form, which has no `users`.
    pub fn to_row(&self) -> Bytes {
        codec::encode(&(self.version, &self.removed, &self.revoked, &self.scopes))
    }

    /// Decodes [`Self::to_row`].
    pub fn from_row(row: &[u8]) -> Result<Self, CodecError> {
        let (version, removed, revoked, scopes) = codec::decode(row)?;
        Ok(Self {
            version,
            removed,
            revoked,
            scopes,
            users: None,
        })
    }

    /// Refuses a viewer's or a writer's certificate unless its user has that role here. Another cluster may have issued it under the
    /// same CA, with a scope that this cluster lacks.
    pub fn admit_role(&self, name: &str, role: Role) -> Result<(), WireError> {
        let Some(users) = self.users.as_ref().filter(|_| role < Role::Admin) else {
            return Ok(());
        };
        let text = match users.get(name) {
            Some(&granted) if granted >= role => return Ok(()),
            Some(_) => format!("user {name} has a lower role than its certificate; an admin must issue a new one"),
            None => format!("this cluster has no user {name}; an admin can add it with `isxctl user create`"),
        };
        Err(WireError::new(Code::Forbidden, text))
    }

    /// Refuses a removed user, and a certificate with a revoked key.
    pub fn admit(&self, name: &str, key: Option<&KeyHash>) -> Result<(), WireError> {
        let text = match key.filter(|_| !self.revoked.is_empty()).map(key_id) {
            _ if self.removed.contains(name) => format!("user {name} was removed"),
            Some(id) if self.revoked.contains(&id) => {
                format!("the certificate of {name} with the key {id} was revoked")
            }
            _ => return Ok(()),
        };
        Err(WireError::new(Code::Forbidden, text))
    }
}

/// A change of the access list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AccessChange {
    /// Creates a user and its scope in one step, so that it is never unlimited.
    CreateUser {
        /// The user's name.
        name: String,
        /// Viewer or writer.
        role: Role,
        /// Its entities.
        scope: UserScope,
    },
    /// Replaces a user's scope.
    SetScope {
        /// The user's name.
        name: String,
        /// `None` removes the limit.
        scope: Option<UserScope>,
    },
    /// Revokes every client certificate for a key.
    Revoke {
        /// The [key's id](key_id).
        key: String,
    },
}

impl fmt::Display for AccessChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CreateUser { name, role, scope } => write!(
                f,
                "CreateUser {name}: {} of {scope}",
                format!("{role:?}").to_lowercase()
            ),
            Self::SetScope {
                name,
                scope: Some(scope),
            } => write!(f, "SetScope {name}: {scope}"),
            Self::SetScope { name, scope: None } => write!(f, "SetScope {name}: all services"),
            Self::Revoke { key } => write!(f, "RevokeCertificate {key}"),
        }
    }
}
