//! Commands that are printed to be run. Pasted into a shell, each does what was meant: its words are quoted, it goes to the
//! same cluster, and what is said about it is a comment.
use std::borrow::Cow;
use std::path::Path;

use serde_json::Value;

pub(crate) use isx_health::command;
pub(crate) use isx_health::text::quote;
use isx_protocol::endpoint::Endpoint;

/// The command line as it was typed, and which cluster it was about.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Typed {
    /// Its words behind the program's name, without those that name the cluster.
    words: Vec<String>,
    /// ` --context prod`, as the command line or the environment said: another shell has another environment.
    place: String,
    /// Flags that the command takes; empty where that is not known.
    flags: Vec<String>,
    /// ` --dir /tmp/dev`, where the local cluster is not in its usual place.
    dir: String,
}

/// Flags that name the cluster.
const PLACE: [&str; 2] = ["--context=", "--endpoint="];

/// Nouns that ask no cluster, or the one on this machine.
const ANYWHERE: [&str; 8] = [
    "dev",
    "explain",
    "context",
    "help",
    "completion",
    "demo",
    "man",
    "--help",
];

impl Typed {
    /// From the words behind the program's name.
    pub fn new(words: impl IntoIterator<Item = String>) -> Self {
        let words: Vec<String> = words.into_iter().collect();
        Self {
            words: without(&words, &PLACE),
            ..Self::default()
        }
    }

    /// With what is known of the command's flags.
    pub(crate) fn with_flags(mut self, flags: Vec<String>) -> Self {
        self.flags = flags;
        self
    }

    /// With printed commands that go to this cluster, instead of the one that was named before.
    pub(crate) fn at(mut self, context: Option<&str>, endpoints: &[Endpoint]) -> Self {
        let context = context.map(|name| command!(" --context {}", name));
        let endpoints = endpoints.iter().map(|endpoint| command!(" --endpoint {}", endpoint));
        self.place = context.into_iter().chain(endpoints).collect();
        self
    }

    /// With printed commands about the local cluster that go to this one.
    pub(crate) fn with_dir(mut self, directory: &Path) -> Self {
        self.dir = command!(" --dir {}", directory.display());
        self
    }

    /// The same command without some flags and with others. A flag that takes a value ends in `=`.
    pub(crate) fn again(&self, without_flags: &[&str], with: &[&str]) -> String {
        let mut words = without(&self.words, without_flags);
        // What stands behind `--` is no flag.
        let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
        words.splice(end..end, with.iter().map(|word| (*word).to_owned()));
        let words = words.iter().map(|word| format!(" {}", quote(word)));
        format!("isxctl{}", words.collect::<String>())
    }

    /// "The same with FLAGS" as the command that it means, where the command line is known; other text as it is.
    pub(crate) fn same_with(&self, text: &str) -> String {
        let Some(flags) = text.strip_prefix("the same with ").filter(|_| !self.words.is_empty()) else {
            return text.to_owned();
        };
        let (flags, remark) = flags.split_once("  ").unwrap_or((flags, ""));
        let flags: Vec<&str> = flags.split_whitespace().collect();
        let named = flags.iter().filter(|flag| flag.starts_with("--"));
        let named: Vec<String> = named
            .map(|flag| {
                if flags.len() > 1 {
                    format!("{flag}=")
                } else {
                    (*flag).to_owned()
                }
            })
            .collect();
        let mut without = vec!["--dry-run", "--no-input"];
        without.extend(named.iter().map(String::as_str));
        let gap = if remark.is_empty() { "" } else { "  " };
        format!("{}{gap}{remark}", self.again(&without, &flags))
    }

