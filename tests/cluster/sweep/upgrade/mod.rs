//! Upgrades from the real programs of earlier releases: `cargo xtask sweep upgrade`.
mod conversion;
mod counters;
mod hosts;
mod killed;
mod load;
mod packages;
mod programs;
mod recovery;
mod refusals;
mod resuming;
mod rolling;

/// The releases whose nodes and clients cannot talk to this build.
const TOO_OLD: [&str; 3] = ["be0e491", "bbddf4b", "6edffc8"];
/// The previous release, and its version.
const PREVIOUS: &str = "25c77517";
const PREVIOUS_VERSION: &str = "0.3.0";
