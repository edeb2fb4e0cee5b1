//! The commands of a Markdown page, in their order, with the output that the page shows.
//!
//! A block ` ```console ` has commands behind `$ `, each with its output; a block ` ```sh ` has commands only. Both are run, unless the
//! fence gives a reason: ` ```sh no-run="needs systemd" `. `<!-- run: COMMAND -->` is run and not shown to readers.
use std::ops::Range;

use super::shell;

/// One command of a page.
pub struct Step {
    /// Where it begins, counted from 1.
    pub line: usize,
    pub command: String,
    pub kind: Kind,
}

pub enum Kind {
    /// Run, and its output compared with these lines of the page, counted from 0.
    Shown(Range<usize>),
    /// Run; the page shows no output.
    Silent,
    /// Only parsed, for the reason that the fence gives.
    Parsed(String),
}

/// The commands of a page, or what is wrong with its blocks.
pub fn steps(text: &str) -> Result<Vec<Step>, String> {
    let lines: Vec<&str> = text.lines().collect();
    // Usage lines that are made from the command tree can't say anything else than it.
    let is_generated = text.starts_with("<!-- Made from the code");
    let mut steps = Vec::new();
    let mut at = 0;
    while at < lines.len() {
        let line = lines[at].trim();
        if let Some(command) = line.strip_prefix("<!-- run: ") {
            let command = command
                .strip_suffix(" -->")
                .ok_or(format!("line {}: no `-->`", at + 1))?;
            steps.push(Step {
                line: at + 1,
                command: command.to_owned(),
                kind: Kind::Silent,
            });
        }
        let Some(info) = line.strip_prefix("```") else {
            at += 1;
            continue;
        };
        let length = lines[at + 1..].iter().position(|line| line.trim() == "```");
        let end = at + 1 + length.ok_or(format!("line {}: the block has no end", at + 1))?;
        let block = at + 1..end;
        let (language, reason) = fence(info).map_err(|why| format!("line {}: {why}", at + 1))?;
        match language {
            "console" => steps.extend(transcript(&lines, block, reason)),
            "sh" => steps.extend(script(&lines, block, reason)),
            _ if is_generated => {}
            _ => no_commands(&lines, block)?,
        }
        at = end + 1;
    }
    Ok(steps)
}

/// The language of a block, and why its commands are not run.
fn fence(info: &str) -> Result<(&str, Option<&str>), String> {
    let (language, rest) = info.split_once(' ').unwrap_or((info, ""));
    if rest.is_empty() {
        return Ok((language, None));
    }
    let reason = rest.strip_prefix("no-run=\"").and_then(|rest| rest.strip_suffix('"'));
    match reason.filter(|reason| !reason.trim().is_empty()) {
        Some(reason) => Ok((language, Some(reason))),
        None => Err(format!("`{rest}` is not no-run=\"REASON\"")),
    }
}

/// Commands in a block of another language would never be run.
fn no_commands(lines: &[&str], block: Range<usize>) -> Result<(), String> {
    let is_command = |line: &str| ["$ ", "isxctl ", "isxd "].iter().any(|start| line.starts_with(start));
    match block.into_iter().find(|&at| is_command(lines[at])) {
        None => Ok(()),
        Some(at) => Err(format!(
            "line {}: a command in a block that is neither `sh` nor `console`",
            at + 1
        )),
    }
}

/// Joins the lines of a command that begins at `at`; returns the line behind it.
fn command(lines: &[&str], at: usize, end: usize) -> (String, usize) {
    let mut command = lines[at].strip_prefix("$ ").unwrap_or(lines[at]).to_owned();
    let mut next = at + 1;
    while next < end && shell::goes_on(&command) {
        command = format!("{command}\n{}", lines[next]);
        next += 1;
    }
    (command, next)
}

fn transcript(lines: &[&str], block: Range<usize>, reason: Option<&str>) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at = block.start;
    while at < block.end {
        if !lines[at].starts_with("$ ") {
            at += 1;
            continue;
        }
        let (command, next) = command(lines, at, block.end);
        let output = (next..block.end).take_while(|&line| !lines[line].starts_with("$ "));
        let mut end = next + output.count();
        while end > next && lines[end - 1].is_empty() {
            end -= 1;
        }
        let kind = reason.map_or(Kind::Shown(next..end), |reason| Kind::Parsed(reason.to_owned()));
        steps.push(Step {
            line: at + 1,
            command,
            kind,
        });
        at = end.max(next);
    }
    steps
}

fn script(lines: &[&str], block: Range<usize>, reason: Option<&str>) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut at = block.start;
    while at < block.end {
        let (command, next) = command(lines, at, block.end);
        if !command.trim().is_empty() && !command.starts_with('#') {
            steps.push(Step {
                line: at + 1,
                command,
                kind: reason.map_or(Kind::Silent, |reason| Kind::Parsed(reason.to_owned())),
            });
        }
        at = next;
    }
    steps
}

#[test]
fn no_command_is_left_out_without_a_reason() {
    let page = "<!-- run: isxctl dev up -->\n```sh\n# first\nisxctl a \\\n  b\nc\n```\n```console\n$ isxctl d\none\n\ntwo\n\n$ e\n```\n";
    let steps = steps(page).expect("it is well formed");
    let commands: Vec<&str> = steps.iter().map(|step| step.command.as_str()).collect();
    assert_eq!(commands, ["isxctl dev up", "isxctl a \\\n  b", "c", "isxctl d", "e"]);
    assert!(matches!(&steps[3].kind, Kind::Shown(lines) if *lines == (9..12)));
    let marked = self::steps("```sh no-run=\"needs root\"\nisxd run\n```\n").expect("it is well formed");
    assert!(matches!(&marked[0].kind, Kind::Parsed(reason) if reason == "needs root"));
    for bad in [
        "```text\nisxctl a\n```",
        "```sh no-run\na\n```",
        "```sh no-run=\"\"\na\n```",
        "```sh\na",
    ] {
        assert!(self::steps(bad).is_err(), "{bad}");
    }
}
