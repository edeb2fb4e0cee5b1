//! How the node is, for those who start, stop and send requests to it: `/livez`, `/readyz`, `/startedz`.
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};

use crate::http::Body;
use crate::shell::Shared;
use crate::shell::os::clock::now_ms;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::shard_map::ShardMap;

/// The core takes a turn every two seconds at least. One that has not for so long hangs. Unit: ms.
const SILENT_MS_MAX: u64 = 20_000;

/// What the driver tells.
#[derive(Debug, Default)]
pub(in crate::shell) struct Health {
    /// When the core's last turn ended. Unit: ms since 1970; 0: none has.
    turn_ms: AtomicU64,
    is_stopping: AtomicBool,
    /// Why no shard serves, if a restore or a promotion has closed them all.
    closed: Mutex<Option<&'static str>>,
    /// The count of the map's changes at which that was found.
    map_changes: AtomicU64,
}

impl Health {
    /// The core has ended a turn.
    pub(in crate::shell) fn turned(&self, now_ms: u64) {
        self.turn_ms.store(now_ms, Ordering::Relaxed);
    }

    /// Follows the node's map.
    pub(in crate::shell) fn learn(&self, map: &ShardMap) {
        if self.map_changes.swap(map.changes(), Ordering::Relaxed) == map.changes() {
            return;
        }
        let shards = || map.shards().filter(|shard| shard.id != DIRECTORY_SHARD);
        let is_closed = shards().all(|shard| shard.is_restoring() || shard.is_retired());
        *self.closed.lock().expect("no code panics while it holds this lock") = shards()
            .next()
            .filter(|_| is_closed)
            .map(|shard| match shard.is_retired() {
                true => "the cluster is retired: a standby was promoted in its place",
                false => "the cluster is a standby, or is being restored",
            });
    }

    /// Whether the core has ended a turn since this time, or has yet to begin. Unit: ms since 1970.
    pub(in crate::shell) fn has_turned_since(&self, ms: u64) -> bool {
        !(1..ms).contains(&self.turn_ms.load(Ordering::Relaxed))
    }

    /// The node hands over what it leads, and will be gone.
    pub(in crate::shell) fn stops(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }
}

/// A lane other than lane 0 that hangs.
pub(in crate::shell) fn stalled_lane(shared: &Shared) -> Option<u32> {
    let since_ms = now_ms().saturating_sub(SILENT_MS_MAX);
    Some(
        shared
            .lanes
            .others()
            .find(|lane| !lane.health.has_turned_since(since_ms))?
            .node
            .lane(),
    )
}

/// One thing that has to be so, and how it is.
struct Check(&'static str, Result<String, String>);

/// The answer at one of the three addresses; `None` for all others.
pub(in crate::shell) fn answer(shared: &Shared, path: &str) -> Option<Response<Body>> {
    let Health {
        turn_ms,
        is_stopping,
        closed,
        ..
    } = &shared.health;
    let turn_ms = turn_ms.load(Ordering::Relaxed);
    let started = || match turn_ms {
        0 => Check("start", Err("the node has not begun to serve".to_owned())),
        _ => Check("start", Ok("the store is open and the log is read".to_owned())),
    };
    let turns = || {
        if let Some(lane) = stalled_lane(shared) {
            return Check(
                "core",
                Err(format!("lane {lane} has not ended a turn for {SILENT_MS_MAX} ms")),
            );
        }
        let silent_ms = now_ms().saturating_sub(turn_ms);
        let text = format!("the core's last turn ended {silent_ms} ms ago");
        Check("core", if silent_ms < SILENT_MS_MAX { Ok(text) } else { Err(text) })
    };
    let stays = || match is_stopping.load(Ordering::Relaxed) {
        true => Check("stop", Err("the node hands over what it leads, and stops".to_owned())),
        false => Check("stop", Ok("the node has not been asked to stop".to_owned())),
    };
    let serves = || match *closed.lock().expect("no code panics while it holds this lock") {
        Some(why) => Check("serving", Err(why.to_owned())),
        None => Check("serving", Ok("the cluster is neither a standby nor retired".to_owned())),
    };
    let checks = match path {
        "/startedz" => vec![started()],
        "/livez" => vec![turns()],
        // No quorum is asked for: other nodes are not this one's fault, and it hands requests on.
        "/readyz" => vec![started(), turns(), stays(), serves()],
        _ => return None,
    };
    let is_well = checks.iter().all(|Check(_, state)| state.is_ok());
    let lines = checks.into_iter().map(|Check(name, state)| match state {
        Ok(text) => format!("ok    {name}: {text}\n"),
        Err(text) => format!("FAIL  {name}: {text}\n"),
    });
    let mut response = Response::new(Body::from(lines.collect::<String>()));
    let kind = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, kind);
    if !is_well {
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
    }
    Some(response)
}
