//! Tips for subcommands that do not exist: the words that people guess, and `isxctl SERVICE VERB`.
use std::ffi::OsString;

use clap::CommandFactory;
use clap::error::{ContextKind, ContextValue};

use super::Cli;
use crate::render::shell::command;
use isx_protocol::key::check_service;

/// The word before an unknown one, the guesses, and what to type. No word before stands for `isxctl` itself.
const GUESSES: &[(&str, &[&str], &str)] = &[
    (
        "",
        &["failover", "switchover", "promote"],
        "`isxctl standby promote` fails over to a standby, and `isxctl shard lead` moves one leader",
    ),
    (
        "",
        &["logs", "log"],
        "`isxctl events` lists what has happened, and `isxctl doctor --bundle FILE` collects the logs",
    ),
    ("", &["snapshot", "dump"], "use `isxctl backup create`"),
    (
        "",
        &["drain", "decommission", "cordon"],
        "use `isxctl node drain` before maintenance, or `isxctl node leave` to remove a node",
    ),
    ("backup", &["restore"], "use `isxctl restore run`"),
    (
        "backup",
        &["status", "health"],
        "`isxctl status` shows how old the backups are, and `isxctl backup list` lists them",
    ),
    (
        "standby",
        &["status", "show", "list"],
        "`isxctl status`, in the standby's context, shows how far behind it is",
    ),
    ("standby", &["failover", "switchover"], "use `isxctl standby promote`"),
    (
        "cluster",
        &["status", "health"],
        "use `isxctl status` or `isxctl health`",
    ),
    (
        "node",
        &["status", "describe", "get"],
        "use `isxctl node list` or `isxctl node show NODE`",
    ),
    (
        "node",
        &["decommission", "remove", "rm", "delete", "drop"],
        "`isxctl node leave NODE` moves its replicas away and removes it",
    ),
    ("node", &["cordon", "evacuate"], "use `isxctl node drain NODE`"),
    ("node", &["uncordon"], "use `isxctl node undrain NODE`"),
    (
        "shard",
        &["status", "describe", "get"],
        "use `isxctl shard list` or `isxctl shard show SHARD`",
    ),
    (
        "",
        &["alerts", "repair", "fsck"],
        "`isxctl health` lists the problems with their remedies, and `isxctl shard verify` compares replicas",
    ),
    (
        "",
        &["rollback"],
        "`isxctl undo` takes back changes of entities, and `isxctl op undo` an operation",
    ),
    ("op", &["status", "get"], "use `isxctl op list` or `isxctl op show OP`"),
    ("op", &["abort", "stop", "kill"], "use `isxctl op cancel OP`"),
    (
        "node",
        &["start", "stop"],
        "use systemctl on its host; `isxctl node ok-to-stop NODE` says whether a stop is safe",
    ),
    (
        "shard",
        &["transfer-leader", "transfer"],
        "use `isxctl shard lead SHARD --on NODE`",
    ),
    ("rule", &["add", "create"], "use `isxctl rule set`"),
    ("user", &["rm", "delete", "drop"], "use `isxctl user remove`"),
    ("rule", &["remove", "delete", "drop"], "use `isxctl rule rm`"),
    ("service", &["remove", "rm", "delete"], "use `isxctl service drop`"),
];

/// Replaces the parser's suggestion, which goes by spelling, where the meaning is known.
pub(super) fn add(mut error: clap::Error, arguments: &[OsString]) -> clap::Error {
    let Some(ContextValue::String(name)) = error.get(ContextKind::InvalidSubcommand).cloned() else {
        return error;
    };
    let tip = match (guessed(&name, arguments), entity_verb(&name, arguments)) {
        (_, Some(verb)) => format!(
            "if '{name}' is a service, use '{}'",
            command!("isxctl entity {} {}", name, verb)
        ),
        (Some(tip), None) => {
            error.remove(ContextKind::SuggestedSubcommand);
            tip.to_owned()
        }
        (None, None) => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}

fn guessed(name: &str, arguments: &[OsString]) -> Option<&'static str> {
    let before = arguments.iter().take_while(|word| *word != name);
    let matches = Cli::command().ignore_errors(true).try_get_matches_from(before).ok()?;
    let noun = matches.subcommand_name().unwrap_or_default();
    let (.., tip) = GUESSES
        .iter()
        .find(|(of, guesses, _)| *of == noun && guesses.contains(&name))?;
    Some(tip)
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

#[test]
fn each_guess_is_no_command_and_gets_its_tip() {
    for (noun, guesses, tip) in GUESSES {
        for guess in *guesses {
            let words = ["isxctl", "--context", "node", noun, guess]
                .into_iter()
                .filter(|word| !word.is_empty());
            let arguments = Vec::from_iter(words.map(OsString::from));
            let error = Cli::command().try_get_matches_from(&arguments).unwrap_err();
            let text = add(error, &arguments).to_string();
            assert!(text.contains(tip) && !text.contains("similar"), "{text}");
        }
    }
}
