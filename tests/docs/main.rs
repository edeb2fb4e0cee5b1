//! What the documents tell people to run is run, and prints what they show.
//!
//! Each page's commands run in their order, in a home of their own ([`page`] says how blocks are marked). `ISX_UPDATE=1` writes the
//! outputs that differ anew; `ISX_PAGE=tutorial` takes only pages with that in their name.
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use page::{Kind, Step};
use place::Place;

mod page;
mod place;
mod scripts;
mod shell;
mod steady;

/// How long a command that only reads may take to show what the page shows: a cluster needs a moment to settle.
const PATIENCE: Duration = Duration::from_secs(20);

/// What became of a page's commands.
#[derive(Default)]
struct Outcome {
    run: usize,
    parsed: usize,
    /// Commands of other programs that are not run.
    left_out: Vec<String>,
    wrong: Vec<String>,
}

/// The Markdown files of the repository's root and of docs.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pages = Vec::new();
    for folder in ["", "docs", "docs/reference"] {
        let entries = std::fs::read_dir(root.join(folder)).expect("a readable folder");
        let paths = entries.map(|entry| entry.expect("a readable folder").path());
        pages.extend(paths.filter(|path| path.extension().is_some_and(|end| end == "md")));
    }
    let wanted = std::env::var("ISX_PAGE").unwrap_or_default();
    pages.retain(|page| page.to_string_lossy().contains(&wanted));
    pages.sort();
    pages
}

fn is_update() -> bool {
    std::env::var("ISX_UPDATE").is_ok()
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
    place: Place,
    ids: Vec<(String, String)>,
}

impl Run {
    /// Runs a command. Later commands of a page name ids that earlier ones printed.
    fn run(&self, command: &str) -> String {
        let command = self.ids.iter().fold(command.to_owned(), |command, (shown, found)| {
            command.replace(shown.as_str(), found)
        });
        self.place.run(&command)
    }

    /// Runs a command until it prints what is shown, or returns what it printed last.
    fn run_shown(&mut self, command: &str, shown: &[&str]) -> Result<(), String> {
        let began = Instant::now();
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
            if !only_reads(command) || began.elapsed() > PATIENCE {
                return Err(text);
            }
            std::thread::sleep(Duration::from_millis(100));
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
        place: Place::new(),
        ids: Vec::new(),
    };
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
        if outcome.wrong.len() > 2 {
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

/// Leaders move and operations end when they do, which some outputs show: a page is wrong if it is wrong each time.
fn check_patiently(page: &Path) -> Outcome {
    let mut outcome = check(page);
    for _ in 0..2 {
        if is_update() || outcome.wrong.is_empty() {
            break;
        }
        println!("again, because of:\n{}", outcome.wrong.join("\n\n"));
        outcome = check(page);
    }
    outcome
}

#[test]
fn what_the_documents_tell_people_to_run_does_what_they_show() {
    // `isxctl dev up` takes these ports where they are free. Two pages that begin at once would both take them.
    let _usual: Vec<_> = (7401..7410).map(|port| UdpSocket::bind(("127.0.0.1", port))).collect();
    let pages = pages();
    let outcomes: Vec<Outcome> = std::thread::scope(|scope| {
        let running: Vec<_> = pages.iter().map(|page| scope.spawn(|| check_patiently(page))).collect();
        running
            .into_iter()
            .map(|page| page.join().expect("a page is checked"))
            .collect()
    });
    let mut all = Outcome::default();
    for outcome in outcomes {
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
