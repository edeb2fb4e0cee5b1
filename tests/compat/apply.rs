//! `log.gz` has recorded log entries. `applied.txt` has a line for each: hashes of all rows, of the metas and of the outcomes,
//! then the outcomes in short.
use std::process::Command;

use isx::daemon::core::entity::message::Letter;
use isx::daemon::core::integrity::slice::mix;
use isx::protocol::activity::Body;
use isx::protocol::codec;
use isx::protocol::key::{RowKind, split_row_key};
use isx::protocol::request::Response;

use super::describe::describe;
use super::release::{Release, output};
use super::replay::{Replay, Rows, Step, meta_hash, payload};
use super::{apply_coverage, apply_script};

fn transcript(steps: &[Step]) -> Vec<String> {
    let (mut replay, mut lines, mut cluster) = (Replay::default(), Vec::new(), "");
    for step in steps {
        let responses = replay.step(step);
        if let Step::Begin(name, ..) = step {
            cluster = name;
        }
        let Step::Entry(write) = step else { continue };
        let mut outcomes: Vec<String> = responses.iter().map(outcome).collect();
        outcomes.extend(refused_messages(&replay.rows));
        outcomes.dedup();
        lines.push(format!(
            "{cluster} {}@{} {} rows={:016x} metas={:08x} outcomes={:08x} [{}]",
            write.shard,
            write.entries[0].index,
            label(&payload(write).commands[0], 3),
            replay.rows.hash,
            replay.metas.iter().fold(0, meta_hash) as u32,
            mix(0, &codec::encode(&(&responses, &replay.rows.verified))) as u32,
            outcomes.join(" | ").replace('\n', " "),
        ));
    }
    lines
}

/// The first variants in a value.
fn label(value: &impl serde::Serialize, count: usize) -> String {
    let variants = describe(value).variants.into_iter().filter(|(of, _)| *of != "Option");
    variants
        .take(count)
        .map(|(_, variant)| variant)
        .collect::<Vec<_>>()
        .join("/")
}

fn outcome(response: &Response) -> String {
    match response {
        Response::Error(error) => format!("{:?}: {}", error.code, error.text),
        Response::Receipts(_) => label(response, 2),
        Response::Inbox(_) => describe(response).text,
        _ => label(response, 1),
    }
}

/// A receiver refuses a message by putting a reply into its outbox.
fn refused_messages(rows: &Rows) -> impl Iterator<Item = String> {
    rows.written.iter().filter_map(|key| {
        split_row_key(key).filter(|(_, kind, _)| *kind == RowKind::Outbox as u8)?;
        match codec::decode::<Letter>(rows.all.get(key)?).ok()?.body {
            Body::Refused { code, reason, .. } => Some(format!("replies {code:?}: {reason}")),
            Body::Decided { state, reason, .. } => Some(format!("replies {state:?}: {reason}")),
            _ => None,
        }
    })
}

#[test]
fn released_logs_give_the_same_rows_and_outcomes() {
    for release in Release::all() {
        let log = output(Command::new("gzip").arg("-dc").arg(release.path("log.gz")));
        let steps: Vec<Step> = codec::decode(&log).expect("the released log decodes");
        let lines = transcript(&steps);
        release.check("applied.txt", &lines);
        apply_coverage::check(&release.lines("coverage.txt"), &steps, &lines);
    }
}

#[test]
#[ignore = "records a new release"]
fn record() {
    let steps = apply_script::steps();
    let (lines, required) = (transcript(&steps), apply_coverage::required());
    println!("{}", lines.join("\n"));
    apply_coverage::check(&required, &steps, &lines);
    let log = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&log, codec::encode(&steps)).expect("written");
    let release = Release::to_record();
    release.create("log.gz", &output(Command::new("gzip").arg("-9nc").arg(log.path())));
    release.record("applied.txt", &lines);
    release.record("coverage.txt", &required);
}
