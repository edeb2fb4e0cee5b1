//! Runs the scripts for JSON, and checks the documents against `docs/reference/schemas`.
use isx_ctl::Cli;
use isx_ctl::reference::{command_name, command_names};
use serde_json::{Value, json};
use std::collections::BTreeMap;

use super::{sandbox_for, schema};
use crate::support::{Ran, Sandbox, is_update, repository};

/// A line of a golden file that runs one command of `isxctl`, without what its output goes through and without a format of its own.
fn single(line: &str) -> Option<(String, Vec<String>)> {
    let (mut words, mut word, mut quote, mut end) = (Vec::new(), None::<String>, None, line.len());
    for (at, c) in line.char_indices() {
        match (quote, c) {
            (Some(close), c) if c == close => quote = None,
            (None, '\'' | '"') => {
                quote = Some(c);
                word.get_or_insert_default();
            }
            (None, '|') if !line.contains('>') => {
                end = at;
                break;
            }
            (None, '|' | ';' | '&' | '>' | '<' | '(' | '`') => return None,
            (None, ' ') => words.extend(word.take()),
            (_, c) => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    let mut told = line[..end].trim().to_owned();
    for format in ["json", "jsonl", "plain", "name", "table", "wide"] {
        for flag in ["-o ", "--output "] {
            told = told.replace(&format!(" {flag}{format}"), "");
        }
    }
    let told = told.replace(" --json", "");
    (words.first().map(String::as_str) == Some("isxctl")).then_some((told, words))
}

/// With `-o plain` these print users' JSON, a line each.
const OF_ENTITIES: [&str; 4] = ["entity get", "entity watch", "entity reply", "workflow result"];

/// How a command may end whose dry run went well: the time was up, it is partly done, or consent is missing. A dry run asks for
/// no consent and waits for nothing.
const NOT_TRIED: [i32; 3] = [8, 10, 13];

/// What a command printed for programs.
struct Printed {
    line: String,
    /// Such as `node list`.
    command: String,
    document: Value,
}

/// These print what is no document of theirs: a script, and lines for `import`.
const NO_DOCUMENT: [&str; 3] = ["completion", "dev data", "entity export"];

fn run_with(home: &Sandbox, line: &str, format: &str) -> Ran {
    Ran::of(home.shell("", line).env("ISX_OUTPUT", format))
}

/// Runs a file's commands as a program does that reads JSON.
fn documents(home: &Sandbox, name: &str) -> Vec<Printed> {
    let file = repository("tests/cli").join(name);
    let text = std::fs::read_to_string(&file).expect("the file");
    let mut found = Vec::new();
    for entry in format!("\n{text}").split("\n$ ").skip(1) {
        let (line, shown) = entry.split_once('\n').unwrap_or((entry, ""));
        let line = &expanded(home, line);
        let known = single(line).and_then(|(line, words)| Some((line, command_name(&words)?)));
        let Some((line, (command, is_read))) = known.filter(|(_, (name, _))| !NO_DOCUMENT.contains(&name.as_str()))
        else {
            home.run(line);
            continue;
        };
        let tried = (!is_read).then(|| run_with(home, &format!("{line} --dry-run"), "json"));
        let output = run_with(home, &line, "json");
        let Ran { code, out, err } = &output;
        let mut add = |text: &str| {
            let document = serde_json::from_str(text).unwrap_or_else(|_| json!(text));
            let (line, command) = (line.clone(), command.clone());
            found.push(Printed {
                line,
                command,
                document,
            });
        };
        match command.as_str() {
            // A line for each change, until the user interrupts it.
            "entity watch" => out.lines().for_each(&mut add),
            _ if out.is_empty() && *code != 0 => {}
            _ => add(out),
        }
        let is_usual = command == "entity watch" && err.starts_with("resynchronised");
        if !err.is_empty() && !is_usual {
            add(err);
        }
        let is_list = serde_json::from_str::<Value>(out).is_ok_and(|document| document["items"].is_array());
        if is_read && *code == 0 && !line.contains("--columns") {
            match is_list {
                true => check_plain(home, &line),
                false if OF_ENTITIES.contains(&command.as_str()) => {}
                false => check_plain_document(home, &line),
            }
        }
        let (tried, done) = (tried.map(|tried| tried.code), Some(*code));
        let differs = tried.is_some_and(|tried| tried != 2)
            && tried != done
            && !done.is_some_and(|code| NOT_TRIED.contains(&code));
        // Such a command does nothing, while those after it count on what it was to do.
        let lacks_consent = done == Some(13) && !shown.contains("[exit 13]");
        if differs || lacks_consent {
            let text = format!("its dry run ends with {tried:?}, and it ends with {done:?}: {err}");
            found.push(Printed {
                document: json!(text),
                line,
                command,
            });
        }
    }
    found
}

/// A line with what the commands in `$(...)` print in their place, unless it has several commands.
fn expanded(home: &Sandbox, line: &str) -> String {
    let (mut told, mut rest) = (String::new(), line);
    while let Some((before, (inner, after))) = rest
        .split_once("$(")
        .and_then(|(before, rest)| Some((before, rest.split_once(')')?)))
    {
        if !line.starts_with("isxctl ") || line.contains(';') {
            return line.to_owned();
        }
        let output = home.run(inner);
        told += before;
        told += output.out.trim();
        rest = after;
    }
    told + rest
}

/// What is no list: a line for each value, with its path before it.
fn check_plain_document(home: &Sandbox, line: &str) {
    let text = run_with(home, line, "plain").out;
    let is_value = |line: &str| line.split('\t').filter(|cell| !cell.is_empty()).count() == 2;
    assert!(
        !text.is_empty() && text.lines().all(is_value),
        "`{line}` -o plain: {text}"
    );
}

/// A list for `cut` and `awk`: each line has the same number of cells, and none of them is empty.
fn check_plain(home: &Sandbox, line: &str) {
    let text = run_with(home, line, "plain").out;
    let cells = |line: &str| line.split('\t').filter(|cell| !cell.is_empty()).count();
    let counts: Vec<usize> = text.lines().map(cells).collect();
    let is_even = counts.windows(2).all(|pair| pair[0] == pair[1]);
    assert!(
        is_even && !text.contains("\t\t"),
        "`{line}` -o plain: {counts:?}\n{text}"
    );
}

/// What a document does against the rules that hold for all of them.
fn against_the_rules(value: &Value, at: &str, found: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            for (name, value) in fields {
                let at = format!("{at}/{name}");
                if schema::ANY.contains(&name.as_str()) {
                    continue;
                }
                let is_map = schema::MAPS.contains(&at.rsplit('/').nth(1).unwrap_or_default());
                // `simulate` repeats some members under the names that release be0e491 printed.
                let is_alias = fields.iter().any(|(other, same)| {
                    other.eq_ignore_ascii_case(&name.replace('_', "")) && other != name && same == value
                });
                if !is_map && !is_alias && !name.chars().all(|c| c.is_ascii_alphanumeric()) {
                    found.push(format!("{at}: names are written like `asOf`"));
                }
                // Alone, or at the end of a pipe.
                let is_command = |value: &Value| {
                    let text = value.as_str().and_then(|text| text.rsplit("| ").next());
                    let words = text.and_then(single).map(|(_, words)| words);
                    words.is_some_and(|words| Cli::read(words).is_ok())
                };
                // That of a blocker has a line for each.
                let are_commands = match value {
                    Value::Array(all) => all.iter().all(is_command),
                    Value::String(text) => text.lines().all(|line| is_command(&json!(line))),
                    _ => true,
                };
                if name == "next" && !are_commands {
                    found.push(format!("{at}: {value} can't all be run"));
                }
                against_the_rules(value, &at, found);
            }
        }
        Value::Array(items) => items.iter().for_each(|item| against_the_rules(item, at, found)),
        Value::String(text) => {
            let (number, unit) = text.split_once(' ').unwrap_or((text, ""));
            if number.parse::<f64>().is_ok() && ["B", "KiB", "MiB", "GiB", "TiB"].contains(&unit) {
                found.push(format!("{at}: {text} is to be a number of bytes"));
            }
        }
        _ => {}
    }
}

