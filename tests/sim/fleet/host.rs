//! One node of a fleet with its store. Its disk never fails, and finishes each write within one step.
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use isx_core::effect::{Effect, Effects};
use isx_core::input::Input;
use isx_core::node::{Node, NodeConfig};
use isx_protocol::hello::NodeHello;
use isx_protocol::id::NodeId;
use isx_state::time::Clock;
use isx_store::{Merged, Opened, SimDisk, StoreIdentityCheck};

pub struct Host {
    pub node: Node,
    pub files: Opened,
    pub inbox: Vec<Input>,
    /// The peers that it keeps connections to, as of `wanted_version`.
    pub wanted: BTreeSet<NodeId>,
    pub wanted_version: Option<u64>,
    pub longest_round: Duration,
    pub longest_plan: Duration,
}

impl Host {
    pub fn start(config: NodeConfig, clock: Clock) -> Self {
        let check = StoreIdentityCheck {
            cluster: config.cluster,
            node: config.node,
            create: Some(config.store_id),
        };
        let mut files = SimDisk::modelled().with_real_sizes().open(check).unwrap();
        let (recovered, mut effects) = (std::mem::take(&mut files.recovered), Effects::new());
        let node = Node::new(config, recovered, clock, &mut files.store, &mut effects).unwrap();
        let space = Input::DiskSpace {
            total_bytes: 1 << 40,
            free_bytes: 1 << 39,
            store_bytes: 0,
        };
        let mut host = Self {
            node,
            files,
            inbox: vec![space],
            wanted: BTreeSet::new(),
            wanted_version: None,
            longest_round: Duration::ZERO,
            longest_plan: Duration::ZERO,
        };
        effects.into_iter().for_each(|effect| drop(host.store(effect)));
        host
    }

    pub fn hello(&self) -> NodeHello {
        NodeHello {
            node: self.files.identity.node,
            store_id: self.files.identity.store_id,
            life: self.files.life,
            boot: 1,
            persisted: self.node.last_seq().0,
        }
    }

    /// Runs a round if one is due.
    pub fn round(&mut self, clock: Clock) -> Effects {
        let (mut effects, began) = (Effects::new(), Instant::now());
        let tick = (clock.now >= self.node.next_deadline()).then_some(Input::Ticked);
        if tick.is_none() && self.inbox.is_empty() {
            return effects;
        }
        for input in tick.into_iter().chain(std::mem::take(&mut self.inbox)) {
            self.node.step(clock, input, &mut self.files.store, &mut effects);
        }
        self.node.settle(clock, &mut self.files.store, &mut effects);
        self.longest_round = self.longest_round.max(began.elapsed());
        if let Some(job) = self.node.next_plan_job() {
            let began = Instant::now();
            self.node.take_plan(job.run());
            self.longest_plan = self.longest_plan.max(began.elapsed());
        }
        effects
    }

    /// Carries out an effect for the disk, and returns any other.
    pub fn store(&mut self, effect: Effect) -> Option<Effect> {
        let Opened { store, log, writer, .. } = &mut self.files;
        let (trim, done) = match effect {
            Effect::Persist { seq, batch } => {
                let seq = log.append(&[(seq, batch)]).unwrap();
                self.inbox.push(Input::Persisted { seq });
                return None;
            }
            Effect::HashSlice { shard, index } => {
                let sum = store.take_kept(shard, index)?.sum();
                self.inbox.push(Input::Hashed { shard, index, sum });
                return None;
            }
            Effect::Unstage(copy) => {
                store.staging().release(&copy);
                return None;
            }
            Effect::Checkpoint { replicas } => {
                let trim = writer.checkpoint(store.checkpoint(replicas)).unwrap();
                store.checkpointed();
                (trim, Input::Checkpointed)
            }
            Effect::Install(install) => {
                let shard = install.meta.shard.id;
                let mut job = store.install(*install);
                let trim = std::iter::repeat_with(|| writer.install(&mut job).unwrap())
                    .flatten()
                    .next();
                store.installed(shard);
                (trim.unwrap(), Input::Installed { shard })
            }
            other => return Some(other),
        };
        log.trim(trim).unwrap();
        loop {
            match writer.merge().unwrap() {
                Merged::Nothing | Merged::Waits => break,
                Merged::Synced => store.merged(),
                _ => {}
            }
        }
        self.inbox.push(done);
        None
    }
}
