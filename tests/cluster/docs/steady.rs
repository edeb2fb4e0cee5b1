//! Compares an output with the one that a page shows, without what differs from run to run.

/// Columns of lists that depend on elections, on the machine, or on when one looks.
const VARYING: &[&str] = &[
    "AGE",
    "APPLIED",
    "BEHIND",
    "CERT",
    "COMMITTED",
    "DISK",
    "ETA",
    "FROM",
    "LAG",
    "LAST",
    "LEADER",
    "LEADERS",
    "LIMITED BY",
    "LOAD",
    "REQ/S",
    "SEEN",
    "SIZE",
    "SPEED",
    "STATE",
    "TERM",
];

/// Whether the output is what the page shows. A line `...` of the page stands for any number of lines.
pub fn is_same(shown: &[&str], found: &[&str]) -> bool {
    matches(&steady(shown), &steady(found))
}

fn matches(shown: &[String], found: &[String]) -> bool {
    match shown.split_first() {
        None => found.is_empty(),
        Some((first, rest)) if first == "..." => (0..=found.len()).any(|skipped| matches(rest, &found[skipped..])),
        Some((first, rest)) => found.first() == Some(first) && matches(rest, &found[1..]),
    }
}

/// The ids in a text, in their order.
pub fn ids<'a>(lines: &[&'a str]) -> Vec<&'a str> {
    const IDS: &[&str] = &["<request>", "<token>", "<op>", "<shard>", "<key>"];
    let words = lines.iter().flat_map(|line| line.split([' ', '/', ',', ':', '(', ')']));
    words
        .filter(|word| steady_word(word, "").is_some_and(|kind| IDS.contains(&kind)))
        .collect()
}

/// Each line with its varying words and cells replaced; no blank lines.
fn steady(lines: &[&str]) -> Vec<String> {
    let mut columns: Vec<&str> = Vec::new();
    let mut steady = Vec::new();
    for line in lines.iter().filter(|line| !line.trim().is_empty()) {
        let cells: Vec<&str> = line
            .split("  ")
            .map(str::trim)
            .filter(|cell| !cell.is_empty())
            .collect();
        // How busy the machine is.
        if cells.first() == Some(&"load") {
            steady.push("load".to_owned());
            continue;
        }
        let is_heading = |cell: &&str| cell.chars().all(|c| c.is_ascii_uppercase() || " /_".contains(c));
        if cells.len() > 1 && cells.iter().all(is_heading) {
            columns.clone_from(&cells);
        }
        let is_row = cells.len() == columns.len();
        let steady_cells = cells.iter().enumerate().map(|(at, cell)| {
            let varies = is_row && *cell != columns[at] && VARYING.contains(&columns[at]);
            // What a plan moves depends on who leads.
            let varies = varies || at == 1 && cells[0] == "step";
            if varies { "*".to_owned() } else { words(cell) }
        });
        steady.push(steady_cells.collect::<Vec<_>>().join("  "));
    }
    steady
}

/// A text with its varying words replaced: ids, times, addresses, who leads, and all numbers with a unit.
fn words(text: &str) -> String {
    let mut out: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        let core = word.trim_matches(|c: char| "(),;:[]`".contains(c));
        let before = out.last().map_or("", String::as_str);
        if UNITS.contains(&core) && before.parse::<f64>().is_ok() {
            out.pop();
            out.push(word.replace(core, "<n>"));
            continue;
        }
        let steady = steady_word(core, before);
        out.push(match steady {
            Some(steady) => word.replace(core, steady),
            // Strings in a document.
            None if word.contains('"') => {
                let parts = word.split('"').map(|part| steady_word(part, "").unwrap_or(part));
                parts.collect::<Vec<_>>().join("\"")
            }
            None => word.to_owned(),
        });
    }
    out.join(" ")
}

/// What a number may have behind it, as a word of its own or not.
const UNITS: &[&str] = &[
    "B", "KiB", "MiB", "GiB", "%", "ms", "s", "m", "h", "d", "req/s", "/s", "samples",
];

fn steady_word(word: &str, before: &str) -> Option<&'static str> {
    let is_base32 = |text: &str| text.bytes().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit());
    let is_number = |text: &str| !text.is_empty() && text.bytes().all(|c| c.is_ascii_digit());
    // The first ids are those of a new cluster, the same in each.
    let is_later = |text: &str| text.len() >= 4 && is_number(text);
    let id = word.split_once('-').map_or(("", word), |(kind, id)| (kind, id));
    match id {
        ("r", id) if id.len() == 26 && is_base32(id) => Some("<request>"),
        ("t", id) if id.len() == 8 && is_base32(id) => Some("<token>"),
        ("op", id) if is_later(id) => Some("<op>"),
        ("s", id) if is_later(id) => Some("<shard>"),
        // The key that a post gets.
        ("", id) if id.len() == 16 && is_base32(id) && id.contains(|c: char| c.is_ascii_digit()) => Some("<key>"),
        _ if (20..=24).contains(&word.len()) && word.ends_with('Z') && word.as_bytes()[10] == b'T' => Some("<time>"),
        _ if word.starts_with("127.0.0.1:") => Some("<address>"),
        _ if matches!(before, "leader" | "by") && id.0.is_empty() && word.starts_with('n') => Some("<node>"),
        _ if matches!(before, "epoch" | "at" | "term" | "committed") && is_number(word) => Some("<epoch>"),
        // A pair that is silent for five seconds counts anew.
        _ if before == "msg" => Some("<number>"),
        _ if is_measure(word) => Some("<n>"),
        _ => None,
    }
}

/// Whether this is a number with a unit, or several: `1.5s`, `1h30m`, `3s-4s`, `22554/s`.
fn is_measure(word: &str) -> bool {
    let mut rest = word;
    while !rest.is_empty() {
        let digits = rest.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        let end = digits
            .find(|c: char| c.is_ascii_digit() || c == '-')
            .unwrap_or(digits.len());
        let (unit, more) = digits.split_at(end);
        if digits.len() == rest.len() || !UNITS.contains(&unit) {
            return false;
        }
        rest = more.strip_prefix('-').unwrap_or(more);
    }
    !word.is_empty()
}

#[test]
fn only_what_varies_may_differ() {
    let shown = [
        "3 nodes are up after 2.0 s: n1 127.0.0.1:7401",
        "...",
        "SHARD  LEADER      SIZE  ENTITIES",
        "s-2    n1      90.1 KiB      1502",
    ];
    let found = [
        "3 nodes are up after 310 ms: n1 127.0.0.1:40123",
        "",
        "another line",
        "SHARD  LEADER  SIZE  ENTITIES",
        "s-2    n3       0 B      1502",
    ];
    assert!(is_same(&shown, &found));
    for (line, other) in [
        (0, "2 nodes are up after 310 ms: n1 127.0.0.1:40123"),
        (4, "s-2    n3       0 B      1503"),
    ] {
        let mut wrong = found;
        wrong[line] = other;
        assert!(!is_same(&shown, &wrong), "{other}");
    }
    assert!(!is_same(&shown, &found[..4]));
}
