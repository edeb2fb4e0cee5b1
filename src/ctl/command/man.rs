//! `isxctl man`: manual pages from the command tree.
use std::path::Path;

use clap::CommandFactory as _;

use crate::command::Cli;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;

pub(crate) fn run(env: &Environment, out: &Path) -> Ended {
    if env.changes_here() {
        let written = std::fs::create_dir_all(out).and_then(|()| clap_mangen::generate_to(Cli::command(), out));
        written.map_err(|error| {
            CtlError::new(
                exit::UNEXPECTED,
                format!("cannot write into `{}`: {error}", out.display()),
            )
        })?;
    }
    env.print(&format!(
        "a page for each command in {}, such as isxctl-node-drain.1\n",
        out.display()
    ))
}
