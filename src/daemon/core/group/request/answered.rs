//! How much one turn answers. Callers wait together for one majority, one change, one unseal, and their answers may be as large as
//! documents are: all at once they would take any amount of memory. A caller that has to wait for the next turn is noted here.
use std::collections::BTreeSet;

use crate::effect::Effect;
use isx_protocol::codec;
use isx_protocol::id::ShardId;
use isx_protocol::message::Message;
use isx_state::knobs;

/// What the turn that is settled has answered, and what it leaves for the next one.
#[derive(Debug, Default)]
pub(crate) struct Answered {
    /// What those were answered with who had waited. Unit: bytes.
    bytes: usize,
    /// Shards with callers left over that could have been answered.
    left: BTreeSet<ShardId>,
    /// Requests are left that waited for a shard that stood still.
    waiting_left: bool,
}

impl Answered {
    /// A new turn begins. Gives what the last one has left: shards, and whether any waiting requests.
    pub(crate) fn begin(&mut self) -> (BTreeSet<ShardId>, bool) {
        let last = std::mem::take(self);
        (last.left, last.waiting_left)
    }

    /// Whether no more may be answered in this turn.
    pub(crate) fn is_full(&self) -> bool {
        self.bytes >= knobs::turn_answers_bytes_max()
    }

    /// Counts the answers among these effects.
    pub(crate) fn count(&mut self, effects: &[Effect]) {
        for effect in effects {
            self.bytes += match effect {
                Effect::Reply { response, .. }
                | Effect::Send {
                    message: Message::ForwardReply { response, .. },
                    ..
                } => codec::length(response),
                _ => 0,
            };
        }
    }

    /// A caller at this shard is answered in the next turn.
    pub(crate) fn leave(&mut self, shard: ShardId) {
        self.left.insert(shard);
    }

    /// Waiting requests are asked again in the next turn.
    pub(crate) fn leave_waiting(&mut self) {
        self.waiting_left = true;
    }

    /// Whether the next turn has to follow at once.
    pub(crate) fn has_left(&self) -> bool {
        self.waiting_left || !self.left.is_empty()
    }
}
