//! How `isxctl` ends: every command in every situation, run against real clusters and compared with `docs/reference/exits.md`.
//!
//! The commands come from the command tree, so that a new one can't be left out: it needs a row in `commands.txt`, whose head
//! explains the rows. `ISX_UPDATE=1 cargo test --test exits` writes the page anew, `ISX_SITUATION=Viewer` runs one situation alone.
#[path = "../common/mod.rs"]
mod common;
mod daemon;
mod place;
mod silent;
mod table;

use std::path::Path;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use clap::CommandFactory as _;
use place::{Ended, Place};
use table::{Cell, Found, Row, SITUATIONS, Situation};

/// Commands that run side by side: most of the time they wait.
const SIDE_BY_SIDE: usize = 24;

/// Every command without commands below it, as the table names it: `campaign` and `profile` are `entity`.
fn commands() -> Vec<String> {
    fn collect(of: &clap::Command, path: &str, found: &mut Vec<String>) {
        let mut is_leaf = true;
        for below in of.get_subcommands().filter(|below| below.get_name() != "help") {
            is_leaf = false;
            collect(below, format!("{path} {}", below.get_name()).trim(), found);
        }
        let is_alias = ["campaign ", "profile "].iter().any(|noun| path.starts_with(noun));
        if is_leaf && !is_alias {
            found.push(path.to_owned());
        }
    }
    let mut found = Vec::new();
    collect(&isx::ctl::Cli::command(), "", &mut found);
    found
}

#[test]
fn every_command_has_a_row() {
    let rows: Vec<String> = table::rows().into_iter().map(|row| row.command).collect();
    let commands = commands();
    let missing: Vec<&String> = commands.iter().filter(|command| !rows.contains(command)).collect();
    assert!(
        missing.is_empty(),
        "tests/exits/commands.txt has no row for {missing:?}"
    );
    assert_eq!(rows, commands, "the rows are those of the command tree, in its order");
}

/// A user who misspells the name of what is to be changed or removed is told so: only what makes or reads what is named does without.
#[test]
fn what_is_changed_by_name_must_exist() {
    const MAKES: [&str; 4] = ["create", "up", "issue-node", "issue-admin"];
    const NO_NAME: [&str; 2] = ["plan apply", "rebalance auto"];
    let mut judged = 0;
    for row in table::rows() {
        let verb = row.command.rsplit(' ').next().unwrap_or_default();
        let mut grammar = isx::ctl::Cli::command();
        for word in row.command.split(' ') {
            grammar = grammar.find_subcommand(word).expect("a command").clone();
        }
        let takes_a_name = grammar.get_positionals().any(clap::Arg::is_required_set);
        let is_excused = MAKES.contains(&verb) || NO_NAME.contains(&&*row.command);
        if !takes_a_name || is_excused || matches!(row.kind, table::Kind::Reads | table::Kind::Local) {
            continue;
        }
        judged += 1;
        assert!(
            matches!(row.cell(Situation::NotFound), Cell::Run { .. }),
            "{}: a line with a name that nothing has",
            row.command
        );
    }
    assert!(judged > 30, "{judged}");
}

/// A row's number, its line in a situation, and how that may end: as documented, or, for a new page, as its kind of command may.
type Wanted = (usize, String, Vec<i32>);

/// Runs lines, so many side by side.
fn run(place: &Place, situation: Situation, lines: Vec<Wanted>, width: usize, limit: Duration) -> Vec<(Wanted, Ended)> {
    let (left, ended) = (Mutex::new(lines), Mutex::new(Vec::new()));
    let work = || {
        // Taken in a statement of its own, so that the others need not wait for the command.
        let take = || left.lock().expect("no panic").pop();
        while let Some(wanted) = take() {
            let mut end = place.run(situation, &wanted.1, limit);
            // Without a quorum a change is tried until the time is up, and the answer to the last try may come too late.
            if situation == Situation::NoQuorum && end.code == 9 && wanted.2.contains(&7) {
                end.code = 7;
            }
            ended.lock().expect("no panic").push((wanted, end));
        }
    };
    std::thread::scope(|scope| (0..width).for_each(|_| drop(scope.spawn(work))));
    ended.into_inner().expect("no panic")
}

