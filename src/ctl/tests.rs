//! What holds for every command there is.
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command as Grammar, CommandFactory};

use super::*;
use crate::render::shell;
use isx_protocol::id::RequestId;
use isx_protocol::member::ADDRESS_FORMS;
use isx_protocol::settings::TOOL_VARIABLES;
use isx_protocol::units;

/// What arguments may be, until one fits.
const VALUES: [&str; 17] = [
    "campaign/c-1",
    "1",
    "10s",
    "{}",
    "s-1",
    "op-1",
    "r-00000000000000000000000004",
    "t-00000000",
    "python",
    "on",
    "gentle",
    "true",
    "viewer",
    "bash",
    "heal",
    "a=b",
    "n1=127.0.0.1:7401",
];

/// A line for each command that has this flag, without the flag.
fn lines_with(flag: &str) -> Vec<Vec<String>> {
    lines_of(&|command| command.get_arguments().any(|arg| arg.get_long() == Some(flag)))
}

/// A line for each command that is wanted.
fn lines_of(is_wanted: &dyn Fn(&Grammar) -> bool) -> Vec<Vec<String>> {
    fn walk(grammar: &Grammar, before: &[String], is_wanted: &dyn Fn(&Grammar) -> bool, found: &mut Vec<Vec<String>>) {
        for command in grammar.get_subcommands().filter(|command| command.get_name() != "help") {
            let mut line = before.to_vec();
            line.push(command.get_name().to_owned());
            if is_wanted(command) {
                found.push(complete(command, line));
                continue;
            }
            let positions = command.get_positionals().filter(|arg| arg.is_required_set());
            line.extend(positions.map(|_| "campaign".to_owned()));
            walk(command, &line, is_wanted, found);
        }
    }
    let (mut root, mut found) = (Cli::command(), Vec::new());
    root.build();
    walk(&root, &["isxctl".to_owned()], is_wanted, &mut found);
    found
}

/// The line with arguments until the command takes it.
fn complete(command: &Grammar, line: Vec<String>) -> Vec<String> {
    // A document, where there is one, gets the command further than its own checks.
    let is_wanted = |arg: &&Arg| arg.is_required_set() || arg.get_long() == Some("data");
    let mut given: Vec<(&Arg, usize)> = command.get_arguments().filter(is_wanted).map(|arg| (arg, 0)).collect();
    for _ in 0..50 {
        let mut line = line.clone();
        for (arg, value) in &given {
            line.extend(arg.get_long().map(|long| format!("--{long}")));
            let fitting = VALUES.get(*value);
            line.push(
                fitting
                    .unwrap_or_else(|| panic!("{line:?}: none of VALUES fits {arg}"))
                    .to_string(),
            );
        }
        let Err(error) = Cli::read(&line) else { return line };
        let named = match error.get(ContextKind::InvalidArg) {
            Some(ContextValue::String(name)) => vec![name.clone()],
            Some(ContextValue::Strings(names)) => names.clone(),
            _ => panic!("{line:?}: {error}"),
        };
        for name in named {
            match given.iter_mut().find(|(arg, _)| arg.to_string() == name) {
                Some((_, value)) => *value += 1,
                None => {
                    // One of several, `<--merge <FILE>|--set <PATH=VALUE>>`, or one that is `[OPTIONAL]` elsewhere.
                    let arg = command
                        .get_arguments()
                        .find(|arg| name.contains(arg.to_string().trim_matches(['[', ']', '.'])));
                    given.push((arg.unwrap_or_else(|| panic!("{line:?}: no {name}: {error}")), 0));
                }
            }
        }
    }
    panic!("no line is found for {line:?}");
}

/// A command that names a request id, and fails before it has asked any node, knows nothing of earlier attempts under that id.
#[test]
fn no_command_denies_an_attempt_that_it_did_not_make() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.expect("a runtime");
    let lines = lines_with("request-id");
    assert!(lines.len() > 15, "{lines:?}");
    for line in lines {
        let id = RequestId(77).to_string();
        let nobody = ["--endpoint", "127.0.0.1:1", "--timeout", "20ms", "--yes", "--no-input"];
        let mut line = [line, nobody.map(str::to_owned).to_vec()].concat();
        for (named, wanted) in [(None, Committed::No), (Some(RequestId(77)), Committed::Unknown)] {
            if named.is_some() {
                line.extend(["--request-id".to_owned(), id.clone()]);
            }
            let cli = Cli::read(&line).unwrap_or_else(|error| panic!("{line:?}: {error}"));
            assert_eq!(cli.global.named, named, "{line:?}");
            let ended = runtime.block_on(dispatch(cli, Format::Json));
            let error = ended.expect_err("nobody is there");
            assert_eq!(error.committed(), wanted, "{line:?}: {}", error.text());
            let says_no = error.text().contains("nothing was changed");
            assert_eq!(says_no, wanted == Committed::No, "{line:?}: {}", error.text());
        }
    }
    let show = Cli::read(["isxctl", "request", "show", &RequestId(77).to_string()]);
    assert_eq!(show.expect("a command").global.named, Some(RequestId(77)));
}

