//! How much can go wrong with each command, and whether it can be tried first. A command that is not in the table fails a test.
//!
//! Until the operator has agreed to a command of moderate or severe danger, its connections only try changes
//! ([`crate::environment::Environment::connect`]). So what can't be done is said first, and nothing is changed by a command that forgets
//! to ask.
use crate::args::Danger::{self, Mild, Moderate, Read, Severe};

/// Path of a command, its danger at the most, and whether `--dry-run` goes with it. `campaign` and `profile` are `entity`.
#[rustfmt::skip]
const COMMANDS: &[(&str, Danger, bool)] = &[
    ("activity audit", Read, true), ("activity cancel", Severe, true), ("activity confirm", Mild, true),
    ("activity ledger", Read, true), ("activity list", Read, true), ("activity operations", Read, true),
    ("activity park", Mild, true), ("activity reserve", Mild, true), ("activity retry", Mild, true),
    ("activity show", Read, true), ("activity skip", Severe, true), ("activity unpark", Mild, true),
    ("audit", Read, true),
    ("backup create", Mild, false), ("backup list", Read, true), ("backup prune", Moderate, true),
    ("backup rekey", Moderate, true),
    ("backup set", Mild, false), ("backup forget", Mild, false), ("backup show", Read, true), ("backup verify", Read, true),
    ("backup follow", Mild, false), ("backup unfollow", Moderate, true),
    ("standby follow", Moderate, true), ("standby promote", Moderate, true), ("standby abort", Severe, true),
    ("batch", Mild, true),
    ("bench", Mild, false),
    ("cert issue", Mild, false), ("cert issue-admin", Mild, true), ("cert issue-node", Mild, true),
    ("cert renew", Mild, false), ("cert revoke", Moderate, true), ("cert rotate-ca", Moderate, true),
    ("cert status", Read, true),
    ("client generate", Read, true),
    ("cluster init", Mild, true), ("cluster set", Moderate, true), ("cluster show", Read, true),
    ("completion", Read, true),
    ("config diff", Read, true), ("config explain", Read, true), ("config export", Read, true),
    ("config set", Moderate, true), ("config show", Read, true), ("config validate", Read, true),
    ("console", Read, true),
    ("container init", Read, true), ("container run", Mild, false),
    ("context add", Mild, true), ("context list", Read, true), ("context refresh", Severe, true),
    ("context rm", Severe, true), ("context show", Read, true), ("context use", Mild, true),
    ("demo", Mild, false),
    ("dev add", Mild, false), ("dev chaos", Mild, true), ("dev data", Read, true), ("dev down", Moderate, false), ("dev kill", Mild, false),
    ("dev start", Mild, false), ("dev status", Read, true), ("dev time", Mild, true), ("dev up", Moderate, false),
    ("doctor", Read, true),
    ("entity call", Mild, true), ("entity commit", Moderate, true), ("entity count", Read, true), ("entity inbox", Read, true),
    ("entity cancel", Mild, true), ("entity reply", Read, true), ("entity timers", Read, true),
    ("entity delete", Moderate, true), ("entity export", Read, true), ("entity get", Read, true),
    ("entity history", Read, true), ("entity import", Mild, true), ("entity list", Read, true),
    ("entity patch", Mild, true), ("entity post", Mild, true), ("entity put", Mild, true),
    ("entity revert", Moderate, true), ("entity send", Mild, true), ("entity watch", Read, true),
    ("events", Read, true),
    ("explain", Read, true),
    ("handler list", Read, true), ("handler parked", Read, true), ("handler retry", Mild, true),
    ("handler skip", Moderate, true),
    ("health", Read, true),
    ("heat", Read, true),
    ("index create", Mild, true), ("index drop", Moderate, true), ("index list", Read, true), ("index rebuild", Mild, true),
    ("index verify", Read, true),
    ("man", Mild, true),
    ("metrics", Read, true),
    ("node add", Mild, true), ("node approve", Moderate, true), ("node drain", Moderate, true),
    ("node forget", Moderate, true), ("node label", Mild, true), ("node leave", Severe, true),
    ("node list", Read, true), ("node maintenance", Mild, true), ("node ok-to-stop", Read, true),
    ("node reject", Moderate, true), ("node replace", Severe, true), ("node restart", Moderate, true),
    ("node restart-order", Read, true),
    ("node show", Read, true), ("node stay", Mild, true), ("node undrain", Mild, true),
    ("op cancel", Mild, true), ("op list", Read, true), ("op pace", Mild, true), ("op pause", Mild, true),
    ("op resume", Mild, true), ("op show", Read, true), ("op undo", Severe, true), ("op wait", Read, true),
    ("op watch", Read, true),
    ("plan apply", Severe, true), ("plan check", Read, true), ("plan diff", Read, true), ("plan show", Read, true),
    ("quota list", Read, true), ("quota rm", Mild, true), ("quota set", Mild, true),
    ("rebalance auto", Moderate, true), ("rebalance pause", Mild, true), ("rebalance plan", Read, true),
    ("rebalance resume", Mild, true), ("rebalance start", Moderate, true), ("rebalance stop", Mild, true),
    ("recover plan", Read, true), ("recover run", Severe, true),
    ("replica add", Severe, true), ("replica promote", Mild, true), ("replica remove", Severe, true),
    ("request show", Read, true),
    ("restore plan", Read, true), ("restore run", Moderate, true),
    ("router set", Moderate, true), ("router show", Read, true),
    ("rule check", Read, true), ("rule list", Read, true), ("rule rm", Severe, true), ("rule set", Severe, true),
    ("schema apply", Mild, true), ("schema check", Read, true), ("schema diff", Read, true),
    ("schema history", Read, true), ("schema list", Read, true), ("schema show", Read, true),
    ("service create", Mild, true), ("service drop", Severe, true), ("service list", Read, true),
    ("service set", Severe, true), ("service show", Read, true),
    ("shard find", Read, true), ("shard freeze", Mild, true), ("shard history", Read, true), ("shard lead", Mild, true),
    ("shard hot", Read, true), ("shard list", Read, true),
    ("shard merge", Moderate, true), ("shard move", Moderate, true), ("shard scatter", Moderate, true),
    ("shard set-replicas", Severe, true), ("shard show", Read, true), ("shard skip-entry", Moderate, true),
    ("shard split", Moderate, true), ("shard thaw", Mild, true), ("shard verify", Read, true),
    ("simulate", Read, true),
    ("slow", Read, true),
    ("status", Read, true),
    ("token create", Mild, true), ("token list", Read, true), ("token revoke", Mild, true),
    ("top", Read, true),
    ("undo", Moderate, true),
    ("upgrade finalize", Severe, true), ("upgrade plan", Read, true), ("upgrade run", Moderate, true),
    ("upgrade status", Read, true),
    ("user create", Mild, true), ("user list", Read, true), ("user remove", Severe, true), ("user set", Mild, true),
    ("version", Read, true),
    ("why", Read, true),
    ("workflow cancel", Moderate, true), ("workflow list", Read, true), ("workflow result", Read, true),
    ("workflow retry", Mild, true), ("workflow show", Read, true), ("workflow signal", Mild, true), ("workflow start", Mild, true),
];

