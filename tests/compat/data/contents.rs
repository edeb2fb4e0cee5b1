//! The rows and replica metas of a store, after this build has applied the committed part of its log.
use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use isx_core::node::NodeConfig;
use isx_daemon::config::Config;
use isx_state::rows::State;

use super::meta_hash;
use super::replay;

pub struct Contents {
    facts: BTreeSet<String>,
    /// Whether applying the log changed any row.
    has_tail: bool,
}

impl Contents {
    /// The node's `isxd.toml` is next to `dir`. It names the shards that have no checkpoint yet.
    pub fn of(dir: &Path) -> Self {
        let Config { founders, services, .. } =
            Config::load(&dir.with_file_name("isxd.toml")).expect("a configuration");
        let mut opened = isx_store::inspect(dir).expect("the store opens");
        let checkpointed = rows(&opened.store);
        let config = NodeConfig {
            founders,
            services,
            ..replay::config()
        };
        let mut node = replay::start(config, opened.recovered, &mut opened.store);
        replay::settle(&mut node, &mut opened.store);
        let mut facts = rows(&opened.store);
        let has_tail = facts != checkpointed;
        facts.insert(format!("{:?}", opened.identity));
        facts.extend(node.replicas().map(|replica| {
            let meta = replica.meta();
            let position = (
                meta.hard_state.term,
                meta.hard_state.vote,
                meta.applied,
                replica.last_index(),
            );
            format!("{} at {position:?}: {:x}", meta.shard.id, meta_hash(0, &meta))
        }));
        Self { facts, has_tail }
    }

    #[track_caller]
    pub fn assert_equals(&self, other: &Self) {
        let differences = self.facts.symmetric_difference(&other.facts).take(20).map(|fact| {
            let side = if self.facts.contains(fact) { '<' } else { '>' };
            format!("{side} {fact:.600}\n")
        });
        assert!(self.facts == other.facts, "{}", String::from_iter(differences));
    }
}

/// Compares the two stores that `record.sh` saves for a phase. Returns false if a checkpoint left nothing to apply.
pub fn assert_log_gives_checkpoint(stores: &Path, phase: &str) -> bool {
    let [log, checkpoint] = ["log", "checkpoint"].map(|kind| Contents::of(&stores.join(format!("{phase}-{kind}"))));
    assert!(!checkpoint.has_tail, "{phase}: the release has not applied its log");
    log.assert_equals(&checkpoint);
    log.has_tail
}

fn rows(state: &dyn State) -> BTreeSet<String> {
    let mut rows = BTreeSet::new();
    let scanned = state.scan(&[], &[0xff], &mut |key, value| {
        // A checkpoint adds the addresses of the peers, which belong to no shard.
        if !key.starts_with(b"\x03\0peers") {
            rows.insert(format!("{} = {}", key.escape_ascii(), value.escape_ascii()));
        }
        ControlFlow::Continue(())
    });
    scanned.map(|()| rows).expect("all rows are readable")
}
