//! Checks this build against what each release sends, stores and computes. `docs/internals/formats.md` lists what is pinned.
//!
//! `releases/` has one folder for each release, and its files never change. The ignored `record` tests fill the folder of a new
//! release from its code, its programs and `inputs/`.
mod apply;
mod apply_coverage;
mod apply_script;
mod data;
mod describe;
mod encodings;
mod examples;
mod http;
mod inbox_rows;
mod interfaces;
mod log;
mod meta;
mod node;
pub mod protocol_1;
mod release;
mod replay;
mod rust_api;
mod source;
mod types;
mod worker;

#[rustfmt::skip]
#[path = "releases/bbddf4b/paths.rs"]
mod bbddf4b;
#[rustfmt::skip]
#[path = "releases/be0e491/paths.rs"]
mod be0e491;
#[rustfmt::skip]
#[path = "releases/6edffc8/paths.rs"]
mod v0_2_0;
