//! The simulator's disk and its faults.
pub(super) mod fault;
pub(super) mod model;
pub(super) mod sim_disk;
