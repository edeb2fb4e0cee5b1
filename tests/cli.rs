//! `isxctl` as its users see it: tests/cli/*.txt hold command lines and what they print, run against real clusters.
//!
//! In a file, `$ ` begins a command for `sh`; what follows is its standard output, then its standard error with `! ` before
//! each line, then its exit code unless that is 0. What differs from run to run (ids, times, sizes) is written `<...>`.
//! `ISX_GOLDEN=write cargo test --test cli` writes the files anew; the difference is reviewed like code.
//! The same commands are run once more for JSON, which docs/reference/schemas describes.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use isx::client::context::Contexts;
use isx::ctl::Cli;
use isx::ctl::dev::{NewNode, init};
use isx::ctl::reference::{command_name, command_names};
use serde_json::{Value, json};
use tempfile::TempDir;

#[path = "common/schema.rs"]
mod schema;

/// After this long, `isxctl health` itself calls an election stuck.
const ELECTION_MAX: Duration = Duration::from_secs(5);

/// A user's home with nothing in it, and a local cluster where one is wanted.
struct Place {
    dir: TempDir,
    has_cluster: bool,
}

impl Place {
    fn empty() -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        Self {
            dir,
            has_cluster: false,
        }
    }

    /// Three nodes on free ports, known as the current context, running.
    fn with_cluster() -> Self {
        let mut place = Self::empty();
        place.has_cluster = true;
        let sockets: Vec<std::net::UdpSocket> = (0..3)
            .map(|_| std::net::UdpSocket::bind("127.0.0.1:0").expect("a port"))
            .collect();
        let nodes: Vec<NewNode> = sockets
            .iter()
            .zip(["a", "b", "c"])
            .enumerate()
            .map(|(at, (socket, zone))| NewNode {
                name: format!("n{}", at + 1),
                address: socket.local_addr().expect("bound").to_string(),
                zone: zone.to_owned(),
            })
            .collect();
        drop(sockets);
        let context = init(&place.path("dev"), "dev", &nodes, 3).expect("files");
        let mut contexts = Contexts::default();
        contexts.contexts.insert("dev".to_owned(), context);
        contexts.current = Some("dev".to_owned());
        contexts.write(&place.path("contexts.toml")).expect("writable");
        let up = place.run("isxctl dev up");
        assert!(up.status.success(), "{}", String::from_utf8_lossy(&up.stderr));
        place
    }

    /// The same, with the examples of schemas in its directory.
    fn with_schemas() -> Self {
        let place = Self::with_cluster();
        let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples/schemas");
        for name in ["advertiser.toml", "campaign.toml", "profile.toml"] {
            std::fs::copy(examples.join(name), place.path(name)).expect("an example");
        }
        place
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn run(&self, line: &str) -> Output {
        self.run_with(line, None)
    }

    fn run_with(&self, line: &str, format: Option<&str>) -> Output {
        let programs = Path::new(env!("CARGO_BIN_EXE_isxctl")).parent().expect("a directory");
        let mut path = programs.as_os_str().to_owned();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut command = Command::new("sh");
        command.args(["-c", line]).current_dir(self.dir.path());
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("ISX_")) {
            command.env_remove(name);
        }
        command
            .env("PATH", path)
            .env("HOME", self.path("home"))
            .env("XDG_STATE_HOME", self.path("state"))
            .env("ISX_DEV_DIR", self.path("dev"))
            .env("ISX_CONFIG", self.path("contexts.toml"))
            .env("COLUMNS", "100")
            .envs(format.map(|format| ("ISX_OUTPUT", format)))
            .stdin(std::process::Stdio::null());
        command.output().expect("sh runs")
    }

    /// Runs a file's commands and compares what they print.
    fn check(&self, name: &str) {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli").join(name);
        let wanted = std::fs::read_to_string(&file).expect("the file");
        let mut found = String::new();
        for line in wanted.lines() {
            if let Some(command) = line.strip_prefix("$ ") {
                found += &format!("{line}\n{}", self.transcript(command));
            } else if line.starts_with('#') {
                found += &format!("\n{line}\n");
            }
        }
        let found = found.trim_start().to_owned();
        if std::env::var("ISX_GOLDEN").is_ok_and(|value| value == "write") {
            std::fs::write(&file, found).expect("writable");
            return;
        }
        let difference = wanted.lines().zip(found.lines()).position(|(a, b)| a != b);
        let context = |text: &str, at: usize| {
            text.lines()
                .skip(at.saturating_sub(4))
                .take(9)
                .collect::<Vec<_>>()
                .join("\n")
        };
        if let Some(at) = difference {
            let (wanted, found) = (context(&wanted, at), context(&found, at));
            panic!("{name}:{}: wanted\n{wanted}\n\nfound\n{found}\n", at + 1);
        }
        assert_eq!(wanted, found, "{name}");
    }

    /// Runs a command, and repeats a look at the cluster's health that meets an election. Leaders move by themselves, as after an undrain,
    /// and their shards have none for a moment. An election that outlasts [`ELECTION_MAX`] stays in the output.
    fn run_between_elections(&self, command: &str) -> Output {
        let words = command.split(' ').skip_while(|word| word.contains('='));
        let only_looks = matches!(words.take(2).collect::<Vec<_>>()[..], ["isxctl", "status" | "health"]);
        let began = Instant::now();
        loop {
            let output = self.run(command);
            let is_electing = String::from_utf8_lossy(&output.stdout).contains("SHARD_NO_LEADER");
            if !(only_looks && is_electing) || began.elapsed() > ELECTION_MAX {
                return output;
            }
        }
    }

    fn transcript(&self, command: &str) -> String {
        let output = self.run_between_elections(command);
        let mut text = self.steady(&String::from_utf8_lossy(&output.stdout));
        for line in self.steady(&String::from_utf8_lossy(&output.stderr)).lines() {
            text += &format!("! {line}\n");
        }
        match output.status.code() {
            Some(0) => {}
            code => text += &format!("[exit {}]\n", code.unwrap_or(-1)),
        }
        text
    }

    /// The text without what differs from run to run.
    fn steady(&self, text: &str) -> String {
        let dir = self.dir.path().to_string_lossy();
        let mut steady = String::new();
        for line in text.replace(&*dir, "<dir>").lines() {
            // A line that tells of load and of time and of nothing else.
            let varying = [
                "uptime    ",
                "traffic   ",
                "messages  ",
                "data      ",
                "load      ",
                "directory led by ",
                "directory no leader ",
                "disk      ",
                "time      ",
            ];
            // How full the disk is may change between a plan and a look at it.
            if line.contains("% at its fullest") && line.contains(" -> ") {
                continue;
            }
            match varying.iter().find(|prefix| line.starts_with(*prefix)) {
                Some(prefix) => steady += &format!("{prefix}<varies>"),
                None => steady += &words(line),
            }
            steady.push('\n');
        }
        steady
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        if self.has_cluster {
            self.run("isxctl dev down --wipe --yes");
        }
    }
}