    /// Advice as it is printed behind `try`: a command that a shell runs as it stands there, with a comment at most, or a comment alone.
    /// `None`: the command that was typed does not take what the advice adds to it.
    pub(crate) fn advice(&self, text: &str) -> Option<String> {
        let flags = text.strip_prefix("the same with ").unwrap_or_default();
        let mut flags = flags.split_whitespace().take_while(|word| *word != "#");
        if !self.flags.is_empty()
            && flags.any(|flag| flag.starts_with("--") && !self.flags.iter().any(|known| known == flag))
        {
            return None;
        }
        let told = self.here(&self.same_with(text));
        let program = told.split(' ').next().unwrap_or_default();
        if !PROGRAMS.contains(&program) {
            return Some(if told.starts_with('#') {
                told
            } else {
                format!("# {told}")
            });
        }
        let remark = remark_in(&told).filter(|at| !told[*at..].starts_with('#'));
        Some(match remark {
            Some(at) => format!("{}# {}", &told[..at], &told[at..]),
            None => told,
        })
    }

    /// Text with printed commands in it: they go to the cluster that was named, and remarks beside them are comments. Commands and
    /// remarks are set apart by two spaces or more.
    pub(crate) fn here(&self, text: &str) -> String {
        let lines: Vec<String> = text.split('\n').map(|line| self.line_here(line)).collect();
        lines.join("\n")
    }

    fn line_here(&self, line: &str) -> String {
        let (mut told, mut is_behind) = (String::new(), false);
        for part in parts(line) {
            let Some(at) = command_in(part) else {
                let is_remark = is_behind && !part.trim().is_empty() && !part.starts_with(['#', ' ']);
                told += if is_remark { "# " } else { "" };
                is_behind = is_behind && !is_remark;
                told += part;
                continue;
            };
            let (before, command) = part.split_at(at + PROGRAM.len());
            let noun = command.split_whitespace().next().unwrap_or_default();
            told += before;
            let names_one = PLACE.iter().any(|flag| noun == flag.trim_end_matches('='));
            if !ANYWHERE.contains(&noun) && !names_one {
                told += &self.place;
            }
            told += &match noun {
                "dev" => self.with_its_dir(command),
                _ => Cow::Borrowed(command),
            };
            is_behind = true;
        }
        told
    }

    /// ` dev VERB ...` with the directory behind the verb, if it takes one and has none.
    fn with_its_dir<'c>(&self, command: &'c str) -> Cow<'c, str> {
        let mut words = command
            .split(|c: char| !c.is_ascii_alphabetic())
            .filter(|word| !word.is_empty());
        let verb = words.nth(1).filter(|verb| *verb != "data");
        let end = verb.and_then(|verb| Some(command.find(verb)? + verb.len()));
        match end.filter(|_| !command.contains(" --dir")) {
            Some(end) => Cow::Owned(format!("{}{}{}", &command[..end], self.dir, &command[end..])),
            None => Cow::Borrowed(command),
        }
    }

    /// A printed command for a program: on the cluster that was named, without the remark. `None`: it is advice, and no command.
    pub(crate) fn runnable(&self, text: &str) -> Option<String> {
        let command = parts(text).into_iter().next()?;
        // Alone, or at the end of a pipe.
        let is_command = |at| at == 0 || command[..at].ends_with("| ");
        command_in(command)
            .is_some_and(is_command)
            .then(|| self.line_here(command))
    }
}

impl Typed {
    /// A document whose `next`, and that of each blocker in it, holds commands that can be run, and nothing else.
    pub(crate) fn json_here(&self, mut document: Value) -> Value {
        let mut parts = vec![&mut document];
        while let Some(part) = parts.pop() {
            let Value::Object(fields) = part else { continue };
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("next", Value::Array(commands)) => {
                        let told = commands.iter().filter_map(Value::as_str);
                        *commands = told.filter_map(|text| self.runnable(text)).map(Value::from).collect();
                    }
                    // Of one blocker: a line each.
                    ("next", Value::String(text)) => {
                        let lines: Vec<String> = text.lines().filter_map(|line| self.runnable(line)).collect();
                        *text = lines.join("\n");
                    }
                    ("blockers" | "blocked" | "refusals", Value::Array(blockers)) => parts.extend(blockers),
                    _ => {}
                }
            }
        }
        document
    }
}

const PROGRAM: &str = "isxctl";

