//! Recovery in place: replaces the shards that have lost their majority, while the others serve.
//!
//! The caller reads the views and stores the result. docs/internals/recovery.md explains the order of the steps.
mod search;

use std::time::Duration;

use isx_protocol::activity::ActivityAction;
use isx_protocol::backup::{BackupResponse, DirectoryStep, RestorePhase, ShardState};
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::generation::{self, RECOVERIES_MAX, after_recovery};
use isx_protocol::id::{Epoch, NodeId, RequestId, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::recovery::{self, Overview, RecoveryStep, Survivor};
use isx_protocol::request::{Change, Condition, Request, Write};
use isx_protocol::schema::index;
use isx_protocol::shard_map::NodeInfo;

use super::audit::{DOUBT, Damage, Finding};
use super::manifest::{Catalog, Manifest, Shard};
use super::record::{Data, Record};
use super::restore::Restore;
use super::salvage::{Salvage, SalvagedReplica};
use super::{Cluster, answer, cut, directory_step, interrupted, survey, unexpected};

/// How long a node that was named as lost has for showing that it runs.
const SIGN_OF_LIFE: Duration = Duration::from_secs(1);
/// How long any other node has for an answer.
const VISIT: Duration = Duration::from_secs(10);

/// Each node's replicas that overlap the lost ranges.
type Found = Vec<(NodeId, Vec<Survivor>)>;

/// What a cluster has lost.
pub struct Loss {
    pub overview: Overview,
    pub catalog: Catalog,
    /// The named nodes with their lanes, and the nodes that were given up earlier.
    pub lost: Vec<NodeId>,
    live: Vec<NodeId>,
    /// In key order. No shard serves a part of them.
    pub ranges: Vec<KeyRange>,
    found: Found,
}

#[derive(Clone, Copy)]
enum Visit {
    List,
    Export { cut: u64, stops: bool },
}

/// The views of one attempt. The caller must release its cut, also after an error.
pub struct Views {
    /// The shards that serve, without chunks.
    pub manifest: Manifest,
    /// For each of them, the node that has its view.
    pub served: Vec<ShardState>,
    /// Each node has a view of its replicas here. Their `complete_ms` is 0 where only the records can tell.
    pub survivors: Vec<Salvage>,
}

pub async fn ask(cluster: &impl Cluster, step: RecoveryStep) -> Result<Overview, WireError> {
    match answer(cluster.ask(directory_step(DirectoryStep::Recovery(step))).await)? {
        BackupResponse::Recovery(overview) => Ok(overview),
        _ => Err(unexpected()),
    }
}

fn is_named(node: &NodeInfo, named: &[NodeId]) -> bool {
    named.contains(&node.id) || named.contains(&node.id.host())
}

/// Whether an earlier run has replaced the shards that needed these nodes, and has not opened all new ones.
pub fn is_unfinished(overview: &Overview, named: &[NodeId]) -> bool {
    let mut named = overview.nodes.iter().filter(|node| is_named(node, named));
    overview.latest.is_loading && named.all(|node| node.is_given_up())
}

fn refused<T>(text: String) -> Result<T, WireError> {
    Err(WireError::new(Code::UnsafeOp, text))
}

impl Loss {
    /// Changes nothing. `patience` is how long it waits for a silent shard that has a majority without the `named` nodes.
    pub async fn find(cluster: &impl Cluster, named: &[NodeId], patience: Duration) -> Result<Self, WireError> {
        let (overview, survey) = (ask(cluster, RecoveryStep::Show).await?, survey(cluster).await?);
        if survey
            .restore
            .as_ref()
            .is_some_and(|restore| restore.phase != RestorePhase::Done)
        {
            return refused("the cluster is a standby, or has an unfinished restore; restore it again".to_owned());
        }
        if overview.latest.number >= RECOVERIES_MAX {
            return refused(format!(
                "a cluster can be recovered in place {RECOVERIES_MAX} times; recover it into a new cluster"
            ));
        }
        let is_lost = |node: &&NodeInfo| is_named(node, named) || node.is_given_up();
        let lost = Vec::from_iter(overview.nodes.iter().filter(is_lost).map(|node| node.id));
        // A node that has never started has no replicas.
        let live = overview
            .nodes
            .iter()
            .filter(|node| !is_lost(node) && node.store_id != 0);
        let mut this = Self {
            live: live.map(|node| node.id).collect(),
            lost,
            overview,
            catalog: survey.catalog.clone(),
            ranges: Vec::new(),
            found: Vec::new(),
        };
        let signs = named.iter().map(|&node| this.request(node, ShardId(0), Visit::List));
        let signs = cluster.ask_all(signs.collect(), Some(SIGN_OF_LIFE)).await;
        if let Some((&node, _)) = named.iter().zip(signs).find(|(_, sign)| sign.is_ok()) {
            return refused(format!("{} is running, so it is not lost", this.name(node)));
        }
        this.search(cluster, &survey, patience).await?;
        Ok(this)
    }

    fn name(&self, node: NodeId) -> String {
        let known = self
            .overview
            .nodes
            .iter()
            .find(|known| known.id == node && node.lane() == 0);
        known.map_or_else(|| node.to_string(), |known| known.name.clone())
    }

    /// The first epoch of the shards that will replace a range.
    fn new_epoch(&self, range: &KeyRange) -> Epoch {
        let first = self.overview.epochs.iter().find(|(name, _)| name == range.service());
        generation::recovery_epoch(first.map_or(Epoch(0), |&(_, epoch)| epoch), self.number())
    }

    pub fn number(&self) -> u64 {
        self.overview.latest.number + 1
    }

    fn request(&self, node: NodeId, after: ShardId, visit: Visit) -> Request {
        let (cut, stops) = match visit {
            Visit::List => (None, false),
            Visit::Export { cut, stops } => (Some(cut), stops),
        };
        let ranges = self.ranges.iter().map(|range| (range.clone(), self.new_epoch(range)));
        Request::Salvage(Box::new(recovery::Salvage {
            node,
            ranges: ranges.collect(),
            after,
            cut,
            refused: if stops { self.lost.clone() } else { Vec::new() },
        }))
    }

    /// Asks every live node. Also returns the cut for which each has stopped its replicas.
    async fn visit(&self, cluster: &impl Cluster, visit: Visit) -> Result<(Found, Vec<Option<u64>>), WireError> {
        let mut found = Vec::from_iter(self.live.iter().map(|&node| (node, Vec::<Survivor>::new())));
        let (mut stops, mut open) = (vec![None; found.len()], Vec::from_iter(0..found.len()));
        while !open.is_empty() {
            let requests = open.iter().map(|&at| {
                let (node, replicas) = &found[at];
                self.request(*node, replicas.last().map_or(ShardId(0), |last| last.shard.id), visit)
            });
            let answers = cluster.ask_all(requests.collect(), Some(VISIT)).await;
            for (at, result) in std::mem::take(&mut open).into_iter().zip(answers) {
                let silent = |error: WireError| {
                    if error.code == Code::ProtocolVersion {
                        return error;
                    }
                    let (name, why) = (self.name(found[at].0), error.text);
                    let text = format!("{name} does not answer ({why}): start it, or name it as lost");
                    WireError::new(error.code, text)
                };
                let BackupResponse::Survivors {
                    replicas,
                    is_last,
                    stopped_for,
                } = answer(result).map_err(silent)?
                else {
                    return Err(unexpected());
                };
                found[at].1.extend(replicas);
                stops[at] = stopped_for;
                open.extend((!is_last).then_some(at));
            }
        }
        for (_, replicas) in &mut found {
            let dropped = |survivor: &Survivor| self.catalog.dropped.get(survivor.shard.range.service());
            replicas.retain(|survivor| dropped(survivor).is_none_or(|&below| survivor.shard.id.0 >= below));
        }
        Ok((found, stops))
    }

    /// The replicas that the search has found, without their records.
    pub fn survivors(&self) -> Vec<Salvage> {
        salvages(&self.found)
    }

    /// Whether the latest recovery has left shards that it has not opened. Only its backup has their data.
    pub fn has_closed_shards(&self) -> bool {
        let mut replicas = self.found.iter().flat_map(|(_, replicas)| replicas);
        self.overview.latest.is_loading || replicas.any(|survivor| survivor.shard.is_restoring())
    }

    /// Makes all nodes refuse the lost ones for good.
    pub async fn fence(&self, cluster: &impl Cluster) -> Result<(), WireError> {
        let nodes = self.lost.clone();
        ask(cluster, RecoveryStep::Fence { nodes }).await.map(drop)
    }

    /// Has the nodes keep views of all that is left. If the views are `final`, which needs the fence, the surviving replicas stop first.
    pub async fn take_views(
        &self,
        cluster: &impl Cluster,
        (cut, attempt): (u64, u32),
        is_final: bool,
    ) -> Result<Views, WireError> {
        let (found, _) = self.visit(cluster, Visit::Export { cut, stops: is_final }).await?;
        let (manifest, served) = cut::take_around(cluster, (cut, attempt), &self.ranges, is_final).await?;
        if manifest.catalog.dropped != self.catalog.dropped {
            return Err(interrupted("a service was dropped during the recovery"));
        }
        Ok(Views {
            manifest,
            served,
            survivors: salvages(&found),
        })
    }

    /// Gives a recovered shard its epoch, and raises what a key without rows starts from.
    pub fn renumber(&self, shard: &mut Shard) {
        let epoch = self.new_epoch(&shard.range);
        let floors = &mut shard.floors;
        (shard.epoch, floors.place) = (epoch, generation::recovery_place(epoch));
        floors.sessions = after_recovery(floors.sessions, epoch);
        if index::parts(shard.range.service()).is_none() {
            floors.closed = floors.closed.max(floors.place);
            floors.version = after_recovery(floors.version, epoch);
            floors.reservations = after_recovery(floors.reservations, epoch);
        }
    }

    /// Parks the pairs in doubt whose senders serve, and replaces the lost ranges by the empty shards of the stored backup.
    pub async fn replace(
        &self,
        cluster: &impl Cluster,
        (manifest, cut): (&Manifest, u64),
        findings: &[Finding],
    ) -> Result<(), WireError> {
        let is_served = |finding: &&Finding| {
            let place = self.catalog.order(finding.from.parts().0).place(finding.from.clone());
            finding.damage == Damage::InDoubt && cut::range_at(&self.ranges, &place).is_none()
        };
        let parks = (0..).zip(findings.iter().filter(is_served));
        let parks = Vec::from_iter(parks.map(|(at, pair)| park(pair, RequestId(u128::from(cut) << 64 | at))));
        for round in parks.chunks(super::SHARDS_PER_ROUND) {
            for result in cluster.ask_all(round.to_vec(), None).await {
                // An operator may have cancelled the pair's messages meanwhile.
                if let Some(error) = result.err().filter(|error| error.code != Code::NoSuchMessage) {
                    return Err(error);
                }
            }
        }
        // A restart ends the stop, and the replica may have taken a write since.
        let (_, stops) = self.visit(cluster, Visit::List).await?;
        if let Some((&node, _)) = self.live.iter().zip(stops).find(|&(_, stop)| stop != Some(cut)) {
            return Err(interrupted(format!("{} has restarted", self.name(node))));
        }
        let is_new = |shard: &&Shard| generation::recovery_of(shard.epoch) == self.number();
        let new = manifest.shards.iter().filter(is_new);
        let step = RecoveryStep::Replace {
            number: self.number(),
            backup: manifest.id.clone(),
            ranges: new.map(|shard| (shard.range.clone(), shard.epoch)).collect(),
        };
        ask(cluster, step).await.map(drop)
    }
}

fn salvages(found: &Found) -> Vec<Salvage> {
    let replica = |survivor: &Survivor| SalvagedReplica {
        shard: Shard::from(&survivor.state),
        complete_ms: survivor.complete_ms,
        uncommitted: survivor.uncommitted.iter().cloned().collect(),
        ..SalvagedReplica::default()
    };
    let left_out = |survivor: &Survivor| {
        format!(
            "{} is left out: it is damaged, or was being restored",
            survivor.shard.id
        )
    };
    let salvage = |(node, all): &(NodeId, Vec<Survivor>)| Salvage {
        node: *node,
        replicas: all.iter().filter(|survivor| survivor.is_sound).map(replica).collect(),
        warnings: all.iter().filter(|survivor| !survivor.is_sound).map(left_out).collect(),
        ..Salvage::default()
    };
    found.iter().map(salvage).collect()
}

fn park(pair: &Finding, id: RequestId) -> Request {
    let (service, key) = pair.from.parts();
    let write = Write {
        service: service.to_owned(),
        key: key.unwrap_or_default().to_owned(),
        id,
        condition: Condition::Always,
        change: Change::Activity {
            with: pair.to.clone(),
            action: ActivityAction::Park,
            by: String::new(),
            because: format!("recover: {DOUBT}"),
        },
    };
    Request::write(write, None).with_chosen_id()
}

/// Raises the counters in a record of a [renumbered](Loss::renumber) shard, so that none repeats a value that was lost.
pub fn raise_counters(record: &mut Record, shard: &Shard) {
    let raise = |counter: &mut u64| *counter = after_recovery(*counter, shard.epoch);
    match &mut record.data {
        Data::Entity(entity) => {
            raise(&mut entity.sessions_opened);
            // An index entry's version is a time, and a key at version 0 starts from the shard's floor.
            if entity.version > 0 && index::parts(shard.range.service()).is_none() {
                let own = entity
                    .requests
                    .iter_mut()
                    .filter(|request| request.version == entity.version);
                own.for_each(|request| raise(&mut request.version));
                raise(&mut entity.version);
            }
        }
        Data::Reservations(requests) => raise(&mut requests.last),
        _ => {}
    }
}

/// Whether another attempt, with a new search, may succeed.
pub fn may_pass(error: &WireError) -> bool {
    // A node that meets a damaged row leaves that replica out next time.
    matches!(error.code, Code::StaleEpoch | Code::Corrupt) || error.class() == Class::Retry
}

/// Begins or continues to load the shards that the recovery with this number has created.
pub async fn resume<'a, C: Cluster>(
    cluster: &'a C,
    manifest: &'a Manifest,
    number: u64,
) -> Result<Restore<'a, C>, WireError> {
    Restore::in_place(cluster, manifest, number).await
}

/// Opens the loaded shards.
pub async fn finish<C: Cluster>(cluster: &C, restore: &Restore<'_, C>, number: u64) -> Result<(), WireError> {
    restore.open().await?;
    ask(cluster, RecoveryStep::Finish { number }).await.map(drop)
}
