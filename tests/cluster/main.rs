//! Tests that run `isxd` and `isxctl` as processes on loopback. `docs/internals/testing.md` describes the tiers.
#[path = "../support/mod.rs"]
mod support;

mod activities;
mod backup;
mod cli;
mod configs;
mod docs;
mod exits;
mod files;
mod growth;
mod handlers;
mod history;
mod hosts;
mod http;
mod inspect;
mod lanes;
mod limits;
mod places;
mod process;
mod sight;
mod survival;
mod sweep;