/// Whatever command a write of unknown outcome ends, it is told to run only what it takes.
#[test]
fn no_command_is_advised_to_take_a_flag_that_it_lacks() {
    // One has its optional argument first, and writes no entity.
    let lines = lines_of(&|command| !command.has_subcommands() && command.get_name() != "set-replicas");
    assert!(lines.len() > 100, "{} commands", lines.len());
    let mut told = 0;
    for line in lines {
        let cli = Cli::read(&line).unwrap_or_else(|error| panic!("{line:?}: {error}"));
        let error = CtlError::from(isx_client::ClientError::Unknown {
            id: RequestId(7),
            service: "campaign".to_owned(),
            key: "c-1".to_owned(),
            last: "timed out".to_owned(),
        });
        for next in error.at(&cli.global.typed).next {
            let read = Cli::read(words(&next));
            assert!(
                read.is_ok(),
                "{line:?} is told `{next}`: {}",
                read.expect_err("an error")
            );
            told += 1;
        }
    }
    assert!(told > 100, "{told}");
}

/// What is printed behind `try` can be pasted into a shell: it is a command, with a comment at most, or a comment alone.
#[test]
fn what_is_to_be_tried_is_a_command_or_a_comment() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/cli");
    let mut tried = BTreeSet::new();
    for entry in std::fs::read_dir(folder).expect("golden files") {
        let text = std::fs::read_to_string(entry.expect("a file").path()).expect("readable");
        let lines = text
            .lines()
            .map(|line| line.strip_prefix("! ").unwrap_or(line).trim_start());
        tried.extend(
            lines
                .filter_map(|line| line.strip_prefix("try  "))
                .map(|line| line.trim().to_owned()),
        );
    }
    assert!(tried.len() > 30, "{tried:?}");
    for line in tried {
        let program = line.split(' ').next().unwrap_or_default();
        assert!(
            program == "#" || shell::PROGRAMS.contains(&program),
            "`{line}` is prose"
        );
        let remark = shell::remark_in(&line).map_or("#", |at| &line[at..]);
        assert!(remark.starts_with('#'), "`{line}` has a remark that is no comment");
        let line = STEADY
            .iter()
            .fold(line.clone(), |line, (steady, value)| line.replace(steady, value));
        let read = std::process::Command::new("sh").args(["-n", "-c", &line]).output();
        assert!(
            line.contains('<') || read.expect("sh runs").status.success(),
            "`{line}` is no shell command"
        );
    }
}

/// Every flag of every command, with the command that it belongs to; global ones once.
fn flags() -> Vec<(String, Arg)> {
    fn walk(grammar: &Grammar, name: &str, found: &mut Vec<(String, Arg)>) {
        let own = grammar
            .get_arguments()
            .filter(|arg| name == "isxctl" || !arg.is_global_set());
        found.extend(own.map(|arg| (format!("{name} {arg}"), arg.clone())));
        for command in grammar.get_subcommands().filter(|command| command.get_name() != "help") {
            walk(command, &format!("{name} {}", command.get_name()), found);
        }
    }
    let (mut root, mut found) = (Cli::command(), Vec::new());
    root.build();
    walk(&root, "isxctl", &mut found);
    found
}

/// What a flag says to a value.
fn judge(flag: &Arg, value: &str) -> Result<(), String> {
    let parser = flag.get_value_parser().clone();
    let probe = Arg::new("probe").long("probe").value_parser(parser);
    let read = Grammar::new("test")
        .arg(probe)
        .try_get_matches_from(["test", &format!("--probe={value}")]);
    read.map(|_| ()).map_err(|error| error.to_string())
}

