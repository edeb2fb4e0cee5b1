//! What the documents tell people to run is run, and prints what they show.
//!
//! Each page's commands run in their order, in a home of their own ([`page`] says how blocks are marked). `ISX_UPDATE=1` writes the
//! outputs that differ anew; `ISX_PAGE=tutorial` takes only pages with that in their name.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use page::{Kind, Step};

use crate::support::{PATIENCE, Ran, Sandbox, is_update, repository};

mod page;
mod scripts;
mod shell;
mod steady;

/// How long an update waits for the output that the page shows before it replaces that.
const UPDATE_AFTER: Duration = Duration::from_secs(20);

/// What became of a page's commands.
#[derive(Default)]
struct Outcome {
    run: usize,
    parsed: usize,
    /// Commands of other programs that are not run.
    left_out: Vec<String>,
    wrong: Vec<String>,
}

/// The Markdown files in the repository's root and anywhere below `docs`.
pub fn pages() -> Vec<PathBuf> {
    let root = std::fs::read_dir(repository("")).expect("a readable folder");
    let root = root.map(|entry| entry.expect("a readable folder").path());
    let mut pages = scripts::files("docs", "md");
    pages.extend(root.filter(|path| path.extension().is_some_and(|end| end == "md")));
    let wanted = std::env::var("ISX_PAGE").unwrap_or_default();
    pages.retain(|page| page.to_string_lossy().contains(&wanted));
    pages.sort();
    pages
}

/// Whether a terminal has a bar in place of this line, which is gone when the operation is over.
fn is_progress(line: &str) -> bool {
    let cells: Vec<&str> = line.split("  ").collect();
    match cells[..] {
        [op, _, state] => op.starts_with("op-") && matches!(state, "running" | "done"),
        _ => line.starts_with("  blocked  "),
    }
}

/// Whether a command changes nothing, so that it may be repeated.
fn only_reads(command: &str) -> bool {
    const READS: &[&str] = &[
        "audit",
        "find",
        "events",
        "get",
        "health",
        "history",
        "ledger",
        "list",
        "ok-to-stop",
        "show",
        "status",
        "why",
        "--dry-run",
    ];
    let calls = shell::commands(command);
    calls
        .iter()
        .all(|words| words.iter().any(|word| READS.contains(&word.as_str())))
}

/// A page's run: its home, and for ids that the page shows those that this run got instead.
struct Run {
    home: Sandbox,
    ids: Vec<(String, String)>,
}

impl Run {
    /// Runs a command. Later commands of a page name ids that earlier ones printed.
    fn run(&self, command: &str) -> String {
        let command = self.ids.iter().fold(command.to_owned(), |command, (shown, found)| {
            command.replace(shown.as_str(), found)
        });
        let text = self.transcript(&command);
        if command.contains("isxctl dev up") && !text.contains("[exit ") {
            // No replica moves if this machine's disk is fuller than the default limit.
            self.transcript("isxctl cluster set --disk-limit 99 --yes");
        }
        text
    }

    /// What a command prints on both streams, and `[exit N]` if it fails.
    fn transcript(&self, command: &str) -> String {
        let mut shell = self.home.shell("", &format!("exec 2>&1\n{command}"));
        // Pages show the default paths.
        let ran = Ran::of(
            shell
                .env_remove("XDG_STATE_HOME")
                .env_remove("ISX_DEV_DIR")
                .env_remove("ISX_CONFIG"),
        );
        let text = ran.out.replace(&*self.home.root().to_string_lossy(), "~");
        let text = Vec::from_iter(text.lines().filter(|line| !is_progress(line))).join("\n");
        match ran.code {
            0 => text,
            code => format!("{}\n[exit {code}]", text.trim_end()),
        }
    }

    /// Runs a change once, and polls a read until the cluster reaches the state that is shown. The error is the last output.
    fn run_shown(&mut self, command: &str, shown: &[&str]) -> Result<(), String> {
        let (began, patience) = (Instant::now(), if is_update() { UPDATE_AFTER } else { PATIENCE / 2 });
        loop {
            let text = self.run(command);
            let found: Vec<&str> = text.lines().collect();
            if steady::is_same(shown, &found) {
                let ids = [steady::ids(shown), steady::ids(&found)];
                if ids[0].len() == ids[1].len() {
                    let pairs = ids[0].iter().zip(&ids[1]).filter(|(shown, found)| shown != found);
                    self.ids
                        .extend(pairs.map(|(shown, found)| (shown.to_string(), found.to_string())));
                }
                return Ok(());
            }
            if !only_reads(command) || began.elapsed() > patience {
                return Err(text);
            }
            std::thread::sleep(Duration::from_millis(250));
        }
    }

