//! `commands.txt`, `json.txt`, `codes.txt` and `configuration.txt`: what scripts and operators rely on.
//!
//! Hidden flags and aliases are left out. Some facts come from `docs/reference`. The tests `cli` and `exits` compare those pages with the programs.
use std::process::Command;

use clap::CommandFactory;
use isx_ctl::{Cli, exit, reference};
use isx_daemon::config;
use isx_protocol::error::Code;
use serde_json::Value;

use super::release::{Release, output, read};

fn files() -> [(&'static str, Vec<String>); 4] {
    let (mut commands, mut root) = (Vec::new(), Cli::command());
    root.build();
    isxctl(&root, "isxctl", &[], &mut commands);
    isxd(&[], &mut commands);
    [
        ("commands.txt", commands),
        ("json.txt", json()),
        ("codes.txt", codes()),
        ("configuration.txt", configuration()),
    ]
}

fn isxctl(command: &clap::Command, path: &str, inherited: &[&clap::Arg], facts: &mut Vec<String>) {
    let name = |arg: &clap::Arg| match (arg.get_long(), arg.get_short()) {
        (Some(long), _) => format!("--{long}"),
        (_, Some(short)) => format!("-{short}"),
        _ => format!("#{}", arg.get_index().expect("a position")),
    };
    let args: Vec<&clap::Arg> = command.get_arguments().collect();
    // A new required argument breaks existing command lines, so the whole set is one fact.
    let mut required: Vec<String> = args
        .iter()
        .filter(|arg| arg.is_required_set())
        .map(|arg| name(arg))
        .collect();
    required.sort();
    facts.push(format!("{path} requires [{}]", required.join(" ")));
    facts.extend(
        command
            .get_visible_aliases()
            .map(|alias| format!("{path} alias {alias}")),
    );
    for arg in &args {
        // The help lists the global flags on a page of their own.
        let is_hidden = arg.is_hide_set() && !arg.is_global_set();
        if is_hidden || arg.get_id() == "help" || arg.is_global_set() && inherited.contains(arg) {
            continue;
        }
        let mut traits = vec![format!("takes {}", arg.get_num_args().unwrap_or_default())];
        traits.extend(arg.is_global_set().then(|| "global".to_owned()));
        let repeats = matches!(arg.get_action(), clap::ArgAction::Append | clap::ArgAction::Count);
        traits.extend(repeats.then(|| "repeats".to_owned()));
        let shorts = arg
            .get_visible_short_aliases()
            .into_iter()
            .flatten()
            .chain(arg.get_short());
        traits.extend(shorts.map(|short| format!("short -{short}")));
        traits.extend(arg.get_env().map(|variable| format!("env {}", variable.display())));
        traits.extend(
            arg.get_value_delimiter()
                .map(|delimiter| format!("delimiter {delimiter}")),
        );
        if arg.get_action().takes_values() {
            traits.extend(
                arg.get_default_values()
                    .iter()
                    .map(|value| format!("default {}", value.display())),
            );
            for value in arg.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
                traits.push(format!("value {}", value.get_name()));
            }
        }
        // A flag can get a new name if the old one stays as an alias.
        let aliases = arg
            .get_visible_aliases()
            .into_iter()
            .flatten()
            .map(|alias| format!("--{alias}"));
        for name in aliases.chain([name(arg)]) {
            facts.extend(traits.iter().map(|fact| format!("{path} {name} {fact}")));
        }
    }
    for inner in command
        .get_subcommands()
        .filter(|inner| inner.get_name() != "help" && !inner.is_hide_set())
    {
        isxctl(inner, &format!("{path} {}", inner.get_name()), &args, facts);
    }
}

/// Reads the help, because the tree is private to the program.
fn isxd(words: &[&str], facts: &mut Vec<String>) {
    let help = output(
        Command::new(env!("CARGO_BIN_EXE_isxd"))
            .args(words)
            .arg("-h")
            .env("COLUMNS", "1000"),
    );
    let help = String::from_utf8(help).expect("UTF-8");
    let (path, mut section) = ([&["isxd"], words].concat().join(" "), "");
    for line in help.lines().filter(|line| !line.is_empty()) {
        let first = line.trim_start().split("  ").next().unwrap_or_default();
        if let Some(usage) = line.strip_prefix("Usage: ") {
            facts.push(usage.replace(" [OPTIONS]", ""));
        } else if !line.starts_with(' ') {
            section = line;
        } else if section == "Commands:" && first != "help" {
            isxd(&[words, &[first]].concat(), facts);
        } else if section == "Options:" && first.starts_with('-') {
            facts.extend(first.split(", ").map(|flag| format!("{path} {flag}")));
            facts.extend(line.split(" [").skip(1).map(|note| format!("{path} {first} [{note}")));
        }
    }
}