const SCHEMAS: &str = "docs/reference/schemas/isxctl.json";

/// Every command prints documents that the schemas describe. `ISX_UPDATE=1` drafts the entries of new documents and commands. It never
/// changes an existing entry: those are contracts, edited by hand.
fn check_documents() {
    let scripts = [
        "alone",
        "entities",
        "operator",
        "trouble",
        "watch",
        "schemas",
        "activities",
        "documents",
        "upgrade",
        "backups",
        "handlers",
        "workflows",
    ];
    let scripts = scripts.map(|name| format!("{name}.txt"));
    let printed: Vec<Printed> = scripts
        .iter()
        .flat_map(|name| documents(&sandbox_for(name), name))
        .collect();
    let file = repository(SCHEMAS);
    let mut schemas: Value = serde_json::from_str(&std::fs::read_to_string(&file).expect("the schemas")).expect("JSON");
    let published = schemas.clone();
    let mut found = Vec::new();
    let mut named: BTreeMap<String, Vec<Value>> =
        serde_json::from_value(schemas["commands"].clone()).unwrap_or_default();
    for Printed {
        line,
        command,
        document,
    } in &printed
    {
        let Some(name) = document["schema"].as_str().and_then(|text| text.split('/').next()) else {
            found.push(format!("`{line}`: no document with a schema: {document}"));
            continue;
        };
        let mut faults = Vec::new();
        against_the_rules(document, "", &mut faults);
        let of = named.entry(command.clone()).or_default();
        if is_update() && published["$defs"][name].is_null() {
            schema::widen(&mut schemas["$defs"][name], document, "");
        }
        if name != "isx.error" && !of.contains(&json!(name)) {
            if is_update() && published["commands"][command].is_null() {
                of.push(json!(name));
            } else {
                faults.push(format!("`{command}` is not said to print {name}"));
            }
        }
        match &schemas["$defs"][name] {
            Value::Null => faults.push(format!("there is no schema {name}")),
            schema => schema::faults(schema, document, "", &mut faults),
        }
        found.extend(faults.into_iter().map(|fault| format!("`{line}`: {name}{fault}")));
    }
    let without = command_names().into_iter().filter(|name| !NO_DOCUMENT.contains(name));
    let without: Vec<&str> = without
        .filter(|name| named.get(*name).is_none_or(Vec::is_empty))
        .collect();
    if is_update() {
        let all = schemas["$defs"].as_object_mut().into_iter().flatten();
        all.filter(|(name, _)| published["$defs"][name.as_str()].is_null())
            .for_each(|(_, schema)| schema::allow_unknown(schema));
        let all = schemas["$defs"].as_object().into_iter().flatten();
        let refs: Vec<Value> = all
            .map(|(name, _)| json!({"$ref": format!("#/$defs/{name}")}))
            .collect();
        let mut defs: Vec<(&String, &Value)> = schemas["$defs"].as_object().into_iter().flatten().collect();
        defs.sort_by_key(|(name, _)| *name);
        let defs: serde_json::Map<String, Value> =
            defs.into_iter().map(|(name, of)| (name.clone(), of.clone())).collect();
        let whole = json!({
            "$schema": "https://json-schema.org/draft/2020-12/schema",
            "title": "What isxctl prints with -o json",
            "description": "`commands` says which of the documents in `$defs` a command prints. Any of them may end in isx.error instead, on standard error. What is not known is null.",
            "commands": named, "anyOf": refs, "$defs": defs,
        });
        let text = serde_json::to_string_pretty(&whole).expect("JSON") + "\n";
        std::fs::write(&file, text).expect("writable");
    }
    found.sort();
    found.dedup();
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(without.is_empty(), "{SCHEMAS} has no schema for {without:?}");
}

mod sweep {
    #[test]
    #[ignore = "sweep"]
    fn every_command_prints_documents_of_its_schema() {
        super::check_documents();
    }
}