/// A line with its varying words replaced.
fn words(line: &str) -> String {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "-.:".contains(c);
    let mut out = String::new();
    let mut rest = line;
    while !rest.is_empty() {
        let end = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let (word, more) = rest.split_at(end);
        out += &steady_word(word, &out, more);
        let next = more.find(is_word).unwrap_or(more.len());
        out += &more[..next];
        rest = &more[next..];
    }
    out
}

fn steady_word(word: &str, before: &str, after: &str) -> String {
    let is_number = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    let is_epoch = ["epoch ", "epoch <n> -> ", "cluster is at "]
        .iter()
        .any(|lead| before.ends_with(lead));
    let is_counted = |word: &str| word.starts_with(|c: char| c.is_ascii_digit());
    if word.len() == 28 && word.starts_with("r-") {
        "<request>".to_owned()
    } else if word.len() == 10 && word.starts_with("t-") {
        "<token-id>".to_owned()
    } else if word.len() > 28 && word.starts_with("w-") {
        "<token>".to_owned()
    } else if before.ends_with("msg ") {
        // Pairs that say nothing to each other for five seconds count anew.
        "<msg>".to_owned()
    } else if word.len() == 20 && word.ends_with('Z') && word.as_bytes()[4] == b'-' {
        "<time>".to_owned()
    } else if word.starts_with("op-1") || word.starts_with("s-1") && word.len() == 6 {
        let (kind, _) = word.split_at(word.find('-').unwrap_or(0));
        format!("<{kind}>")
    } else if is_epoch && is_counted(word) {
        format!("<n>{}", word.trim_start_matches(|c: char| c.is_ascii_digit()))
    } else if after.starts_with(" ago") {
        "<span>".to_owned()
    } else if word.starts_with("127.0.0.1:") && word.len() > 12 {
        "<address>".to_owned()
    } else if is_number && (after.starts_with(" s ") || after.starts_with("/s)")) {
        "<n>".to_owned()
    } else if before.ends_with("down 1 (n2, ") || before.ends_with("(n2, ") || before.ends_with("n3, ") {
        "<span>".to_owned()
    } else {
        word.to_owned()
    }
}

