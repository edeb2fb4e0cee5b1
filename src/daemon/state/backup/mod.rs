//! Backups, restores and recovery, without I/O. `isxctl` and the simulator drive the same procedures through [`Cluster`].
//! docs/internals/backup.md has the design and the format.

pub mod audit;
pub mod cut;
pub mod follow;
pub mod in_place;
pub mod json;
pub mod load;
pub mod manifest;
pub mod record;
pub mod restore;
pub mod retirement;
pub mod salvage;
#[cfg(test)]
mod tests;
pub(crate) mod translate;

use std::time::Duration;

use isx_protocol::backup::{BackupResponse, DirectoryStep, RestoreState, ShardState, ShardStep};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::Epoch;
use isx_protocol::key::Position;
use isx_protocol::request::{Request, Response};

use self::manifest::Catalog;

/// How many shards one round wakes or opens.
const SHARDS_PER_ROUND: usize = 256;
/// More shards than that many rounds would take are on many nodes, which can wake more of them at once.
const ROUNDS_MAX: usize = 64;

/// A connection to a cluster.
#[allow(async_fn_in_trait, reason = "both drivers have one thread")]
pub trait Cluster {
    /// Sends all requests at once, and returns their answers in order. Retries each until `limit`, or for the driver's usual time.
    async fn ask_all(&self, requests: Vec<Request>, limit: Option<Duration>) -> Vec<Result<Response, WireError>>;

    async fn ask(&self, request: Request) -> Result<Response, WireError> {
        self.ask_all(vec![request], None).await.pop().ok_or_else(unexpected)?
    }

    /// The fingerprint of the CA that signed the caller's current certificate.
    fn ca(&self) -> Option<String> {
        None
    }
}

/// What the directory says at one moment.
pub struct Survey {
    pub catalog: Catalog,
    pub restore: Option<RestoreState>,
    /// The directory's clock, in ms since 1970.
    pub wall_ms: u64,
    starts: Vec<Position>,
}

impl Survey {
    /// The start of each service, and of each shard that the directory has named.
    fn all_starts(&self) -> impl Iterator<Item = Position> {
        let services = self.catalog.services.iter();
        let firsts = services.map(|service| Position::new(&service.name, ""));
        firsts.chain(self.starts.iter().cloned())
    }
}

pub async fn survey(cluster: &impl Cluster) -> Result<Survey, WireError> {
    match answer(cluster.ask(directory_step(DirectoryStep::Catalog)).await)? {
        BackupResponse::Catalog {
            catalog,
            starts,
            restore,
            wall_ms,
        } => {
            let catalog = Catalog {
                ca: cluster.ca(),
                ..serde_json::from_slice(&catalog).map_err(|_| unexpected())?
            };
            Ok(Survey {
                catalog,
                restore,
                wall_ms,
                starts,
            })
        }
        _ => Err(unexpected()),
    }
}

pub fn directory_step(step: DirectoryStep) -> Request {
    Request::BackupDirectory(Box::new(step))
}

fn shard_step(at: &Position, epoch: Epoch, step: ShardStep) -> Request {
    Request::BackupShard {
        at: at.clone(),
        epoch,
        step,
    }
}

pub fn answer(result: Result<Response, WireError>) -> Result<BackupResponse, WireError> {
    match result? {
        Response::Backup(response) => Ok(*response),
        _ => Err(unexpected()),
    }
}

fn shard_state(result: Result<Response, WireError>) -> Result<ShardState, WireError> {
    match answer(result)? {
        BackupResponse::Shard(state) => Ok(state),
        _ => Err(unexpected()),
    }
}

async fn in_rounds(cluster: &impl Cluster, requests: Vec<Request>) -> Result<Vec<ShardState>, WireError> {
    let mut states = Vec::new();
    for round in requests.chunks(SHARDS_PER_ROUND.max(requests.len() / ROUNDS_MAX)) {
        for result in cluster.ask_all(round.to_vec(), None).await {
            states.push(shard_state(result)?);
        }
    }
    Ok(states)
}

fn unexpected() -> WireError {
    WireError::new(
        Code::ProtocolVersion,
        "cannot read a node's answer: use the isxctl of the cluster's version",
    )
}

/// The error of a cut that may succeed if it is taken again.
pub fn interrupted(why: impl Into<String>) -> WireError {
    WireError::new(Code::StaleEpoch, why)
}