fn json() -> Vec<String> {
    let page: Value = read("docs/reference/schemas/isxctl.json").parse().expect("JSON");
    let mut facts = Vec::new();
    for (command, names) in page["commands"].as_object().expect("commands") {
        facts.extend(
            names
                .as_array()
                .expect("names")
                .iter()
                .map(|name| format!("{command} prints {name}")),
        );
    }
    for (name, schema) in page["$defs"].as_object().expect("documents") {
        members(schema, name, true, &mut facts);
    }
    facts
}

/// One fact for each member that a JSON Schema describes. `?` marks an optional member.
fn members(schema: &Value, path: &str, is_required: bool, facts: &mut Vec<String>) {
    let words = ["type", "format", "const"].map(|keyword| &schema[keyword]);
    let words = words
        .iter()
        .flat_map(|word| word.as_array().map_or(std::slice::from_ref(*word), Vec::as_slice));
    let words: Vec<&str> = words.filter_map(Value::as_str).filter(|word| *word != "null").collect();
    facts.push(format!(
        "{path}{} ({})",
        if is_required { "" } else { "?" },
        words.join(" ")
    ));
    for (name, member) in schema["properties"].as_object().into_iter().flatten() {
        // `simulate` repeats some members in snake case, for programs from before 0.3.0.
        if path.starts_with("isx.simulate") && name.contains('_') {
            continue;
        }
        let is_required = schema["required"]
            .as_array()
            .is_some_and(|all| all.iter().any(|other| other == name));
        members(member, &format!("{path}/{name}"), is_required, facts);
    }
    for inner in [&schema["items"], &schema["additionalProperties"]] {
        if inner.is_object() {
            members(inner, &format!("{path}/*"), true, facts);
        }
    }
}

/// The cells of a table row that starts with a name in backticks.
fn cells(line: &str) -> Option<Vec<&str>> {
    let cells = line.strip_prefix("| `")?.split('|');
    Some(cells.map(|cell| cell.trim().trim_matches('`')).collect())
}

fn codes() -> Vec<String> {
    let error = |&code: &Code| {
        format!(
            "error {} {code:?} {:?} {:?} exit {}",
            code.number(),
            code.class(),
            code.proof(),
            exit::of(code)
        )
    };
    let mut facts: Vec<String> = Code::ALL.iter().map(error).collect();
    macro_rules! exits {
        ($program:literal $module:path: $($name:ident)*) => {{
            use $module as codes;
            facts.extend([$(format!("exit of {} {} {}", $program, stringify!($name), codes::$name)),*]);
        }};
    }
    exits!("isxd" isx_daemon::error::exit: DONE USAGE INTERNAL DISK TEMPORARY REMOVED PERMISSION CONFIG DISK_FULL NEWER_DATA);
    exits!("isxctl" isx_ctl::exit: OK UNEXPECTED USAGE NOT_FOUND CONFLICT REFUSED NOT_ALLOWED UNREACHABLE TIME_LIMIT UNKNOWN PARTLY
        WARN CRITICAL CONSENT SKEW THROTTLED EXHAUSTED INVALID CHANGES INTERRUPTED);
    facts.extend(
        reference::findings()
            .lines()
            .filter_map(|line| Some(format!("finding {}", line.strip_prefix("## ")?))),
    );
    for row in read("docs/reference/exits.md").lines().filter_map(cells) {
        let codes = row.iter().enumerate().filter(|(_, cell)| cell.parse::<u8>().is_ok());
        facts.extend(codes.map(|(situation, code)| format!("{}, situation {situation}: {code}", row[0])));
    }
    facts
}

fn configuration() -> Vec<String> {
    let (page, mut section, mut facts) = (config::reference(), "", Vec::new());
    for line in page.lines() {
        section = line.strip_prefix("## ").unwrap_or(section);
        if let Some(row) = cells(line) {
            facts.push(format!("{section} {}", row[0]));
            // Other defaults are described in prose.
            if row[1].parse::<toml::Value>().is_ok() {
                facts.push(format!("{section} {} = {}", row[0], row[1]));
            }
        }
    }
    facts
}

#[test]
fn commands_json_codes_and_configuration_remain() {
    for (file, facts) in files() {
        for release in Release::all().into_iter().filter(Release::is_since_0_3) {
            release.check(file, &facts);
        }
    }
}

#[test]
#[ignore = "records a new release"]
fn record() {
    for (file, facts) in files() {
        Release::to_record().record(file, &facts);
    }
}
