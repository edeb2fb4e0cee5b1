//! Names that no service may have, because the command line reads them as something else.
use clap::CommandFactory;

use crate::command::Cli;
use crate::error::CtlError;
use crate::exit;
use crate::render::shell::command;

/// What lists call the cluster's own shard, where others have a service.
pub(crate) const DIRECTORY: &str = "directory";

/// Verbs of `entity` that an earlier release allowed as the name of a service.
const LATER_VERBS: [&str; 7] = ["commit", "call", "reply", "inbox", "timers", "cancel", "revert"];

/// Parses a command line whose service has the name of a later verb.
pub(super) fn without_later_verbs(arguments: &[std::ffi::OsString]) -> Option<clap::ArgMatches> {
    let mut named = LATER_VERBS
        .into_iter()
        .filter(|verb| arguments.iter().any(|word| word == verb));
    named.find_map(|verb| {
        let hide = |entity: clap::Command| entity.mut_subcommand(verb, |verb| verb.name("\0"));
        Cli::command()
            .mut_subcommand("entity", hide)
            .try_get_matches_from(arguments)
            .ok()
    })
}

/// Refuses a name with which `isxctl entity SERVICE VERB` could not be typed: SERVICE would be read as a verb.
pub(crate) fn check_service(name: &str) -> Result<(), CtlError> {
    let mut root = Cli::command();
    root.build();
    let is_verb = root
        .find_subcommand("entity")
        .is_some_and(|entity| entity.find_subcommand(name).is_some());
    let why = match name {
        DIRECTORY => "lists show the shard of the cluster itself under this name".to_owned(),
        _ if is_verb && !LATER_VERBS.contains(&name) => command!("`isxctl entity {}` is a command", name),
        _ => return Ok(()),
    };
    Err(CtlError::new(
        exit::INVALID,
        format!("no service can be called `{name}`: {why}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each name is either refused, or commands on its entities can be typed.
    #[test]
    fn every_service_that_can_be_made_can_be_used() {
        let mut root = Cli::command();
        root.build();
        let entity = root.find_subcommand("entity").expect("a noun");
        let verbs = entity.get_subcommands().map(|verb| verb.get_name().to_owned());
        let nouns = root.get_subcommands().map(|noun| noun.get_name().to_owned());
        let names: Vec<String> = verbs
            .chain(nouns)
            .chain(["directory", "help", "advertiser"].map(str::to_owned))
            .collect();
        let mut refused = 0;
        for name in &names {
            let is_refused = check_service(name).is_err();
            let is_usable = Cli::read(["isxctl", "entity", name, "get", "k"]).is_ok();
            assert!(is_refused || is_usable, "a service `{name}` could not be used");
            assert!(
                !is_refused || !is_usable || name == DIRECTORY,
                "`{name}` is refused for nothing"
            );
            refused += usize::from(is_refused);
        }
        assert!(refused > 10 && refused < names.len(), "{refused} of {}", names.len());
    }
}
