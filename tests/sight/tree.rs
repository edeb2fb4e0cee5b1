//! The command tree of `docs/commands.md` against the program's.
use std::collections::BTreeSet;

use clap::{Command, CommandFactory as _};

/// Each command of the tables below a heading, with the flags of its row.
fn listed(heading: &str) -> Vec<(Vec<&'static str>, Vec<&'static str>)> {
    let page = include_str!("../../docs/commands.md");
    let part = page
        .split("\n## ")
        .find(|part| part.starts_with(heading))
        .expect("the heading");
    let mut found = Vec::new();
    for row in part.lines().filter(|line| line.starts_with("| `")) {
        let cells: Vec<&str> = row.split(" | ").collect();
        let quoted = |cell: &'static str| cell.split('`').skip(1).step_by(2);
        let flags: Vec<&str> = quoted(cells[1])
            .filter_map(|text| text.split(' ').next()?.strip_prefix("--"))
            .collect();
        for command in quoted(cells[0]) {
            let words: Vec<&str> = command
                .split(' ')
                .filter(|word| word.starts_with(char::is_lowercase))
                .collect();
            let (verbs, nouns) = words.split_last().expect("a name");
            found.extend(verbs.split(',').map(|verb| ([nouns, &[verb]].concat(), flags.clone())));
        }
    }
    found
}

fn find<'a>(root: &'a Command, path: &[&str]) -> Option<&'a Command> {
    path.iter().try_fold(root, |above, name| above.find_subcommand(name))
}

fn has(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|arg| arg.get_long() == Some(flag))
}

#[test]
fn the_page_and_the_program_have_the_same_tree() {
    let mut root = isx::ctl::Cli::command();
    root.build();
    let mut named = BTreeSet::new();
    for (path, flags) in listed("Commands") {
        let command = find(&root, &path).unwrap_or_else(|| panic!("the program has no {path:?}"));
        let lacking: Vec<_> = flags.iter().filter(|flag| !has(command, flag)).collect();
        assert!(lacking.is_empty(), "{path:?} has no {lacking:?}");
        named.insert(path.join(" ").replace("campaign ", "entity "));
    }
    let all: BTreeSet<String> = isx::ctl::reference::command_names()
        .into_iter()
        .map(str::to_owned)
        .collect();
    assert_eq!(
        all.symmetric_difference(&named).collect::<Vec<_>>(),
        Vec::<&String>::new()
    );
    for (path, flags) in listed("Not built yet") {
        let is_there =
            find(&root, &path).is_some_and(|command| flags.is_empty() || flags.iter().any(|flag| has(command, flag)));
        assert!(!is_there, "{path:?} {flags:?} is built");
    }
}