#[test]
fn a_command_line_without_a_cluster() {
    Place::empty().check("alone.txt");
}

#[test]
fn entities_and_lists() {
    Place::with_cluster().check("entities.txt");
}

#[test]
fn changes_and_history() {
    Place::with_cluster().check("watch.txt");
}

#[test]
fn hashed_keys() {
    Place::with_cluster().check("hashed.txt");
}

#[test]
fn schemas_and_children() {
    Place::with_schemas().check("schemas.txt");
}

#[test]
fn what_entities_have_with_one_another() {
    Place::with_schemas().check("activities.txt");
}

#[test]
fn plans_rules_and_settings() {
    Place::with_cluster().check("operator.txt");
}

#[test]
fn rebalancing_and_manual_placement() {
    Place::with_cluster().check("placement.txt");
}

#[test]
fn a_cluster_in_trouble() {
    Place::with_cluster().check("trouble.txt");
}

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

/// With `-o plain` these print documents of entities, a line each.
const OF_ENTITIES: [&str; 2] = ["entity get", "entity watch"];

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

impl Place {
    /// Runs a file's commands as a program does that reads JSON.
    fn documents(&self, name: &str) -> Vec<Printed> {
        let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/cli").join(name);
        let text = std::fs::read_to_string(&file).expect("the file");
        let mut found = Vec::new();
        for entry in format!("\n{text}").split("\n$ ").skip(1) {
            let (line, shown) = entry.split_once('\n').unwrap_or((entry, ""));
            let line = &self.expanded(line);
            let known = single(line).and_then(|(line, words)| Some((line, command_name(&words)?)));
            let Some((line, (command, is_read))) = known.filter(|(_, (name, _))| !NO_DOCUMENT.contains(&name.as_str()))
            else {
                self.run(line);
                continue;
            };
            let tried = (!is_read).then(|| self.run_with(&format!("{line} --dry-run"), Some("json")));
            let output = self.run_with(&line, Some("json"));
            let (out, err) = (
                String::from_utf8_lossy(&output.stdout),
                String::from_utf8_lossy(&output.stderr),
            );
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
                _ if out.is_empty() && !output.status.success() => {}
                _ => add(&out),
            }
            let is_usual = command == "entity watch" && err.starts_with("resynchronised");
            if !err.is_empty() && !is_usual {
                add(&err);
            }
            let is_list = found.last().is_some_and(|printed| printed.document["items"].is_array());
            if is_read && output.status.success() && !line.contains("--columns") {
                match is_list {
                    true => self.check_plain(&line),
                    false if OF_ENTITIES.contains(&command.as_str()) => {}
                    false => self.check_plain_document(&line),
                }
            }
            let [tried, done] =
                [tried.as_ref(), Some(&output)].map(|output| output.and_then(|output| output.status.code()));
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
    fn expanded(&self, line: &str) -> String {
        let (mut told, mut rest) = (String::new(), line);
        while let Some((before, (inner, after))) = rest
            .split_once("$(")
            .and_then(|(before, rest)| Some((before, rest.split_once(')')?)))
        {
            if !line.starts_with("isxctl ") || line.contains(';') {
                return line.to_owned();
            }
            let output = self.run(inner);
            told += before;
            told += String::from_utf8_lossy(&output.stdout).trim();
            rest = after;
        }
        told + rest
    }

    /// What is no list: a line for each value, with its path before it.
    fn check_plain_document(&self, line: &str) {
        let output = self.run_with(line, Some("plain"));
        let text = String::from_utf8(output.stdout).expect("text");
        let is_value = |line: &str| line.split('\t').filter(|cell| !cell.is_empty()).count() == 2;
        assert!(
            !text.is_empty() && text.lines().all(is_value),
            "`{line}` -o plain: {text}"
        );
    }

    /// A list for `cut` and `awk`: each line has the same number of cells, and none of them is empty.
    fn check_plain(&self, line: &str) {
        let output = self.run_with(line, Some("plain"));
        let text = String::from_utf8(output.stdout).expect("text");
        let cells = |line: &str| line.split('\t').filter(|cell| !cell.is_empty()).count();
        let counts: Vec<usize> = text.lines().map(cells).collect();
        let is_even = counts.windows(2).all(|pair| pair[0] == pair[1]);
        assert!(
            is_even && !text.contains("\t\t"),
            "`{line}` -o plain: {counts:?}\n{text}"
        );
    }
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
                if !is_map && !name.chars().all(|c| c.is_ascii_alphanumeric()) {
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

/// Every command answers a program with a document that the schemas describe. `ISX_GOLDEN=write` widens them until all fit; what they say
/// is reviewed like code.
#[test]
fn every_command_prints_documents_of_its_schema() {
    // Two clusters at a time: more of them would wait for each other.
    type Plays = [(fn() -> Place, &'static str); 4];
    let lanes: [Plays; 2] = [
        [
            (Place::empty, "alone.txt"),
            (Place::with_cluster, "entities.txt"),
            (Place::with_cluster, "operator.txt"),
            (Place::with_cluster, "trouble.txt"),
        ],
        [
            (Place::with_cluster, "watch.txt"),
            (Place::with_schemas, "schemas.txt"),
            (Place::with_schemas, "activities.txt"),
            (Place::with_schemas, "documents.txt"),
        ],
    ];
    let printed: Vec<Printed> = std::thread::scope(|scope| {
        let play = |lane: Plays| scope.spawn(move || lane.map(|(place, name)| place().documents(name)));
        let threads = lanes.map(play);
        let printed = threads.map(|thread| thread.join().expect("commands print JSON"));
        printed.into_iter().flatten().flatten().collect()
    });
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join(SCHEMAS);
    let mut schemas: Value =
        serde_json::from_str(&std::fs::read_to_string(&file).unwrap_or_default()).unwrap_or_default();
    let writes = std::env::var("ISX_GOLDEN").is_ok_and(|value| value == "write");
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
        if writes {
            schema::widen(&mut schemas["$defs"][name], document, "");
            if name != "isx.error" && !of.contains(&json!(name)) {
                of.push(json!(name));
            }
        } else if name != "isx.error" && !of.contains(&json!(name)) {
            faults.push(format!("`{command}` is not said to print {name}"));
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
    if writes {
        let all = schemas["$defs"].as_object_mut().into_iter().flatten();
        all.for_each(|(_, schema)| schema::allow_unknown(schema));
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
