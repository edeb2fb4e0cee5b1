//! What callers can cost a node: each test is an attack on real processes, small unless told otherwise (see `rig`), with the
//! attacked node's memory and a good client's waiting time measured meanwhile.
//!
//! ```text
//! ISX_ATTACK_SIZE=16 ISX_ATTACK_SECONDS=10 ISX_ATTACK_STRICT=1 cargo test --release --test cluster attacks -- --ignored --nocapture --test-threads 1
//! ```
mod rig;
mod strangers;
