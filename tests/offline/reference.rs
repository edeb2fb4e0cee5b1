//! The pages of docs/reference are made from the code, so that they can't say anything else than it.
use std::path::{Path, PathBuf};

use isx_ctl::reference::{commands, errors, findings};
use isx_daemon::config;
use isx_state::row_kinds::{self, Backup, BlocksDrop, Description, Lifetime};

#[test]
fn the_reference_pages_are_those_of_the_code() {
    for (name, page) in [
        ("cli.md", commands()),
        ("errors.md", errors()),
        ("health.md", findings()),
        ("configuration.md", config::reference()),
    ] {
        crate::check_generated(&format!("docs/reference/{name}"), &page);
    }
}

#[test]
fn the_page_of_row_kinds_is_the_table_in_the_code() {
    let mut page = String::from(
        "# Row kinds\n\n\
        This page is generated from `src/daemon/state/row_kinds.rs`. The owner is the folder of that crate whose code writes the rows.\n\
        A transient row is gone once all messages, inboxes and timers have been handled. A backup has the directory's contents in its\n\
        manifest.\n\n\
        | byte | kind | owner | in a backup | blocks `service drop` | transient | on erase |\n|---|---|---|---|---|---|---|\n",
    );
    for &kind in row_kinds::ALL {
        let Description {
            owner,
            backup,
            blocks_drop,
            lifetime,
            on_erase,
        } = row_kinds::describe(kind);
        let folder = Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("src/daemon/state")
            .join(owner);
        assert!(folder.is_dir(), "the owner of {kind:?} does not exist");
        let backup = match backup {
            Backup::Entity | Backup::Record(_) => "as a record",
            Backup::Recomputed => "no; a restore computes it",
            Backup::Omitted => "no",
        };
        let blocks_drop = match blocks_drop {
            BlocksDrop::No => "no",
            BlocksDrop::IfExists(_) => "if the entity exists",
            BlocksDrop::Yes(_) => "yes",
        };
        let on_erase = match on_erase {
            row_kinds::OnErase::Keep => "kept",
            row_kinds::OnErase::Rewrite(_) => "its data is removed",
            row_kinds::OnErase::Refuse(_) => "refuses",
            row_kinds::OnErase::RefuseSome(..) => "some refuse",
        };
        let transient = if lifetime == Lifetime::Transient { "yes" } else { "no" };
        page += &format!(
            "| {} | `{kind:?}` | `{owner}` | {backup} | {blocks_drop} | {transient} | {on_erase} |\n",
            kind as u8
        );
    }
    crate::check_generated("docs/internals/row-kinds.md", &page);
}

/// The cells of the table in docs/reference/guarantees.md, a row each, and the numbers of its promises.
fn promises() -> (Vec<[String; 3]>, Vec<String>) {
    let page = include_str!("../../docs/reference/guarantees.md");
    let (promises, table) = page
        .split_once("## What breaks with each promise")
        .expect("it has a table");
    let row = |line: &str| -> Option<[String; 3]> {
        let cells: Vec<String> = line.split('|').skip(1).map(|cell| cell.trim().to_owned()).collect();
        cells.first()?.parse::<u32>().ok()?;
        cells.into_iter().take(3).collect::<Vec<_>>().try_into().ok()
    };
    let number = |line: &str| -> Option<String> {
        let (number, _) = line.split_once(". **")?;
        number.parse::<u32>().ok().map(|number| number.to_string())
    };
    (
        table.lines().filter_map(row).collect(),
        promises.lines().filter_map(number).collect(),
    )
}

/// What stands between backticks.
fn quoted(text: &str) -> Vec<&str> {
    text.split('`').skip(1).step_by(2).collect()
}