/// Programs that advice may begin with. Other advice is prose.
pub(crate) const PROGRAMS: [&str; 3] = [PROGRAM, "isxd", "printf"];

/// Where the remark begins that two spaces or more set apart from a command; those in quotes belong to their word.
pub(crate) fn remark_in(command: &str) -> Option<usize> {
    let (mut quote, mut spaces) = (None, 0);
    for (at, c) in command.char_indices() {
        match (quote, c) {
            (None, ' ') => {
                spaces += 1;
                continue;
            }
            (None, _) if spaces > 1 => return Some(at),
            (None, '\'' | '"') => quote = Some(c),
            (Some(end), c) if c == end => quote = None,
            _ => {}
        }
        spaces = 0;
    }
    None
}

/// Where a command begins in a part of a line: at its start or behind `: `, `| ` or one space.
pub(crate) fn command_in(part: &str) -> Option<usize> {
    let at = part.find("isxctl ")?;
    (at == 0 || part[..at].ends_with(' ')).then_some(at)
}

/// A line in parts that are set apart by two spaces or more, and those spaces; spaces in quotes belong to their word.
pub(crate) fn parts(line: &str) -> Vec<&str> {
    let (mut parts, mut start, mut is_quoted, mut spaces) = (Vec::new(), 0, false, 0);
    for (at, c) in line.char_indices() {
        // Only a command is quoted; an apostrophe in a sentence is none.
        is_quoted ^= c == '\'' && command_in(&line[start..at]).is_some();
        if c == ' ' && !is_quoted {
            spaces += 1;
            continue;
        }
        if spaces > 1 {
            parts.extend([&line[start..at - spaces], &line[at - spaces..at]]);
            start = at;
        }
        spaces = 0;
    }
    parts.push(&line[start..]);
    parts.retain(|part| !part.is_empty());
    parts
}

