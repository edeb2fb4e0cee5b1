//! Upgrades from the real programs of earlier releases: `cargo xtask sweep upgrade`.
mod conversion;
mod hosts;
mod load;
mod programs;
mod resuming;
mod rolling;
