//! The tip for `isxctl SERVICE VERB`, which only the built-in services accept.
use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use super::Cli;
use crate::render::shell::command;
use isx_protocol::key::check_service;

/// Suggests `isxctl entity` if the unknown subcommand reads as a service there.
pub(super) fn add(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    if let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand)
        && let Some(verb) = entity_verb(name, arguments)
    {
        let line = command!("isxctl entity {} {}", name, verb);
        let tip = format!("if '{name}' is a service, use '{line}'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn entity_verb(name: &str, arguments: &[OsString]) -> Option<String> {
    check_service(name).ok()?;
    let mut positions = (1..arguments.len()).filter(|&at| arguments[at] == name);
    positions.find_map(|at| {
        let mut corrected = arguments.to_vec();
        corrected.insert(at, "entity".into());
        corrected.retain(|word| word != "--help" && word != "-h");
        let matches = Cli::command()
            .ignore_errors(true)
            .try_get_matches_from(corrected)
            .ok()?;
        Some(matches.subcommand_matches("entity")?.subcommand_name()?.to_owned())
    })
}
