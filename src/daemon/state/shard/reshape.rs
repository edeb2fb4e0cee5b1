//! Divides a shard's state in a split, and combines two in a merge. Rows stay where they are.
use super::ShardState;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::key::KeyRange;
use isx_protocol::shard_map::Frozen;
use isx_protocol::shard_map::{ABSORBED_KEPT, ShardDescriptor};

impl ShardState {
    /// Keeps the left half, and returns the right half with the id `child`.
    pub(crate) fn split(&mut self, (left, right): (KeyRange, KeyRange), child: ShardId) -> Self {
        // A key in neither half would be lost, one in both would have two truths.
        let whole = &self.shard.range;
        assert!(
            left.start == whole.start && left.end == right.start && right.end == whole.end,
            "{} {whole} is cut into {left} and {right}",
            self.shard.id
        );
        self.shard.range = left;
        self.enter_epoch(Epoch(self.shard.epoch.0 + 1));
        let (entities, bytes) = self.halve_totals();
        let Self {
            shard,
            clock,
            clients,
            extension,
            schema,
            rules: _,
            entities: _,
            bytes: _,
            history,
            recount: _,
            noted: _,
        } = self;
        let mut half = Self {
            clock: clock.split_off(&right.start),
            shard: ShardDescriptor {
                id: child,
                range: right,
                epoch: shard.epoch,
                replicas: shard.replicas.clone(),
                sealed: None,
                frozen: shard.frozen,
                newest_replica: shard.newest_replica,
                absorbed: Vec::new(),
                // It begins with their rows.
                quarantined: shard.quarantined.clone(),
            },
            clients: clients.clone(),
            extension: extension.clone(),
            schema: schema.clone(),
            rules: None,
            entities,
            bytes,
            history: *history,
            recount: None,
            noted: Vec::new(),
        };
        self.restrict_journal();
        half.restrict_journal();
        half
    }

    /// Absorbs the right neighbour, as of its seal.
    pub(crate) fn merge(&mut self, right: &Self) {
        // `add_totals` handles the totals and the history.
        let Self {
            shard,
            clock,
            clients,
            extension,
            schema,
            rules: _,
            entities: _,
            bytes: _,
            history: _,
            recount: _,
            noted: _,
        } = right;
        self.merge_journal(right);
        self.widen(shard);
        self.add_totals(right);
        self.merge_level(right);
        self.extension.floors.raise(extension.floors);
        self.add_residue(extension.residue);
        self.clock.take_over(clock, &shard.range.start);
        self.clients.take_over(clients, self.clock.now_ms());
        if schema.revision > self.schema.revision {
            self.take_schema(schema.clone());
            self.extension.is_relinking |= extension.is_relinking;
        }
    }

    /// Takes in what is counted of a shard that this one takes over.
    pub fn add_totals(&mut self, taken: &Self) {
        self.entities += taken.entities;
        self.bytes += taken.bytes;
        // The greater of two places: along a key they only grow.
        self.history = self.history.max(taken.history);
    }

    /// Entities and bytes of one half of the shard, which the other half no longer counts. They are estimated until a later scan
    /// counts: counting here would stop the shard for as long as it takes.
    pub fn halve_totals(&mut self) -> (u64, u64) {
        let half = (self.entities / 2, self.bytes / 2);
        self.entities -= half.0;
        self.bytes -= half.1;
        self.edit_history(|history| history.bytes = history.bytes.div_ceil(2));
        self.extension.residue = self.residue().map(|count| count / 2);
        self.start_recount();
        half
    }

    /// A merged shard has the higher level of its parts: that level is active in the cluster, and reads the rows of all lower ones.
    fn merge_level(&mut self, taken: &Self) {
        self.raise_level(taken.level());
        if self.needs_recount() || taken.needs_recount() || !taken.apply_level().recounts_totals() {
            self.start_recount();
        }
    }

    /// The left shard's copy has the right one's range from here on.
    fn widen(&mut self, right: &ShardDescriptor) {
        // Keys between the two would be served here, and are another shard's.
        assert!(
            self.shard.range.end == right.range.start,
            "{} {} takes over {} {}",
            self.shard.id,
            self.shard.range,
            right.id,
            right.range
        );
        self.shard.range.end = right.range.end.clone();
        self.shard.frozen = (self.shard.is_retired() || right.is_retired()).then_some(Frozen::Retired);
        self.enter_epoch(Epoch(self.shard.epoch.max(right.epoch).0 + 1));
        let absorbed = &mut self.shard.absorbed;
        absorbed.extend(right.absorbed.iter().copied().chain([right.id]));
        absorbed.drain(..absorbed.len().saturating_sub(ABSORBED_KEPT));
    }
}
