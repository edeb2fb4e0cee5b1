//! The services in a map, which a node may not have yet.
use std::ops::Deref;

use isx_protocol::shard_map::{MapView, ServiceInfo};

#[derive(Debug)]
pub enum ServiceError {
    /// The directory did not answer.
    Unknown,
    NotFound(String),
}

/// The services of a cluster, as far as its nodes know them.
#[derive(Default)]
pub struct Services {
    all: Vec<ServiceInfo>,
    /// Nodes that have just started and do not reach the directory know of none.
    pub(crate) are_known: bool,
}

impl Services {
    pub fn of(map: &MapView) -> Self {
        Self {
            all: map.services.clone(),
            are_known: map.version > 0 || !map.services.is_empty(),
        }
    }

    /// Those of a made-up cluster.
    pub fn sample(all: Vec<ServiceInfo>) -> Self {
        Self { all, are_known: true }
    }

    /// All of them, where they are known.
    pub fn all(&self) -> Result<&[ServiceInfo], ServiceError> {
        if self.are_known {
            return Ok(&self.all);
        }
        Err(ServiceError::Unknown)
    }

    /// One of them; "not found" only where that is known.
    pub fn find(&self, name: &str) -> Result<&ServiceInfo, ServiceError> {
        let found = self.all()?.iter().find(|service| service.name == name);
        found.ok_or_else(|| ServiceError::NotFound(name.to_owned()))
    }
}

impl Deref for Services {
    type Target = [ServiceInfo];

    fn deref(&self) -> &[ServiceInfo] {
        &self.all
    }
}