/// Lengths of time and sizes are read by one parser: every flag that takes one takes each unit, says so in its value's name, and
/// refuses anything else with the same words. No flag takes a bare number of a unit that its name does not have.
#[test]
fn every_length_of_time_and_size_has_the_same_units() {
    let spans = ["1d", "24h", "1440m", "86400s", "86400000ms", "23h60m"];
    let sizes = ["64MiB", "65536KiB", "67108864", "0.0625GiB"];
    let (mut of_time, mut of_size) = (0, 0);
    for (name, flag) in flags() {
        let value_name = flag.get_value_names().map_or(String::new(), |names| names.concat());
        // `TIME|SPAN` takes either, and must treat spans like any other flag.
        let last_form = value_name.rsplit('|').next().unwrap_or_default();
        let prefix = last_form.strip_suffix("SPAN").unwrap_or_default();
        let takes = |value: &str| judge(&flag, &format!("{prefix}{value}"));
        let is_free_text = takes("7 parsecs").is_ok();
        let [is_span, is_size] = ["SPAN", "SIZE"].map(|unit| value_name.ends_with(unit));
        let form = if is_span { units::SPAN_FORM } else { units::SIZE_FORM };
        if is_span || is_size {
            let refusal = takes("7 parsecs").expect_err("no such unit");
            assert!(refusal.contains(form), "{name}: {refusal}");
            let same: &[&str] = if is_span { &spans } else { &sizes };
            let judged: BTreeSet<bool> = same.iter().map(|value| takes(value).is_ok()).collect();
            assert_eq!(judged.len(), 1, "{name} takes only some of {same:?}");
            if let Err(refusal) = takes(same[0]) {
                assert!(refusal.contains(" is outside the range "), "{name}: {refusal}");
            }
            (of_time, of_size) = (of_time + usize::from(is_span), of_size + usize::from(is_size));
        } else if !is_free_text && !name.contains("<DOMAIN") {
            assert!(
                takes("10m").is_err() && takes("1MiB").is_err(),
                "{name}: name its value SPAN or SIZE"
            );
            let help = flag
                .get_help()
                .map(ToString::to_string)
                .unwrap_or_default()
                .to_lowercase();
            let is_number = takes("64").is_ok() && takes("x").is_err();
            let speaks = ["seconds", "how long", "this long", "minutes", "bytes", "mib", "gib"];
            let says = ["bytes", "mib", "gib"]
                .iter()
                .any(|unit| name.contains(&format!("-{unit}")));
            let is_amount = is_number && speaks.iter().any(|word| help.contains(word));
            assert!(
                !is_amount || says,
                "{name} takes a number whose unit only its help has: {help}"
            );
        }
    }
    assert!(of_time > 30 && of_size >= 2, "{of_time} and {of_size} flags were found");
}

/// Arguments that name a file or a directory to read.
const READ: [&str; 13] = [
    "ca",
    "ca_key",
    "certificate",
    "dir",
    "file",
    "key",
    "key_file",
    "keys_from",
    "merge",
    "new_key_file",
    "plan",
    "schema",
    "survivors",
];

/// Each argument that names a file is known as one that is read or as one that is written, and none is written that is read.
#[test]
fn no_command_writes_a_file_that_it_reads() {
    let mut written = 0;
    for (name, flag) in flags() {
        if flag.get_value_parser().type_id() == std::any::TypeId::of::<PathBuf>() {
            let id = flag.get_id().as_str();
            let is_written = files::WRITTEN.contains(&id);
            assert!(
                is_written != READ.contains(&id),
                "{name}: add `{id}` to READ or to files::WRITTEN"
            );
            written += usize::from(is_written);
        }
    }
    assert!(written > 5, "{written}");
    let dir = tempfile::tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name).to_string_lossy().into_owned();
    let (file, link, twin) = (path("file"), path("link"), path("twin"));
    std::fs::write(&file, "text").expect("written");
    std::os::unix::fs::symlink(&file, &link).expect("a link");
    std::fs::hard_link(&file, &twin).expect("a link");
    let commands = [
        ("campaign import IN --rejects OUT", "--rejects"),
        ("campaign import --rejects=OUT IN", "--rejects"),
        ("shard split s-2 --keys-from IN --plan-out OUT", "--plan-out"),
        ("cert issue-node n2 --ca x --ca-key x --key IN --out OUT", "--out"),
    ];
    for (command, flag) in commands {
        let read = |out: &str| {
            let line = command.replace("IN", &file).replace("OUT", out);
            Cli::read(format!("isxctl {line}").split(' '))
        };
        for out in [&file, &link, &twin, &path("./file")] {
            let error = read(out).expect_err("the same file");
            let text = error.to_string();
            assert!(text.contains(flag) && text.contains("overwrite"), "{text}");
            assert_eq!(error.exit_code(), i32::from(exit::USAGE));
        }
        assert!(read(&path("other")).is_ok());
        let error = read("-").expect_err("no file").to_string();
        assert!(error.contains(flag) && error.contains("`./-`"), "{error}");
    }
    assert_eq!(std::fs::read_to_string(&file).expect("readable"), "text");
}

