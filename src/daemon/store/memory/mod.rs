//! Rows in memory: the memtable and the row cache.
pub(super) mod arena;
pub(super) mod cache;
pub(super) mod cache_index;
pub(super) mod memtable;
pub(super) mod slab;
