//! `runtime.lanes` in the configuration of a local node.
use std::time::{Duration, Instant};

use isx_client::Client;
use isx_protocol::lanes::LaneState;

use super::{DevError, LocalNode, file, write_file};

const KEYS: [&str; 2] = ["lanes", "drain_lanes"];

/// The number that the node's file sets, if any.
pub(crate) fn of(node: &LocalNode) -> Option<u32> {
    count_in(&std::fs::read_to_string(node.directory.join("isxd.toml")).ok()?)
}

/// Returns whether the file had another number. Surplus lanes will drain.
pub(crate) fn set(node: &LocalNode, lanes: u32) -> Result<bool, DevError> {
    let path = node.directory.join("isxd.toml");
    let text = std::fs::read_to_string(&path).map_err(|source| file("read", &path, source))?;
    if count_in(&text) == Some(lanes) {
        return Ok(false);
    }
    let edited = with_count(&text, lanes);
    if count_in(&edited) != Some(lanes) {
        let why = "its `runtime` settings are not in a section of their own; set runtime.lanes there".to_owned();
        return Err(DevError::Unfit {
            what: path.display().to_string(),
            why,
        });
    }
    write_file(&path, &edited).map(|()| true)
}

/// Returns false if a node that answers still has a waiting lane after `limit`.
pub(crate) async fn wait_until_admitted(client: &Client, limit: Duration) -> bool {
    let deadline = Instant::now() + limit;
    while Instant::now() < deadline {
        let statuses = client.statuses().await;
        let answers = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
        if answers
            .flat_map(|status| status.lanes.clone())
            .all(|lane| lane.state != LaneState::Waiting)
        {
            return true;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    false
}

fn count_in(text: &str) -> Option<u32> {
    let table: toml::Table = toml::from_str(text).ok()?;
    table.get("runtime")?.get("lanes")?.as_integer()?.try_into().ok()
}

/// Keeps all other lines as they are.
fn with_count(text: &str, lanes: u32) -> String {
    let settings = format!("[runtime]\nlanes = {lanes}\ndrain_lanes = true\n");
    let is_replaced = |line: &&str| line.split_once('=').is_some_and(|(key, _)| KEYS.contains(&key.trim()));
    let kept = String::from_iter(
        text.lines()
            .filter(|line| !is_replaced(line))
            .flat_map(|line| [line, "\n"]),
    );
    match kept.contains("[runtime]\n") {
        true => kept.replacen("[runtime]\n", &settings, 1),
        false => format!("{kept}\n{settings}"),
    }
}

#[test]
fn a_new_count_keeps_the_other_settings() {
    let once = with_count("# mine\n[runtime]\nmemory = \"1GiB\"\nlanes = \"auto\"", 4);
    assert_eq!(
        with_count(&once, 2),
        "# mine\n[runtime]\nlanes = 2\ndrain_lanes = true\nmemory = \"1GiB\"\n"
    );
    assert_eq!(count_in(&with_count("[node]\nid = 1\n", 3)), Some(3));
}
