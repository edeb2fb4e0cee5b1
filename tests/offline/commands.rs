//! Every command that the source or the manual recommends exists.
use std::path::PathBuf;

use super::architecture::sources;

/// What operators are told to type, by the program and by everything that they read, are commands that there are, with flags that
/// those have.
#[test]
fn every_command_that_is_recommended_exists() {
    use clap::CommandFactory;
    let mut cli = isx_ctl::Cli::command();
    cli.build();
    let mut count = 0;
    let mut unknown = Vec::new();
    for path in told() {
        let text = std::fs::read_to_string(&path).expect("readable");
        for (at, _) in text.match_indices("isxctl ") {
            let before = &text[..at];
            // At the beginning of a line it is a command in a block of commands; where those have a prompt, the rest is output.
            let block = before.rsplit("```").next().unwrap_or_default();
            let is_output = block.contains("\n$ ");
            let in_block = before.ends_with('\n') && before.matches("```").count() % 2 == 1 && !is_output;
            if !before.ends_with(['"', '`']) && !before.ends_with("$ ") && !in_block {
                continue;
            }
            let rest = text[at + "isxctl ".len()..].lines().next().unwrap_or_default();
            if let Err(why) = is_known(&cli, rest) {
                unknown.push(format!("{}: `isxctl {rest}`: {why}", path.display()));
            }
            count += 1;
        }
    }
    assert!(unknown.is_empty(), "{}", unknown.join("\n"));
    assert!(count > 300, "{count} commands were found");
}

/// Everything that says what to type: the program's own sources, and the documents.
fn told() -> Vec<PathBuf> {
    let root = PathBuf::from(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    sources(&root.join("src"), &mut found);
    // Generated pages come from the command tree, and their usage lines are no commands.
    let is_generated =
        |page: &PathBuf| std::fs::read_to_string(page).is_ok_and(|text| text.starts_with("<!-- Made from the code"));
    found.extend(
        super::reference::manual()
            .into_iter()
            .filter(|page| !is_generated(page)),
    );
    for folder in [root.clone(), root.join("packaging/systemd")] {
        let documents = std::fs::read_dir(&folder).expect("a readable folder");
        let paths = documents.map(|entry| entry.expect("a readable folder").path());
        found.extend(paths.filter(|path| path.is_file() && path.extension().is_none_or(|end| end != "lock")));
    }
    found
}

/// Whether a command line without its first word is one: its nouns and verbs, and the names of its flags.
fn is_known(cli: &clap::Command, rest: &str) -> Result<(), String> {
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_lowercase()) && word.chars().all(|c| c.is_ascii_lowercase() || c == '-')
    };
    let line = rest
        .split(['"', '`', '|', '#', '>', ';', '&'])
        .next()
        .unwrap_or_default();
    let mut command = cli;
    let mut has_service = false;
    let mut words = line.split_whitespace().peekable();
    while let Some(word) = words.next_if(|word| is_word(word)) {
        // Help has topics of its own.
        if word == "help" {
            return Ok(());
        }
        match command.find_subcommand(word) {
            Some(known) => command = known,
            // A key, or a service by its name (`isxctl campaign put`).
            None if !command.has_subcommands() => break,
            None if command.get_name() == "entity" && !std::mem::replace(&mut has_service, true) => {}
            None => return Err(format!("`{word}` is unknown")),
        }
    }
    // The verb stands behind a name that is filled in later.
    if command.has_subcommands() {
        return Ok(());
    }
    let flags = words.filter_map(|word| word.trim_matches(['[', ']', ',', '.', ')', '\'']).strip_prefix("--"));
    for flag in flags.map(|flag| flag.split('=').next().unwrap_or_default()) {
        let is_there = |command: &clap::Command| {
            command.get_arguments().any(|arg| {
                arg.get_long_and_visible_aliases()
                    .is_some_and(|all| all.contains(&flag))
            })
        };
        let is_name = !flag.is_empty() && is_word(flag);
        if is_name && !matches!(flag, "help" | "version") && !is_there(command) && !is_there(cli) {
            return Err(format!("there is no flag --{flag}"));
        }
    }
    Ok(())
}

#[test]
fn a_command_that_is_none_is_found() {
    use clap::CommandFactory;
    let mut cli = isx_ctl::Cli::command();
    cli.build();
    assert!(is_known(&cli, "shard move s-2 --from n1 --to n4 -o json").is_ok());
    assert!(is_known(&cli, "shard mvoe s-2").is_err());
    assert!(is_known(&cli, "entity account gte a").is_err());
    assert!(is_known(&cli, "node drain n2 --everything").is_err());
    assert!(is_known(&cli, "campaign put c-1 --data {} --columns A,B").is_ok());
}
