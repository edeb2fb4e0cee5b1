//! A node's replicas by shard. They are boxed: each has kilobytes, and a turn takes it out of the map and puts it back.
use std::collections::BTreeMap;
use std::ops::{Deref, DerefMut};

use crate::replica::Replica;
use isx_protocol::id::ShardId;

/// A map whose readers see no boxes.
#[derive(Default)]
pub(crate) struct Replicas(BTreeMap<ShardId, Box<Replica>>);

impl Replicas {
    pub(crate) fn get(&self, shard: &ShardId) -> Option<&Replica> {
        self.0.get(shard).map(Box::as_ref)
    }

    pub(crate) fn get_mut(&mut self, shard: &ShardId) -> Option<&mut Replica> {
        self.0.get_mut(shard).map(Box::as_mut)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &Replica> + Clone {
        self.0.values().map(Box::as_ref)
    }
}

impl Deref for Replicas {
    type Target = BTreeMap<ShardId, Box<Replica>>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Replicas {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
