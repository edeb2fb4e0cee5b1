//! Upgrades from the real programs of earlier releases: `cargo xtask sweep upgrade`.
mod backups;
mod conversion;
mod counters;
mod hosts;
mod load;
mod packages;
mod programs;
mod resuming;
mod reused_ids;
mod rolling;
