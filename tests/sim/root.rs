//! Simulated clusters: scenarios, and runs under faults that a seed draws. `docs/internals/testing.md` lists the variables.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the tests run outside the simulation"
)]
mod fleet;
mod focused;
mod kinds;
mod pairs;
mod runner;
mod scenarios;
mod seeds;
mod shrink;
mod sweep;
mod windows;

/// A run spends an eighth of its time in the system's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