/// Runs all rows in one situation; says what is not as the table wants it.
fn judge_all(place: &Place, situation: Situation, rows: &[Row], known: &Found, found: &mut Found) -> Vec<String> {
    let line = |(at, row): (usize, &Row)| match row.cell(situation) {
        Cell::Run { line, mut wanted } => {
            let documented = known.get(&(at, situation)).filter(|code| wanted.contains(code));
            if let Some(&code) = documented {
                wanted = vec![code];
            }
            Some((at, line, wanted))
        }
        Cell::Never { .. } => None,
    };
    let lines = rows.iter().enumerate().filter_map(line).collect();
    let ended = run(place, situation, lines, SIDE_BY_SIDE, place::LIMIT);
    // On a busy machine a node may seem to be away: what is wrong has to be wrong with more time, too.
    let (fine, wrong): (Vec<_>, Vec<_>) = ended
        .into_iter()
        .partition(|((_, _, wanted), end)| judge(end, wanted).is_ok());
    let again = wrong.into_iter().map(|(wanted, _)| wanted).collect();
    let again = run(place, situation, again, SIDE_BY_SIDE / 6, 4 * place::LIMIT);
    let mut wrong = Vec::new();
    for ((at, line, wanted), end) in fine.into_iter().chain(again) {
        found.insert((at, situation), end.code);
        if let Err(why) = judge(&end, &wanted) {
            let command = &rows[at].command;
            wrong.push(format!(
                "{command} / {situation:?}: {why}\n$ isxctl {line}\n{}",
                end.text
            ));
        }
    }
    wrong
}

/// What is wrong with an end.
fn judge(ended: &Ended, wanted: &[i32]) -> Result<(), String> {
    if !wanted.contains(&ended.code) {
        return Err(format!("exit {}, not {wanted:?}", ended.code));
    }
    // The command can't tell whether an unanswered request was done.
    if ended.code == 9 && ended.text.contains("nothing was changed") {
        return Err("it claims that nothing was changed".to_owned());
    }
    Ok(())
}

/// Commands that did what they were asked to and can't report it, since standard output is full. None says that nothing was changed.
fn judge_unheard(place: &Place, rows: &[Row]) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut judged = 0;
    for row in rows {
        let Cell::Run { line, .. } = row.cell(Situation::Fine) else {
            continue;
        };
        let words: Vec<String> = format!("isxctl {line}").split(' ').map(str::to_owned).collect();
        let changes = isx::ctl::reference::command_name(&words).is_some_and(|(_, is_read)| !is_read);
        // What it is to start runs by then, so that nothing is changed indeed.
        let is_idle = row.command == "dev start";
        if !changes || is_idle || line.contains("--dry-run") {
            continue;
        }
        judged += 1;
        let ended = place.run(Situation::Fine, &format!("{line} > /dev/full"), place::LIMIT);
        if ended.text.contains("nothing was changed") {
            wrong.push(format!(
                "{}: it denies what it did\n$ isxctl {line}\n{}",
                row.command, ended.text
            ));
        }
    }
    assert!(judged > 12, "{judged}");
    wrong
}

/// Whichever command it is: `--context` says which cluster is meant.
fn judge_context(place: &Place, rows: &[Row]) -> Vec<String> {
    let mut wrong = Vec::new();
    for row in rows {
        let is_about_one = match row.kind {
            table::Kind::Local => row.command == "context show",
            table::Kind::Machine => false,
            // It names a new one.
            _ => row.command != "context add",
        };
        let Cell::Run { line, .. } = row.cell(Situation::Fine) else {
            continue;
        };
        if !is_about_one {
            continue;
        }
        let ended = place.run(Situation::Fine, &format!("{line} --context nowhere"), place::LIMIT);
        if !ended.text.contains("there is no context `nowhere`") {
            wrong.push(format!("{}: it takes another context\n{}", row.command, ended.text));
        }
    }
    wrong
}

#[test]
fn every_command_ends_as_documented() {
    let rows = table::rows();
    let (mut found, mut wrong) = (Found::new(), Vec::new());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/exits.md");
    let is_new = std::env::var("ISX_UPDATE").is_ok();
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    let known = if is_new {
        Found::new()
    } else {
        table::documented(&rows, &written)
    };
    let mut place = Place::new();
    let only = std::env::var("ISX_SITUATION").ok();
    let is_wanted = |situation: &&Situation| only.as_ref().is_none_or(|only| *only == format!("{situation:?}"));
    for &situation in SITUATIONS.iter().filter(is_wanted) {
        let began = Instant::now();
        place.enter(situation);
        wrong.extend(judge_all(&place, situation, &rows, &known, &mut found));
        if situation == Situation::Fine {
            wrong.extend(judge_context(&place, &rows));
            wrong.extend(judge_unheard(&place, &rows));
        }
        println!("{situation:?}: {:?}", began.elapsed());
    }
    let page = table::page(&rows, &found) + &daemon::page();
    if is_new && only.is_none() {
        std::fs::write(&path, &page).expect("the page can be written");
    }
    assert!(
        wrong.is_empty(),
        "{} cells are wrong:\n\n{}",
        wrong.len(),
        wrong.join("\n")
    );
    if is_new || only.is_some() {
        return;
    }
    let changed: Vec<&str> = page
        .lines()
        .filter(|line| !written.lines().any(|known| known == *line))
        .collect();
    assert!(
        written == page,
        "docs/reference/exits.md is not what the commands do: ISX_UPDATE=1 cargo test --test exits\n{}",
        changed.join("\n")
    );
}
