//! The harness for tests that start processes.
//!
//! A [`Sandbox`] runs commands as a user would, `isxctl dev` included. A [`Cluster`] adds nodes that are children of the test.
use std::path::{Path, PathBuf};

mod cluster;
mod operations;
mod ports;
mod release;
mod sandbox;
mod slots;
mod wait;
pub mod wire;

pub use cluster::Cluster;
pub use operations::{caught_up, operate};
pub use release::Release;
pub use sandbox::{Ran, Sandbox, items};
pub use wait::{PATIENCE, Wait, until};

pub fn repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Whether tests rewrite their expected output.
pub fn is_update() -> bool {
    let is = |name, wanted| std::env::var(name).is_ok_and(|value| value == wanted);
    is("ISX_UPDATE", "1") || is("ISX_GOLDEN", "write")
}

/// A number from the environment.
pub fn variable(name: &str, otherwise: u64) -> u64 {
    let set = std::env::var(name).ok();
    set.map_or(otherwise, |text| {
        text.parse().unwrap_or_else(|_| panic!("{name} is `{text}`"))
    })
}

pub fn test(body: impl Future<Output = ()>) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    runtime.block_on(body);
}
