//! From a lane's directory to its driver.
use std::sync::Arc;

use super::disk::Disk;
use super::driver::Driver;
use super::faults::FaultFile;
use super::inbox::Inbox;
use super::lanes::plan::Plan;
use super::machine::Machine;
use super::net::quic::Port;
use super::os::notify::Notifier;
use super::peers::Peers;
use super::read_ahead::ReadAhead;
use super::telemetry::Counters;
use super::{Host, Shared, StartError, os, random};
use crate::config::Config;
use crate::lane_files;
use isx_core::node::{Hibernation, Node, NodeConfig};
use isx_protocol::id::NodeId;
use isx_protocol::shard_map::NodeInfo;
use isx_state::limits::{
    CHECKPOINT_EVERY, CLOSE_SESSIONS_AFTER, PENDING_REQUESTS_MAX, SCRUB_EVERY, TURN_WORK_MAX, UNSEAL_AFTER,
    VERIFY_EVERY,
};
use isx_state::time::Span;
use isx_store::{Opened, StoreIdentityCheck};

/// Each lane waits this much longer for its periodic checkpoint than the one before it, so that they do not write together.
const CHECKPOINT_STAGGER_MS: u64 = 100;

pub(super) struct Lane {
    pub(super) store: Opened,
    /// The founders, or the members to dial first.
    pub(super) seeds: Vec<NodeInfo>,
}

pub(super) struct Sockets {
    pub(super) port: Port,
    pub(super) dialer: quinn::Endpoint,
}

/// Opens a lane's store, or creates it if its directory has a first-start marker.
pub(super) fn open_store(
    config: &Config,
    node: NodeId,
    plan: Plan,
    notifier: &Arc<Notifier>,
    machine: &impl Machine,
) -> Result<Opened, StartError> {
    let check = StoreIdentityCheck {
        cluster: config.cluster,
        node,
        create: Some(random()),
    };
    let (progress, patience) = (notifier.clone(), config.stop_timeout * 4);
    let tell = move |file: &'static str, done: f64| {
        let work = match file == isx_store::CONVERSION {
            true => format!("converting {file}"),
            false => format!("repairing {file} after a crash"),
        };
        progress.status(&format!("{work}, {:.0} %", done * 100.0));
        progress.extend(patience);
    };
    let path = lane_files::dir(&config.data_dir, node.lane());
    let opened = machine.open(&path, check, plan.memory_per_lane(), tell);
    opened.map_err(|source| StartError::Store {
        path,
        source: Box::new(source),
    })
}

/// Call it on the thread that will run the driver.
pub(super) fn launch(
    host: &Arc<Host>,
    Lane { store: opened, seeds }: Lane,
    Sockets { port, dialer }: Sockets,
    counters: Arc<Counters>,
    notifier: Arc<Notifier>,
    machine: &impl Machine,
) -> Result<(Arc<Shared>, Driver), StartError> {
    let (config, id) = (&host.config, opened.identity.node);
    let (is_first, data_dir) = (id.lane() == 0, lane_files::dir(&config.data_dir, id.lane()));
    let settings = NodeConfig {
        cluster: config.cluster,
        node: id,
        name: config.name.clone(),
        address: config.advertise.clone(),
        zone: config.zone.clone(),
        store_id: opened.identity.store_id,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        seed: random() as u64,
        founders: seeds,
        services: config.services.clone(),
        conducts: true,
        requests_max: PENDING_REQUESTS_MAX,
        memory: host.lanes.plan.memory_per_lane(),
        turn_work: TURN_WORK_MAX,
        log_tail_entries: machine.log_tail_entries(),
        checkpoint_every: Span::millis(CHECKPOINT_EVERY.as_millis() + CHECKPOINT_STAGGER_MS * u64::from(id.lane())),
        hibernation: Hibernation::USUAL,
        close_sessions_after: CLOSE_SESSIONS_AFTER,
        unseal_after: UNSEAL_AFTER,
        tells_messages: false,
        key: Some(host.credentials.current().facts.key_hash),
        signs: host.signs_joins && is_first,
        verify_every: VERIFY_EVERY,
        scrub_every: SCRUB_EVERY,
        skips: config.skip_entries.clone(),
    };
    let (started_at, mut store, mut effects) = (opened.recovered.last_seq.0, opened.store, Vec::new());
    let node = Node::new(settings, opened.recovered, os::clock::now(), &mut store, &mut effects);
    let mut node = node.map_err(|source| StartError::Recover {
        path: data_dir.clone(),
        source,
    })?;
    if !config.uses_leases {
        node.disable_leases();
    }
    let inbox = Arc::new(Inbox::default());
    let read_ahead = ReadAhead::start(store.reader(), machine.cold_wait());
    let mut faults = FaultFile::new(config.faults.clone());
    // Damage that was caused before this start is in the store.
    faults.read();
    let delay = faults.sync_delay_ms.clone();
    let disk = Disk::start(
        machine,
        opened.log,
        opened.writer,
        read_ahead.clone(),
        &inbox,
        &counters,
        delay,
    );
    let disk = disk.map_err(|source| StartError::System {
        what: "the disk threads",
        source,
    })?;
    let shared = Arc::new(Shared {
        host: host.clone(),
        node: id,
        store_id: opened.identity.store_id,
        life: opened.life,
        boot: random() as u64,
        started_at,
        persisted: started_at.into(),
        required_level: isx_protocol::level::SERVED.into(),
        port,
        dialer,
        inbox,
        peers: Peers::new(id),
        counters,
        health: Default::default(),
        exits: if is_first {
            os::exits::begin_run(&data_dir)
        } else {
            Vec::new()
        },
        staging: store.staging().clone(),
        read_ahead,
        copy_pace: host.snapshot_pace.share(),
        data_dir,
    });
    if is_first {
        shared.access.learn_list(node.access_list());
    }
    shared.peers.want(&shared, node.wanted_peers());
    // The founders, or whom the last checkpoint knew: also those that have left.
    shared.peers.learn(&shared, node.map().nodes.values());
    let driver = Driver::new(shared.clone(), node, store, disk, notifier, faults, effects);
    Ok((shared, driver))
}
