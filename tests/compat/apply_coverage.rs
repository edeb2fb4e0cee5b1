//! The commands and refusals that the log of a new release must reach. Only the recorder uses it.
//!
//! Commands come from the types. Refusals are the string literals of the modules in `inputs/refusals.txt`.
use std::collections::BTreeSet;

use isx_protocol::codec;
use isx_protocol::error::without_claims;
use isx_protocol::parcel::Content;
use isx_protocol::walk::walk;
use isx_state::command::{Command, Payload};
use isx_state::entity::messages::message::Letter;

use super::declarations::modules;
use super::describe::describe;
use super::log::{Step, payload};
use super::release::input;

pub fn required() -> Vec<String> {
    let samples = walk::<Payload>().samples;
    let commands = samples
        .iter()
        .flat_map(|sample| variants(&Payload::decode(&sample.bytes).expect("a sample")));
    let mut required: BTreeSet<String> = commands.collect();
    let rules = input("refusals.txt");
    for (module, code) in modules() {
        for (function, text) in literals(&code) {
            let place = format!("{module}::{function} {text}");
            let rule = rules.iter().rfind(|rule| place.starts_with(&rule[2..]));
            if rule.is_some_and(|rule| rule.starts_with('+')) {
                required.insert(format!("refusal {place}"));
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

/// The string literals of several words, except those of assertions and of errors that stop a replica. Each comes with the name
/// of the function before it.
fn literals(code: &str) -> Vec<(String, String)> {
    let code = code.replace("\\\n", "").replace("'\"'", "").replace("\\\"", "{}");
    let (mut found, mut statement, mut function) = (Vec::new(), String::new(), "");
    for pair in code.split('"').collect::<Vec<_>>().chunks_exact(2) {
        if let Some((_, rest)) = pair[0].rsplit_once("fn ") {
            function = rest.split(['(', '<']).next().unwrap_or_default();
        }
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
            found.push((function.to_owned(), text));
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
