//! An entity's head row: its document, versions and remembered requests, and how it is reclaimed.
pub mod head;
pub mod lineage;
pub mod packing;
pub mod past;
pub mod reclaim;
pub mod subject;