/// The words without these flags and their values; a flag that takes a value ends in `=`. What stands behind `--` stays.
fn without(words: &[String], flags: &[&str]) -> Vec<String> {
    let mut kept = Vec::new();
    let mut left = words.iter();
    while let Some(word) = left.next() {
        if word == "--" {
            kept.push(word.clone());
            kept.extend(left.cloned());
            return kept;
        }
        let named = flags.iter().find(|flag| {
            let name = flag.trim_end_matches('=');
            word == name || flag.ends_with('=') && word.starts_with(**flag)
        });
        match named {
            None => kept.push(word.clone()),
            Some(flag) if flag.ends_with('=') && !word.starts_with(*flag) => {
                left.next();
            }
            Some(_) => {}
        }
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    fn typed(words: &[&str]) -> Typed {
        let line = ["isxctl"].iter().chain(words);
        let read = crate::Cli::read(line).unwrap_or_else(|error| panic!("{words:?}: {error}"));
        read.global.typed
    }

    /// What a shell makes of a line.
    fn read_by_a_shell(line: &str) -> Vec<String> {
        let script = format!("for word in {line}; do printf '%s\\0' \"$word\"; done");
        let output = std::process::Command::new("sh")
            .args(["-c", &script])
            .output()
            .expect("sh runs");
        let text = String::from_utf8(output.stdout).expect("text");
        text.split_terminator('\0').map(str::to_owned).collect()
    }

    #[test]
    fn a_shell_reads_back_what_was_quoted() {
        let words = [
            "b b;ls",
            "two  words.jsonl",
            "it's",
            "",
            "$HOME",
            "a*",
            "c-1",
            "~x",
            "#",
            "\"",
            "\\",
            "ä",
            "-x",
            "a\tb",
        ];
        let line: Vec<Cow<'_, str>> = words.iter().map(|word| quote(word)).collect();
        assert_eq!(read_by_a_shell(&line.join(" ")), words);
        assert_eq!(
            command!("isxctl shard split {} --at {}", "s-2", "b b;ls"),
            "isxctl shard split s-2 --at 'b b;ls'"
        );
    }

    #[test]
    fn the_same_again_keeps_what_shaped_the_first_run() {
        let first = [
            "--context",
            "prod",
            "campaign",
            "list",
            "--prefix=p -",
            "--limit",
            "4",
            "--continue",
            "x",
            "--endpoint=a:1",
        ];
        let first = typed(&first);
        let again = first.again(&["--continue="], &["--continue", "y"]);
        assert_eq!(again, "isxctl campaign list '--prefix=p -' --limit 4 --continue y");
        assert_eq!(
            first.here(&again),
            "isxctl --context prod --endpoint a:1 campaign list '--prefix=p -' --limit 4 --continue y"
        );
        let told = first.same_with("the same with --request-id r-1   has one effect");
        assert_eq!(
            told,
            format!("{} --request-id r-1   has one effect", first.again(&[], &[]))
        );
        assert_eq!(first.same_with("start isxd on n2"), "start isxd on n2");
        // Behind `--` there are no flags.
        let second = typed(&["campaign", "delete", "--dry-run", "--", "--dry-run"]);
        assert_eq!(
            second.again(&["--dry-run"], &["--yes"]),
            "isxctl campaign delete --yes -- --dry-run"
        );
    }

    #[test]
    fn advice_is_a_command_or_a_comment() {
        let first = typed(&["campaign", "import", "x"]).with_flags(vec!["--resume".to_owned()]);
        for (text, wanted) in [
            ("the same with --request-id r-1   has one effect", None),
            ("the same with --resume", Some("isxctl campaign import x --resume")),
            ("make a new one", Some("# make a new one")),
            ("printf 'a  b'   can't fail", Some("printf 'a  b'   # can't fail")),
            ("printf 'a  b' > c", Some("printf 'a  b' > c")),
            ("isxctl op list   # all", Some("isxctl op list   # all")),
        ] {
            let told = first.advice(text);
            assert_eq!(told.as_deref(), wanted);
            assert_eq!(
                told.as_deref().and_then(|told| first.advice(told)),
                told,
                "once is enough"
            );
        }
    }

    #[test]
    fn printed_commands_go_to_the_cluster_that_was_named() {
        let place = typed(&["--context", "my prod", "status"]);
        for (text, wanted) in [
            (
                "next  isxctl health        isxctl shard list",
                "next  isxctl --context 'my prod' health        isxctl --context 'my prod' shard list",
            ),
            (
                "isxctl node show n1          bring it back",
                "isxctl --context 'my prod' node show n1          # bring it back",
            ),
            (
                "isxctl dev status      if it is local",
                "isxctl dev status      # if it is local",
            ),
            (
                "there are more: isxctl campaign list --prefix 'a   b'",
                "there are more: isxctl --context 'my prod' campaign list --prefix 'a   b'",
            ),
            ("n2 doesn't answer   for 3s", "n2 doesn't answer   for 3s"),
        ] {
            assert_eq!(place.here(text), wanted);
            assert_eq!(place.here(&place.here(text)), wanted, "once is enough");
        }
        assert_eq!(
            place.runnable("isxctl node list    # all").as_deref(),
            Some("isxctl --context 'my prod' node list")
        );
        assert_eq!(place.runnable("start isxd on n2"), None);
        assert_eq!(typed(&["status"]).here("try  isxctl status"), "try  isxctl status");
        let own = typed(&["status"]).with_dir(Path::new("/tmp/a b"));
        for (text, wanted) in [
            ("isxctl dev up", "isxctl dev up --dir '/tmp/a b'"),
            (
                "isxctl dev kill n1   # now",
                "isxctl dev kill --dir '/tmp/a b' n1   # now",
            ),
            ("isxctl dev down --dir /x", "isxctl dev down --dir /x"),
            ("isxctl dev data", "isxctl dev data"),
            (
                "start one: isxctl dev up; then go on",
                "start one: isxctl dev up --dir '/tmp/a b'; then go on",
            ),
            ("isxctl --context two status", "isxctl --context two status"),
        ] {
            assert_eq!(own.here(text), wanted);
            assert_eq!(place.here(text), text, "another cluster was named");
        }
    }
}
