//! `coverage.txt`: the commands and refusals of a release, each of which its log must reach.
//!
//! Commands come from the types. Refusals are the string literals of the modules in `inputs/refusals.txt`.
use std::collections::BTreeSet;

use isx::daemon::core::command::{Command, Payload};
use isx::daemon::core::entity::message::Letter;
use isx::protocol::codec;
use isx::protocol::error::without_claims;
use isx::protocol::parcel::Content;
use isx::protocol::walk::walk;

use super::describe::describe;
use super::log::{Step, payload};
use super::release::input;
use super::source::{Item, all_items};

pub fn required() -> Vec<String> {
    let samples = walk::<Payload>().samples;
    let commands = samples
        .iter()
        .flat_map(|sample| variants(&Payload::decode(&sample.bytes).expect("a sample")));
    let mut required: BTreeSet<String> = commands.collect();
    let rules = input("refusals.txt");
    for item in all_items() {
        let members = item.members();
        for inner in if item.kind == "impl" {
            &members[..]
        } else {
            std::slice::from_ref(item)
        } {
            for text in literals(inner) {
                let place = format!("{}::{} {text}", item.module, inner.name);
                if rules
                    .iter()
                    .rfind(|rule| place.starts_with(&rule[2..]))
                    .is_some_and(|rule| rule.starts_with('+'))
                {
                    required.insert(format!("refusal {place}"));
                }
            }
        }
    }
    required.into_iter().collect()
}

pub fn check(required: &[String], steps: &[Step], transcript: &[String]) {
    let mut commands = BTreeSet::new();
    for step in steps {
        if let Step::Entry(write) = step {
            commands.extend(variants(&payload(write)));
        }
    }
    let outcomes = transcript.iter().filter_map(|line| line.split_once(" ["));
    let outcomes: BTreeSet<&str> = outcomes.flat_map(|(_, all)| all.split(" | ")).collect();
    let is_reached = |line: &str| match line.strip_prefix("refusal ").and_then(|rest| rest.split_once(' ')) {
        Some((_, template)) => outcomes.iter().any(|outcome| fits(template, outcome)),
        None => commands.contains(line),
    };
    let missed: Vec<&String> = required.iter().filter(|line| !is_reached(line)).collect();
    assert!(missed.is_empty(), "the log does not reach {missed:#?}");
}

/// The variants in an entry and in the messages that it delivers, except error codes, which apply only copies.
fn variants(payload: &Payload) -> BTreeSet<String> {
    let mut found = describe(payload).variants;
    for command in &payload.commands {
        let Command::Deliver(parcels) = command else { continue };
        for parcel in parcels {
            if let Content::Letters { letters, .. } = &parcel.content {
                let letters = letters.iter().filter_map(|letter| codec::decode::<Letter>(letter).ok());
                found.extend(letters.flat_map(|letter| describe(&letter).variants));
            }
        }
    }
    found.retain(|(of, _)| !["Option", "Code"].contains(of));
    found
        .iter()
        .map(|(of, variant)| format!("command {of}::{variant}"))
        .collect()
}

/// An item's string literals of several words, except those of assertions and of errors that stop a replica.
fn literals(item: &Item) -> Vec<String> {
    let lines: Vec<&str> = item.lines.iter().map(|line| line.trim()).collect();
    let code = lines
        .join("\n")
        .replace("\\\n", "")
        .replace("'\"'", "")
        .replace("\\\"", "{}");
    let (mut found, mut statement) = (Vec::new(), String::new());
    for pair in code.split('"').collect::<Vec<_>>().chunks_exact(2) {
        statement = (statement + pair[0])
            .rsplit([';', '}'])
            .next()
            .unwrap_or_default()
            .to_owned();
        let is_fatal = ["assert", "expect(", "unreachable!", "StateError::"]
            .iter()
            .any(|word| statement.contains(word));
        let text = without_claims(pair[1].to_owned());
        if !is_fatal && text.contains(' ') && fixed_parts(&text).any(|part| part.contains(char::is_alphabetic)) {
            found.push(text);
        }
    }
    found
}

fn fixed_parts(template: &str) -> impl Iterator<Item = &str> {
    template.split(['{', '}']).step_by(2)
}

/// Whether the text contains the fixed parts of a format string, in order.
fn fits(template: &str, text: &str) -> bool {
    fixed_parts(template)
        .try_fold(text, |rest, part| Some(rest.split_once(part)?.1))
        .is_some()
}

#[test]
fn a_missed_command_or_refusal_is_found() {
    let transcript = ["entry [a is at version 3]".to_owned()];
    let passes = |line: &str| std::panic::catch_unwind(|| check(&[line.to_owned()], &[], &transcript)).is_ok();
    assert!(passes("refusal decide {} is at version {found}"));
    assert!(!passes("refusal decide {} is at version {found}, not {wanted}"));
    assert!(!passes("command Command::Split"));
}