#[test]
fn every_promise_says_what_breaks_with_it() {
    let (rows, promises) = promises();
    let numbers: Vec<&String> = rows.iter().map(|row| &row[0]).collect();
    assert_eq!(numbers, promises.iter().collect::<Vec<_>>(), "a row for each promise");
    let checkers = include_str!("../../src/daemon/sim/check/mod.rs");
    let names = checkers.split("f.write_str(match self {").nth(1).expect("the names");
    let mut properties: Vec<&str> = names
        .lines()
        .take_while(|line| !line.contains("})"))
        .filter_map(|line| line.split('"').nth(1))
        .collect();
    let mut claimed: Vec<&str> = rows.iter().flat_map(|row| quoted(&row[1])).collect();
    properties.sort_unstable();
    claimed.sort_unstable();
    assert_eq!(claimed, properties, "each property belongs to one promise");
    for [number, _, tests] in &rows {
        assert!(!tests.is_empty(), "promise {number} names no test");
        for group in tests.split(';') {
            let [file, names @ ..] = &quoted(group)[..] else {
                panic!("promise {number} names no test in {group}");
            };
            let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(file);
            let code = std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{file}: {error}"));
            for name in names {
                let is_there = code.split("#[test]").skip(1).any(|test| {
                    test.split_once('(')
                        .is_some_and(|(head, _)| head.trim().ends_with(&format!("fn {name}")))
                });
                assert!(is_there, "promise {number}: {file} has no test {name}");
            }
        }
    }
}

/// A link of a document leads to a file that exists, and to a heading that the file has.
#[test]
fn links_of_documents_lead_somewhere() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let (mut count, mut broken) = (0, Vec::new());
    for page in pages(root).into_iter().chain(manual()) {
        let text = std::fs::read_to_string(&page).expect("readable");
        for link in links(&text) {
            count += 1;
            if let Err(why) = leads_somewhere(&page, link) {
                broken.push(format!("{}: {link}: {why}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
    assert!(count > 80, "{count} links were found");
}

/// The book has only the pages that its table of contents lists.
#[test]
fn the_contents_list_every_page_once() {
    let contents = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/SUMMARY.md");
    let text = std::fs::read_to_string(&contents).expect("readable");
    let mut listed = Vec::from_iter(links(&text).into_iter().map(|link| contents.with_file_name(link)));
    listed.sort();
    assert_eq!(
        listed,
        Vec::from_iter(manual().into_iter().filter(|page| *page != contents))
    );
}

#[test]
fn a_broken_link_is_found() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/limits.md");
    assert_eq!(links("[a](b.md), [c](https://d) and [e](#f-g)"), ["b.md", "#f-g"]);
    assert!(leads_somewhere(&page, "command-line.md#exit-codes").is_ok());
    assert!(leads_somewhere(&page, "command-line.md#exit-code").is_err());
    assert!(leads_somewhere(&page, "clo.md").is_err());
}

/// The Markdown files in a folder.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut pages = entries(folder);
    pages.retain(|path| path.extension().is_some_and(|extension| extension == "md"));
    pages
}

fn entries(folder: &Path) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(folder).expect("a readable folder");
    let mut paths = Vec::from_iter(entries.map(|entry| entry.expect("a readable folder").path()));
    paths.sort();
    paths
}

/// The pages in `docs` and in each of its parts.
pub fn manual() -> Vec<PathBuf> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs");
    let parts = entries(&docs).into_iter().filter(|path| path.is_dir());
    parts.chain([docs]).flat_map(|folder| pages(&folder)).collect()
}

/// Targets of links inside this repository.
fn links(text: &str) -> Vec<&str> {
    let ends = text.match_indices("](").map(|(at, _)| &text[at + 2..]);
    let targets = ends.filter_map(|rest| rest.split_once(')')).map(|(target, _)| target);
    targets.filter(|target| !target.contains("://")).collect()
}

fn leads_somewhere(page: &Path, link: &str) -> Result<(), String> {
    let (file, heading) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        file => page.with_file_name(file),
    };
    if heading.is_empty() {
        return target.exists().then_some(()).ok_or("there is no such file".to_owned());
    }
    let text = std::fs::read_to_string(&target).map_err(|error| error.to_string())?;
    let headings = text.lines().filter(|line| line.starts_with('#'));
    let is_there = headings
        .map(|line| line.trim_start_matches('#'))
        .any(|line| anchor(line) == heading);
    is_there.then_some(()).ok_or("there is no such heading".to_owned())
}

/// The name that a heading has in links: lower case, spaces as hyphens, without punctuation.
fn anchor(heading: &str) -> String {
    let letters = heading.trim().to_lowercase();
    let kept = letters
        .chars()
        .filter(|c| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_'));
    kept.map(|c| if c == ' ' { '-' } else { c }).collect()
}
