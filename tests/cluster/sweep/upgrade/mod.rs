//! Upgrades from the real programs of earlier releases: `cargo xtask sweep upgrade`.
mod hosts;
mod load;
mod resuming;
mod rolling;
mod conversion;
mod programs;
