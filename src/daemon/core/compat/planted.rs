//! Methods that releases had for deliberate bugs. They ignore their switches.
use crate::effect::Effects;
use crate::planted::PlantedBug;
use crate::replica::changes::Changes;
use crate::replica::{Committed, Read, Replica};
use isx_protocol::id::ReplicaId;
use isx_state::stored::{LogSeq, ShardWrite};
use isx_state::time::Time;

#[doc(hidden)]
impl Replica {
    pub fn committed_now(
        &mut self,
        seq: LogSeq,
        write: &mut Option<ShardWrite>,
        _: PlantedBug,
        out: &mut Effects,
    ) -> Vec<Committed> {
        self.take_committed(seq, write, out)
    }

    pub fn collect(
        &mut self,
        seq: LogSeq,
        write: &mut Option<ShardWrite>,
        _: PlantedBug,
        out: &mut Effects,
    ) -> Vec<Committed> {
        self.take_ready(seq, write, out)
    }

    pub fn transfer_asked(&mut self, to: ReplicaId, now: Time, _: PlantedBug) {
        self.transfer(to, now);
    }

    pub fn take_reads(&mut self, _: bool) -> Vec<Read> {
        self.finish_round()
    }

    pub fn give_up_round(&mut self, _: Time) {}
}

#[doc(hidden)]
impl Changes {
    pub fn lose(&mut self) {}
}