/// Words of a line as a shell reads them, up to the end of its first command.
fn words(line: &str) -> Vec<String> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<String>, None);
    for c in line.chars() {
        match (quote, c) {
            (Some(end), c) if c == end => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, '|' | ';' | '>' | '&' | '#') if word.is_none() => break,
            (None, ';') => break,
            (None, ' ') => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    words
}

/// Each command line of the golden files with the commands that it printed.
fn printed() -> Vec<(String, Vec<String>)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/cli");
    let nouns: BTreeSet<String> = Cli::command()
        .get_subcommands()
        .map(|noun| noun.get_name().to_owned())
        .collect();
    let mut found: Vec<(String, Vec<String>)> = Vec::new();
    for entry in std::fs::read_dir(folder).expect("golden files") {
        let text = std::fs::read_to_string(entry.expect("a file").path()).expect("readable");
        for line in text.lines() {
            if let Some(run) = line.strip_prefix("$ ") {
                found.push((run.to_owned(), Vec::new()));
                continue;
            }
            let line = line.strip_prefix("! ").unwrap_or(line);
            // Words beside lines of JSON.
            let document: serde_json::Value = serde_json::from_str(line).unwrap_or_default();
            let line = if document.is_object() {
                document["next"][0].as_str().unwrap_or_default()
            } else {
                line
            };
            // One of a JSON list.
            let text: Option<String> = serde_json::from_str(line.trim().trim_end_matches(',')).ok();
            let line = text.unwrap_or_else(|| line.to_owned());
            let commands = shell::parts(&line).into_iter().filter_map(|part| {
                let command = &part[shell::command_in(part)?..];
                let noun = command.split(' ').nth(1)?;
                nouns.contains(noun).then(|| command.to_owned())
            });
            if let Some((_, told)) = found.last_mut().filter(|_| !line.contains("Usage:")) {
                told.extend(commands);
            }
        }
    }
    found
}

/// What the golden files have in the place of values that differ from run to run, as values that can be read.
const STEADY: [(&str, &str); 5] = [
    ("<request>", "r-00000000000000000000000004"),
    ("<op>", "op-1"),
    ("<s>", "s-1"),
    ("<token-id>", "t-00000000"),
    ("...", ""),
];

/// Flags that are about how a command was run, or that the next run has others of.
const REPLACED: [&str; 14] = [
    "--dry-run",
    "--no-input",
    "--yes",
    "--confirm",
    "--continue",
    "--resume",
    "--resume-from",
    "--from",
    "--at",
    "--into",
    "--by",
    "--keys-from",
    "--request-id",
    "--json",
];

/// A printed command, run unchanged, does what was meant: it is valid, and it keeps the options of the first run.
#[test]
fn every_printed_command_can_be_run() {
    let (mut read, mut again) = (0, 0);
    for (run, told) in printed() {
        let run = words(&run);
        for mut command in told {
            for (steady, value) in STEADY {
                command = command.replace(steady, value);
            }
            // What clap says of a usage is no command.
            if command.contains('<') {
                continue;
            }
            let line = words(&command);
            if let Err(error) = Cli::read(&line) {
                assert!(
                    !error.use_stderr(),
                    "`{command}`, printed by {run:?}, is no command: {error}"
                );
            }
            read += 1;
            let is_same = run.len() > 3 && line.len() > 3 && run[..4] == line[..4];
            if is_same {
                again += 1;
                let flags = run.iter().filter(|word| word.starts_with("--"));
                let lost: Vec<&String> = flags
                    .filter(|flag| !REPLACED.contains(&flag.split('=').next().unwrap_or_default()))
                    .filter(|flag| !line.contains(flag))
                    .collect();
                assert!(lost.is_empty(), "`{command}` has lost {lost:?} of {run:?}");
            }
        }
    }
    assert!(read > 100 && again > 3, "{read} commands, {again} of them a run again");
}

/// A value in a printed command is quoted: [`shell::command`] does it, and `format!` does not.
#[test]
fn no_printed_command_is_put_together_by_hand() {
    let mut files = Vec::new();
    sources(Path::new(env!("CARGO_MANIFEST_DIR")), &mut files);
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../health"), &mut files);
    let nouns: Vec<String> = Cli::command()
        .get_subcommands()
        .map(|noun| noun.get_name().to_owned())
        .collect();
    for path in files {
        let text = std::fs::read_to_string(&path).expect("readable");
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for (at, _) in code.match_indices("format!(") {
            let Some(literal) = code[at..].split('"').nth(1) else {
                continue;
            };
            for command in literal.split("isxctl ").skip(1) {
                let command = command.split("\\n").next().unwrap_or_default().replace("{{", "");
                let is_command = nouns.iter().any(|noun| command.split(' ').next() == Some(noun));
                let line = code[..at].matches('\n').count() + 1;
                assert!(
                    !is_command || !command.contains('{'),
                    "{}:{line}: `command!` quotes what is put into `isxctl {command}`",
                    path.display()
                );
            }
        }
    }
}

