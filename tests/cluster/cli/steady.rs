//! Masks the ids, times and sizes in a transcript.

use crate::support::Sandbox;

/// The text without what differs from run to run.
pub fn steady(home: &Sandbox, text: &str) -> String {
    let dir = home.root().to_string_lossy();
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
    } else if (20..=24).contains(&word.len()) && word.ends_with('Z') && word.as_bytes()[4] == b'-' {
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