    /// Runs one command of the page; its output where it is not what the page shows.
    fn step(&mut self, step: &Step, lines: &[&str]) -> Result<(), String> {
        if let Kind::Shown(shown) = &step.kind {
            let shown = &lines[shown.clone()];
            return self.run_shown(&step.command, shown);
        }
        let found = self.run(&step.command);
        let fails = found.lines().last().is_some_and(|line| line.starts_with("[exit "));
        if fails { Err(found) } else { Ok(()) }
    }
}

/// The output for the page: where lines were left out, as many are shown before and after them as until now.
fn shorten<'a>(shown: &[&str], found: &'a str) -> Vec<&'a str> {
    let found: Vec<&str> = found.trim_end().lines().map(str::trim_end).collect();
    let is_gap = |line: &&str| *line == "...";
    let Some(head) = shown.iter().position(is_gap) else {
        return found;
    };
    let tail = shown.iter().rev().position(is_gap).unwrap_or(0);
    if head + tail >= found.len() {
        return found;
    }
    [&found[..head], &["..."], &found[found.len() - tail..]].concat()
}

fn check(page: &Path) -> Outcome {
    let name = page.strip_prefix(env!("CARGO_MANIFEST_DIR")).expect("inside").display();
    let text = std::fs::read_to_string(page).expect("readable");
    let mut outcome = Outcome::default();
    let steps = page::steps(&text).unwrap_or_else(|why| {
        outcome.wrong.push(format!("{name}: {why}"));
        Vec::new()
    });
    let mut lines: Vec<&str> = text.lines().collect();
    let mut page_run = Run {
        home: Sandbox::empty(),
        ids: Vec::new(),
    };
    page_run.home.sh(r#"ln -s "$REPO/examples" ."#);
    let mut edits = Vec::new();
    for step in &steps {
        let at = format!("{name}:{}: $ {}", step.line, step.command);
        if let Kind::Parsed(reason) = &step.kind {
            match shell::check(&step.command, &[]) {
                Ok(0) => outcome.left_out.push(format!("{at}   ({reason})")),
                Ok(_) => outcome.parsed += 1,
                Err(why) => outcome.wrong.push(format!("{at}\n{why}")),
            }
            continue;
        }
        outcome.run += 1;
        let Err(found) = page_run.step(step, &lines) else {
            continue;
        };
        match &step.kind {
            Kind::Shown(shown) if is_update() => {
                let found = shorten(&lines[shown.clone()], &found).join("\n");
                edits.push((shown.clone(), found));
            }
            Kind::Shown(shown) => {
                let shown = lines[shown.clone()].join("\n");
                outcome
                    .wrong
                    .push(format!("{at}\nthe page shows\n{shown}\nand it prints\n{found}"));
            }
            _ => outcome.wrong.push(format!("{at}\n{found}")),
        }
        // What comes next may only follow from this.
        if !outcome.wrong.is_empty() {
            break;
        }
    }
    if !edits.is_empty() {
        for (shown, found) in edits.iter().rev() {
            lines.splice(shown.clone(), found.lines());
        }
        std::fs::write(page, lines.join("\n") + "\n").expect("writable");
    }
    outcome
}

#[test]
fn the_readme_does_what_it_shows() {
    check_all(&[repository("README.md")]);
}

#[test]
#[ignore = "slow"]
fn what_the_documents_tell_people_to_run_does_what_they_show() {
    let mut pages = pages();
    pages.retain(|page| *page != repository("README.md"));
    check_all(&pages);
}

fn check_all(pages: &[PathBuf]) {
    let mut all = Outcome::default();
    for outcome in pages.iter().map(|page| check(page)) {
        all.run += outcome.run;
        all.parsed += outcome.parsed;
        all.left_out.extend(outcome.left_out);
        all.wrong.extend(outcome.wrong);
    }
    println!(
        "{} commands ran, {} were only parsed, {} were left out:\n{}",
        all.run,
        all.parsed,
        all.left_out.len(),
        all.left_out.join("\n")
    );
    assert!(all.wrong.is_empty(), "{}", all.wrong.join("\n\n"));
    assert!(all.run + all.parsed + all.left_out.len() > 0, "no page has commands");
}
