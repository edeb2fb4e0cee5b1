//! Upgrades from the real programs of earlier releases: `cargo xtask sweep upgrade`.
