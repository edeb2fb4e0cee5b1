//! Checks this build against what releases store, compute, send and document. `docs/internals/formats.md` lists what is pinned.
//!
//! `releases/` has one folder for each release, and its files never change. The ignored `record` tests fill the folder of a new
//! release from its code, its programs and `inputs/`.
mod apply;
mod apply_coverage;
mod apply_script;
mod data;
mod declarations;
mod describe;
mod encodings;
mod examples;
mod http;
mod inbox_rows;
mod interfaces;
mod log;
mod meaning;
mod meta;
mod node;
mod release;
mod replay;
mod samples;
mod types;
mod wire;
mod worker;
mod workflows;