/// `--dry-run` and `--confirm` are heard wherever they stand, also by commands that have a flag of that name themselves.
#[test]
fn a_dry_run_is_one_wherever_the_flag_stands() {
    for line in [
        "isxctl --dry-run node drain n1",
        "isxctl node --dry-run drain n1",
        "isxctl node drain n1 --dry-run",
        "isxctl router set --hops 3 --dry-run",
    ] {
        let cli = Cli::read(line.split(' ')).unwrap_or_else(|error| panic!("{line}: {error}"));
        assert!(cli.global.dry_run, "{line}");
        let told = format!("{:?}", cli.command);
        assert!(!told.contains("dry_run: false"), "{line}: {told}");
    }
}

#[test]
fn the_command_line_is_consistent() {
    Cli::command().debug_assert();
}

/// An address is accepted on the command line where a node may have it.
#[test]
fn an_endpoint_keeps_the_rules_of_addresses() {
    for &(address, is_reached, _) in ADDRESS_FORMS {
        let read = Cli::read(["isxctl", "--endpoint", &format!("n1@{address}"), "status"]);
        assert_eq!(read.is_ok(), is_reached, "{address}");
    }
}

/// The variables that the command line reads are those of which misspelt ones are told.
#[test]
fn every_variable_is_known_by_name() {
    fn walk(grammar: &Grammar, found: &mut BTreeSet<String>) {
        let variables = grammar.get_arguments().filter_map(|arg| arg.get_env()?.to_str());
        found.extend(variables.map(str::to_owned));
        grammar.get_subcommands().for_each(|command| walk(command, found));
    }
    // `isx_client` reads this one.
    let mut found = BTreeSet::from(["ISX_CONFIG".to_owned()]);
    walk(&Cli::command(), &mut found);
    assert_eq!(found.into_iter().collect::<Vec<_>>(), TOOL_VARIABLES);
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).expect("a readable folder") {
        let path = entry.expect("a readable folder").path();
        match path.extension() {
            _ if path.is_dir() => sources(&path, found),
            Some(end) if end == "rs" => found.push(path),
            _ => {}
        }
    }
}

/// What a terminal would obey is taken out in `screen`, so nothing else writes to one.
#[test]
fn only_the_screen_writes_to_a_terminal() {
    // The last one asks which files these are.
    const ALLOWED: [&str; 3] = ["screen.rs", "screen", "files.rs"];
    const WRITES: [&str; 8] = [
        "println!",
        "print!",
        "dbg!",
        "stdout()",
        "stderr()",
        "ProgressBar",
        "/dev/tty",
        ".print()",
    ];
    let mut files = Vec::new();
    sources(Path::new(env!("CARGO_MANIFEST_DIR")), &mut files);
    assert!(files.len() > 60);
    for path in files.iter().filter(|path| {
        !ALLOWED
            .iter()
            .any(|name| path.ends_with(name) || path.parent().is_some_and(|folder| folder.ends_with(name)))
    }) {
        let text = std::fs::read_to_string(path).expect("readable");
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        let code = code.replace("stdout().is_terminal()", "");
        let code = code.replace("stderr().is_terminal()", "").replace("use_stderr()", "");
        let found = WRITES
            .iter()
            .find(|way| code.contains(**way))
            .filter(|_| !path.ends_with("tests.rs"));
        assert!(found.is_none(), "{}: {found:?} goes past `screen`", path.display());
    }
}

/// A word of the command line is spelt out where it is told what is wrong with it.
#[test]
fn a_wrong_command_line_is_told_without_its_controls() {
    for line in [
        "isxctl con\x1b[2Jtext",
        "isxctl status --no\u{9b}pe",
        "isxctl op show a\u{202e}b",
    ] {
        let arguments: Vec<std::ffi::OsString> = line.split(' ').map(Into::into).collect();
        let error = Cli::read(&arguments).expect_err("no such command");
        let text = command::uncoloured(&error, &arguments);
        let told = render::visible::lines(&text);
        let odd = line.chars().find(|&c| render::visible::is_unseen(c)).expect("one");
        assert!(told.contains(&format!("\\u{:04x}", u32::from(odd))), "{told}");
    }
}