/// The danger of a command, and whether it can be tried, by its nouns and verbs. One that is in no row would be the worst.
pub(crate) fn of(path: &[&str]) -> (Danger, bool) {
    let path = named(path);
    let row = COMMANDS.iter().find(|(known, ..)| *known == path);
    row.map_or((Severe, false), |&(_, danger, has_dry_run)| (danger, has_dry_run))
}

/// Every command by its nouns and verbs; `campaign` and `profile` are `entity`.
pub(crate) fn paths() -> impl Iterator<Item = &'static str> {
    COMMANDS.iter().map(|&(path, ..)| path)
}

pub(crate) fn named(path: &[&str]) -> String {
    let mut path = path.to_vec();
    if let Some(noun) = path.first_mut().filter(|noun| ["campaign", "profile"].contains(*noun)) {
        *noun = "entity";
    }
    path.join(" ")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use clap::{Command, CommandFactory};

    use super::*;
    use crate::command::Cli;

    fn verbs(of: &Command, path: &[&str], found: &mut BTreeSet<String>) {
        let below = of.get_subcommands().filter(|command| command.get_name() != "help");
        let mut is_verb = true;
        for command in below {
            is_verb = false;
            verbs(command, &[path, &[command.get_name()]].concat(), found);
        }
        if is_verb {
            found.insert(named(path));
        }
    }

    #[test]
    fn every_command_has_a_danger_level() {
        let mut found = BTreeSet::new();
        verbs(&Cli::command(), &[], &mut found);
        let known: BTreeSet<String> = COMMANDS.iter().map(|(path, ..)| (*path).to_owned()).collect();
        assert_eq!(known.len(), COMMANDS.len(), "a command is there twice");
        let missing: Vec<&String> = found.difference(&known).collect();
        assert!(missing.is_empty(), "these say nothing of their danger: {missing:?}");
        let gone: Vec<&String> = known.difference(&found).collect();
        assert!(gone.is_empty(), "these are no commands: {gone:?}");
    }

    /// Commands that change something and can't be tried, each with its reason.
    const WITHOUT_DRY_RUN: [(&str, &str); 14] = [
        ("backup create", "it only adds a backup"),
        ("backup set", "it only sets when a finding begins"),
        ("backup forget", "the next backup to that destination undoes it"),
        ("backup follow", "it only adds to a backup"),
        ("bench", "what it measures is what real writes cost"),
        (
            "cert issue",
            "the check is the signature, and a certificate that is signed can't be taken back",
        ),
        ("cert renew", "the same"),
        ("container run", "it runs a node"),
        ("demo", "it has a cluster of its own, and removes it"),
        ("dev add", "a local cluster is there to be tried out"),
        (
            "dev down",
            "the same; it asks before it removes data, and names the directory",
        ),
        ("dev kill", "the same"),
        ("dev start", "the same"),
        (
            "dev up",
            "the same; it asks before it removes data or replaces a context that is in use",
        ),
    ];

    #[test]
    fn what_changes_something_can_be_tried_first() {
        let without = COMMANDS.iter().filter(|(.., has_dry_run)| !has_dry_run);
        let without: Vec<&str> = without.map(|(path, ..)| *path).collect();
        let excused = WITHOUT_DRY_RUN.map(|(path, _)| path);
        assert_eq!(without, excused, "each exception has its reason here");
    }
}
