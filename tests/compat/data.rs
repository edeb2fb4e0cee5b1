//! `node.tar.gz` has the files of a node that the release's own programs filled and then killed. `rows.txt` lists its rows.
//! `answers.txt` has what those programs answered to `reads.txt` after a restart.
mod contents;
mod conversion;

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use isx_core::node::NodeConfig;
use isx_state::rows::State;
use isx_state::slice::mix;
use serde_json::Value;

use super::meta::meta_hash;
use super::node::Node;
use super::release::{Release, input, output, read, stores_of};
use super::{http, replay, worker};

pub fn current_programs() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_isxd")).parent().expect("a folder")
}

/// Every row and meta of each lane, after the log's tail is applied.
fn rows(release: &Release) -> Vec<String> {
    let (files, mut facts) = (Node::unpack(release, current_programs()), Vec::new());
    for (prefix, store) in stores_of(files.home.path()) {
        facts.extend(rows_of(&store).iter().map(|fact| format!("{prefix}{fact}")));
    }
    facts
}

fn rows_of(store: &Path) -> Vec<String> {
    let mut opened = isx_store::inspect(store).expect("the released store opens");
    let list = |state: &dyn State| {
        let mut rows = Vec::new();
        let scanned = state.scan(&[], &[0xff], &mut |key, value| {
            rows.push(format!("{} {:016x}", key.escape_ascii(), mix(0, value)));
            ControlFlow::Continue(())
        });
        scanned.map(|()| rows).expect("all rows are readable")
    };
    let checkpointed = list(&opened.store);
    opened.recovered.commit_all();
    let config = NodeConfig {
        node: opened.identity.node,
        ..replay::config()
    };
    let mut node = replay::start(config, opened.recovered, &mut opened.store);
    replay::settle(&mut node, &mut opened.store);
    let mut facts = list(&opened.store);
    assert!(
        !checkpointed.is_empty() && facts != checkpointed,
        "the store needs both a checkpoint and a log tail"
    );
    facts.push(format!(
        "{} rows, {} at the checkpoint",
        facts.len(),
        checkpointed.len()
    ));
    facts.extend(
        node.replicas()
            .map(|replica| format!("meta {} {:016x}", replica.shard.id, meta_hash(0, &replica.meta()))),
    );
    facts
}

/// The facts of `answers.txt`, `http.txt` and `worker.txt`.
fn answers(release: &Release, programs: &Path) -> [Vec<String>; 3] {
    let (mut node, mut facts) = (Node::unpack(release, programs), Vec::new());
    for (line, number) in release.lines("reads.txt").iter().zip(1..) {
        if line == "start" {
            node.start();
            continue;
        }
        let output = node.shell(line).output().expect("bash runs");
        eprintln!("{number}: {line}\n{}", String::from_utf8_lossy(&output.stderr));
        facts.push(format!(
            "{number} exits with {}",
            output.status.code().expect("an exit code")
        ));
        for (index, value) in serde_json::Deserializer::from_slice(&output.stdout)
            .into_iter()
            .enumerate()
        {
            leaves(&value.expect(line), &format!("{number} {index}"), &mut facts);
        }
    }
    let requests = release.is_since_0_3().then(|| release.lines("requests.txt"));
    let http = http::facts(&node, &requests.unwrap_or_default());
    let exchanges = release.has_workers().then(|| release.lines("exchanges.txt"));
    [facts, http, worker::facts(&node, &exchanges.unwrap_or_default())]
}

pub fn leaves(value: &Value, path: &str, facts: &mut Vec<String>) {
    match value {
        Value::Object(members) if !path.ends_with("/document") => {
            for (name, member) in members {
                leaves(member, &format!("{path}/{name}"), facts);
            }
        }
        Value::Array(items) => {
            facts.push(format!("{path} has {}", items.len()));
            for (index, item) in items.iter().enumerate() {
                leaves(item, &format!("{path}/{index}"), facts);
            }
        }
        _ => facts.push(format!("{path} = {value}")),
    }
}

#[test]
fn released_stores_open_with_every_row() {
    for release in Release::all() {
        release.check("rows.txt", &rows(&release));
    }
}

/// The time of a version has milliseconds since 0.4.0.
fn in_whole_seconds(fact: &str) -> String {
    match fact.rsplit_once('.') {
        Some((seconds, _))
            if ["/updated = \"", "/committed = \""]
                .iter()
                .any(|member| fact.contains(member)) =>
        {
            format!("{seconds}Z\"")
        }
        _ => fact.to_owned(),
    }
}

#[test]
fn a_node_serves_released_data_as_the_release_did() {
    for release in Release::all() {
        let [commands, http, worker] = answers(&release, current_programs());
        release.check_by("answers.txt", &commands, in_whole_seconds);
        if release.is_since_0_3() {
            release.check("http.txt", &http);
        }
        if release.has_workers() {
            release.check("worker.txt", &worker);
        }
    }
}

#[test]
#[ignore = "records a new release"]
fn record() {
    let programs =
        PathBuf::from(std::env::var("ISX_RELEASE_BIN").expect("ISX_RELEASE_BIN names the folder of its programs"));
    let (release, node) = (Release::to_record(), Node::new(&programs));
    for file in ["workflows.py", "workflows.mjs"] {
        release.create(file, read(format!("tests/compat/inputs/{file}")).as_bytes());
    }
    release.create(
        "node.tar.gz",
        &output(&mut node.shell("bash \"$REPO/tests/compat/inputs/node.sh\"")),
    );
    for file in ["reads.txt", "requests.txt", "exchanges.txt"] {
        release.record(file, &input(file));
    }
    release.record("rows.txt", &rows(&release));
    let [mut commands, http, worker] = answers(&release, &programs);
    let unstable = input("unstable-members.txt");
    commands.retain(|fact| !unstable.iter().any(|member| fact.contains(&format!("/{member} "))));
    release.record("answers.txt", &commands);
    release.record("http.txt", &http);
    release.record("worker.txt", &worker);
}
