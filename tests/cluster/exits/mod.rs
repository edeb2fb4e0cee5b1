//! How `isxctl` ends: every command in every situation, run against real clusters and compared with `docs/reference/exits.md`.
//!
//! The commands come from the command tree, so that a new one can't be left out: it needs a row in `commands.txt`, whose head
//! explains the rows. In the sweep, `ISX_UPDATE=1` writes the page anew, `ISX_SITUATION=Viewer` runs one situation alone.
mod daemon;
mod place;
mod silent;
mod table;

use std::sync::Mutex;
use std::time::Instant;

use clap::CommandFactory as _;
use place::Place;
use table::{Cell, Found, Row, SITUATIONS, Situation};

use crate::support::{Ran, is_update, repository};

/// Commands that wait for their time limit side by side. Other commands run one at a time.
const SIDE_BY_SIDE: usize = 8;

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
    collect(&isx_ctl::Cli::command(), "", &mut found);
    found
}

#[test]
fn every_command_has_a_row() {
    let rows: Vec<String> = table::rows().into_iter().map(|row| row.command).collect();
    let commands = commands();
    let missing: Vec<&String> = commands.iter().filter(|command| !rows.contains(command)).collect();
    assert!(
        missing.is_empty(),
        "tests/cluster/exits/commands.txt has no row for {missing:?}"
    );
    assert_eq!(rows, commands, "the rows are those of the command tree, in its order");
}

/// Only the sweep compares the whole page.
#[test]
fn the_page_lists_every_command() {
    let page = std::fs::read_to_string(repository("docs/reference/exits.md")).expect("the page");
    for row in table::rows() {
        let is_listed = page.contains(&format!("| `{}` | ", row.command));
        assert!(
            is_listed,
            "the page lacks `{}`; its first line says how to update it",
            row.command
        );
    }
}

/// A user who misspells the name of what is to be changed or removed is told so: only what makes or reads what is named does without.
#[test]
fn what_is_changed_by_name_must_exist() {
    const MAKES: [&str; 4] = ["create", "up", "issue-node", "issue-admin"];
    const NO_NAME: [&str; 2] = ["plan apply", "rebalance auto"];
    let mut judged = 0;
    for row in table::rows() {
        let verb = row.command.rsplit(' ').next().unwrap_or_default();
        let mut grammar = isx_ctl::Cli::command();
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

/// Runs each row once in a situation. Returns the faults, and adds the codes for the page to `found`.
fn judge_all(place: &Place, situation: Situation, rows: &[Row], known: &Found, found: &mut Found) -> Vec<String> {
    let (left, results) = (
        Mutex::new(rows.iter().enumerate().rev()),
        Mutex::new((found, Vec::new())),
    );
    let take = || left.lock().expect("no panic").next();
    let work = || {
        while let Some((at, row)) = take() {
            let Cell::Run { line, mut wanted } = row.cell(situation) else {
                continue;
            };
            if let Some(&code) = known.get(&(at, situation)).filter(|code| wanted.contains(code)) {
                wanted = vec![code];
            }
            let ended = place.run(situation, &line);
            let cell = if let [only] = wanted[..] { only } else { ended.code };
            // The legend of this column allows 9 for a change: the refusal of its last attempt may arrive after the time limit.
            if situation == Situation::NoQuorum && wanted == [7] && row.kind != table::Kind::Reads {
                wanted.push(9);
            }
            let (found, wrong) = &mut *results.lock().expect("no panic");
            found.insert((at, situation), cell);
            if let Err(why) = judge(&ended, &wanted) {
                wrong.push(format!(
                    "{} / {situation:?}: {why}\n$ isxctl {line}\n{}",
                    row.command, ended.out
                ));
            }
        }
    };
    let width = if situation.times_out() { SIDE_BY_SIDE } else { 1 };
    std::thread::scope(|scope| (0..width).for_each(|_| drop(scope.spawn(work))));
    results.into_inner().expect("no panic").1
}

/// What is wrong with an end.
fn judge(ended: &Ran, wanted: &[i32]) -> Result<(), String> {
    if !wanted.contains(&ended.code) {
        return Err(format!("exit {}, not {wanted:?}", ended.code));
    }
    // The command can't tell whether an unanswered request was done.
    if ended.code == 9 && ended.out.contains("nothing was changed") {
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
        let changes = isx_ctl::reference::command_name(&words).is_some_and(|(_, is_read)| !is_read);
        // The usual line has already started the node or changed the key, so these really change nothing.
        let is_idle = ["dev start", "backup rekey"].contains(&&*row.command);
        if !changes || is_idle || line.contains("--dry-run") {
            continue;
        }
        judged += 1;
        let ended = place.run(Situation::Fine, &format!("{line} > /dev/full"));
        if ended.out.contains("nothing was changed") {
            wrong.push(format!(
                "{}: it denies what it did\n$ isxctl {line}\n{}",
                row.command, ended.out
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
        let ended = place.run(Situation::Fine, &format!("{line} --context nowhere"));
        if !ended.out.contains("there is no context `nowhere`") {
            wrong.push(format!("{}: it takes another context\n{}", row.command, ended.out));
        }
    }
    wrong
}

#[test]
#[ignore = "slow"]
fn every_command_checks_the_callers_role() {
    check(Some("Viewer".to_owned()));
}

mod sweep {
    #[test]
    #[ignore = "sweep"]
    fn every_command_ends_as_documented() {
        super::check(std::env::var("ISX_SITUATION").ok());
    }
}

/// Checks one column of the page, or the whole page.
fn check(only: Option<String>) {
    let rows = table::rows();
    let (mut found, mut wrong) = (Found::new(), Vec::new());
    let path = repository("docs/reference/exits.md");
    let is_new = is_update();
    let written = std::fs::read_to_string(&path).unwrap_or_default();
    let known = if is_new {
        Found::new()
    } else {
        table::documented(&rows, &written)
    };
    let mut place = Place::new();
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
        "docs/reference/exits.md is not what the commands do: run with ISX_UPDATE=1\n{}",
        changed.join("\n")
    );
}
