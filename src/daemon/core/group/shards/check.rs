//! Invariants between the lists that a node has of its replicas.
use super::Shards;
use crate::replica::Replica;
use isx_protocol::id::ShardId;
use isx_state::broken;

impl Shards {
    /// Checks that the lists agree. All builds call it before a checkpoint, debug builds more often.
    ///
    /// # Errors
    /// The invariant that does not hold, with the shards.
    pub(crate) fn check(&self) -> Result<(), String> {
        for (&shard, replica) in self.replicas.iter() {
            self.check_place(shard, replica)?;
            self.check_noted(shard, replica)?;
        }
        self.check_births()?;
        self.check_ends()?;
        self.check_lists()
    }

    /// A replica is where it is looked for, and nothing says that it is gone.
    fn check_place(&self, shard: ShardId, replica: &Replica) -> Result<(), String> {
        broken!(
            replica.shard.id != shard,
            "{} has the place of {shard}",
            replica.shard.id
        );
        let start = &replica.shard.range.start;
        let found = self.by_start.get(start);
        broken!(
            replica.is_initialized() && found != Some(&shard),
            "{shard} begins at {start}, and {found:?} is found there"
        );
        let floor = self.floors.get(&shard);
        broken!(
            floor.is_some_and(|&floor| replica.id <= floor),
            "{} of {shard} is here, and copies up to {floor:?} were destroyed",
            replica.id
        );
        broken!(
            self.burying.contains(&shard),
            "{shard} is here while an earlier copy is destroyed"
        );
        broken!(
            self.orphans.contains_key(&shard),
            "{shard} is here without what its log had of it"
        );
        broken!(
            replica.is_installing() && !self.installs.contains_key(&shard),
            "{shard} waits for an install that nobody notes the end of"
        );
        Ok(())
    }

    /// A replica is noted for what it is: one that is forgotten stands still for ever. What is touched is noted with the next
    /// turn.
    fn check_noted(&self, shard: ShardId, replica: &Replica) -> Result<(), String> {
        if self.touched.contains(&shard) || self.condemned.contains_key(&shard) {
            return Ok(());
        }
        let watch = &self.watch;
        let sends = !replica.sending().is_empty();
        for (what, noted, is) in [
            ("awake", &watch.awake, !replica.is_asleep()),
            ("leading", &watch.led, replica.is_leader()),
            ("unsynced", &watch.unsynced, !replica.is_idle()),
            ("blocked", &watch.blocked, replica.blocked().is_some()),
            ("frozen", &watch.sealed, replica.shard.sealed.is_some()),
        ] {
            let noted = noted.contains(&shard);
            broken!(noted != is, "{shard} is noted as {what}: {noted}, and it is: {is}");
        }
        broken!(
            sends && !watch.sending.contains(&shard),
            "{shard} sends a snapshot that is not noted"
        );
        Ok(())
    }

    /// What only a parent's log makes again is known until a checkpoint has it.
    fn check_births(&self) -> Result<(), String> {
        for shard in &self.unsaved_births {
            broken!(
                !self.replicas.contains_key(shard) && !self.burying.contains(shard),
                "{shard} is to be saved by the next checkpoint, and is not here"
            );
        }
        Ok(())
    }

    /// Checks the records of replicas that are being removed against the replicas that are here.
    fn check_ends(&self) -> Result<(), String> {
        for shard in self.condemned.keys() {
            broken!(
                !self.replicas.contains_key(shard),
                "{shard} is to be destroyed, and is not here"
            );
        }
        for (absorber, meta) in &self.absorbed_metas {
            let gone = meta.shard.id;
            broken!(
                !meta.destroyed,
                "{gone} was absorbed by {absorber}, and would come back"
            );
            broken!(
                self.replicas.contains_key(&gone),
                "{gone} was absorbed by {absorber}, and is here"
            );
            broken!(
                !self.replicas.contains_key(absorber),
                "the end of {gone} is to be written with {absorber}, which is not here"
            );
        }
        Ok(())
    }

    /// No list names a replica that is gone.
    fn check_lists(&self) -> Result<(), String> {
        for (start, shard) in &self.by_start {
            let there = self.replicas.get(shard).map(|replica| &replica.shard.range.start);
            broken!(
                there != Some(start),
                "{shard} is looked for at {start}, and begins at {there:?}"
            );
        }
        let watch = &self.watch;
        let noted = [&watch.awake, &watch.led, &watch.unsynced, &watch.sending, &watch.sealed];
        let mut noted = noted.into_iter().flatten();
        let gone = noted.find(|&shard| !self.replicas.contains_key(shard));
        broken!(gone.is_some(), "{gone:?} is noted, and is not here");
        Ok(())
    }
}
