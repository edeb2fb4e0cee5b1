//! The table of planted bugs in `docs/testing.md`. A search begins with the seed in its row, so that most take one run. With
//! `ISX_UPDATE=1` it goes through the seeds from 1 on, and writes the row.
use super::*;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../docs/testing.md");
const HEAD: &str = "| bug | runs | found by | first seed |\n|---|---|---|---|\n";

/// Gives `edit` the rows, and writes them back if it has changed them.
fn with_rows<T>(edit: impl FnOnce(&mut Vec<String>) -> T) -> T {
    static PAGE_IN_USE: Mutex<()> = Mutex::new(());
    let _alone = PAGE_IN_USE.lock();
    let page = std::fs::read_to_string(PAGE).expect("the page is there");
    let (before, table) = page.split_once(HEAD).expect("the table ends the page");
    let mut rows: Vec<String> = table.split_inclusive('\n').map(str::to_owned).collect();
    let result = edit(&mut rows);
    rows.sort();
    if rows.concat() != table {
        std::fs::write(PAGE, [before, HEAD, &rows.concat()].concat()).expect("the page can be written");
    }
    result
}

/// The first failure among the seeds 1 to `count`: its property, or `None` for an assertion, and its text.
pub fn search(
    bug: &str,
    runs: &str,
    count: u64,
    options: impl Fn(u64) -> Options,
) -> Option<(Option<Property>, String)> {
    search_past(&[], bug, runs, count, options)
}

/// The same, where a failure of one of the `passed` properties is not enough.
pub fn search_past(
    passed: &[Property],
    bug: &str,
    runs: &str,
    count: u64,
    options: impl Fn(u64) -> Options,
) -> Option<(Option<Property>, String)> {
    let (name, updates) = (format!("| `{bug}` | `{runs}` | "), variable("ISX_UPDATE", 0) == 1);
    let cells = with_rows(|rows| rows.iter().find_map(|row| row.strip_prefix(&name).map(str::to_owned)));
    let is_named = cells.as_ref().is_some_and(|cells| !cells.starts_with("an assertion"));
    let known = cells.and_then(|cells| cells.split('|').nth(1)?.trim().parse().ok());
    assert!(
        updates || known.is_some(),
        "docs/testing.md has no row for {bug}: run this test with ISX_UPDATE=1"
    );
    let seeds = 1..=variable("ISX_SIM_BUG_SEEDS", count);
    let first = known.filter(|seed| !updates && seeds.contains(seed));
    let (seed, (broken, text)) = first
        .into_iter()
        .chain(seeds)
        .filter_map(|seed| Some((seed, outcome(&options(seed)).err()?)))
        // Where the table names a property, an assertion is not enough.
        .find(|(_, (broken, _))| broken.map_or(updates || !is_named, |property| !passed.contains(&property)))?;
    let row = format!(
        "{name}{} | {seed} |\n",
        broken.map_or("an assertion".to_owned(), |property| property.to_string())
    );
    println!("{row}{:.300}", text.replace('\n', " "));
    if updates {
        let sound = Options {
            bug: PlantedBug::None,
            slip: None,
            client_slip: None,
            ..options(seed)
        };
        outcome(&sound).unwrap_or_else(|(_, text)| panic!("the run fails without {bug} too: {text}"));
        with_rows(|rows| {
            rows.retain(|known| !known.starts_with(&name));
            rows.push(row);
        });
    }
    Some((broken, text))
}

#[test]
fn a_hundred_bugs_are_found_by_named_properties() {
    let rows = with_rows(|rows| rows.clone());
    let named = rows.iter().filter(|row| !row.contains("an assertion"));
    let bugs: BTreeSet<&str> = named.filter_map(|row| row.split('`').nth(1)).collect();
    assert!(bugs.len() >= 100, "{} bugs", bugs.len());
}
