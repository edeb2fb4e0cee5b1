//! Whether a peer still knows what it has promised: judged before anything it says is listened to.
//!
//! Raft rests on nodes that never forget what they have acknowledged. A disk that was wiped, restored from an older image
//! or cloned has forgotten, and the node on it would vote and acknowledge against its own word. So a node says in its
//! hello which store it has, how many times that store has been started, which process it is, and how far its log reached
//! when it started; and each of its frames says how far its log is synced by then. Peers remember that for as long as
//! they run; the store's id is kept by the directory.
//!
//! What a peer acknowledged left it behind a sync, in a frame that named that sync or a later one. So a node that heard the
//! acknowledgement knows a number that the log must reach after any restart: a log that ends before it has lost something
//! that was counted on.
//!
//! Each checkpoint keeps what is known of peers in a row of this node's own, so that it is known after a restart as well: also
//! who has left the cluster, and who speaks for the directory. What peers acknowledged since the last checkpoint is forgotten
//! with the process. A peer's restart is not: its Raft messages are dropped until a checkpoint has recorded it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::effect::Effect;
use crate::event::Event;
use crate::small_map::SmallMap;
use crate::turn::Turn;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::hello::NodeHello;
use isx_protocol::id::NodeId;
use isx_protocol::member::given_up;
use isx_protocol::shard_map::{Membership, NodeInfo, ShardDescriptor, ShardMap};
use isx_state::local::local_row;
use isx_state::rows::{State, StateError};
use isx_state::stored::LogSeq;

/// What this node remembers of its peers' disks.
#[derive(Debug, Default)]
pub(crate) struct Standings {
    peers: SmallMap<NodeId, Standing>,
    /// As the last checkpoint has it.
    kept: Kept,
    /// The latest start of each peer that a finished checkpoint holds.
    saved_lives: SmallMap<NodeId, u64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Standing {
    store_id: u128,
    life: u64,
    boot: u64,
    /// Its log has reached so far.
    persisted: u64,
    /// It was refused: nothing it says counts.
    is_refused: bool,
}

/// What the next life is to know from its first moment on, before the directory says anything.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    standings: Vec<(NodeId, Standing)>,
    /// Members, and who has left.
    nodes: Vec<NodeInfo>,
    /// Who holds the directory, and so is believed: see `Registry::believes`.
    directory: Option<ShardDescriptor>,
}

impl Standings {
    /// `Input::Greeted`: a connection to a peer came up, and this is what it says of itself.
    pub(crate) fn greeted(&mut self, hello: &NodeHello, map: &ShardMap, turn: &mut Turn) {
        let peer = hello.node;
        let known = self.peers.get(&peer);
        match judge(hello, known, map.nodes.get(&peer)) {
            Ok(()) => {
                let before = known.map_or(0, |known| known.persisted);
                let standing = Standing {
                    store_id: hello.store_id,
                    life: hello.life,
                    boot: hello.boot,
                    persisted: before.max(hello.persisted),
                    is_refused: false,
                };
                self.peers.insert(peer, standing);
            }
            Err(error) => {
                self.peers.entry(peer).or_default().is_refused = true;
                turn.counters.add("peers_refused", 1);
                turn.tell(Event::Refused {
                    node: peer,
                    why: error.text.clone(),
                });
                turn.effects.push(Effect::Refuse { peer, error });
            }
        }
    }

    /// Whether the peer has restarted, and this node would forget that in a crash. A first start does not count: no image precedes it.
    pub(crate) fn is_unsaved(&self, peer: NodeId) -> bool {
        let saved = self.saved_lives.get(&peer).copied().unwrap_or(1);
        self.peers.get(&peer).is_some_and(|known| known.life > saved)
    }

    /// The row that [`Standings::keep`] last wrote is on disk.
    pub(crate) fn checkpointed(&mut self) {
        let standings = self.kept.standings.iter();
        self.saved_lives = standings.map(|(peer, standing)| (*peer, standing.life)).collect();
    }

    /// `Input::PeerPersisted`: a peer's frame says that its log is synced up to here.
    pub(crate) fn persisted(&mut self, peer: NodeId, seq: LogSeq) {
        if let Some(known) = self.peers.get_mut(&peer).filter(|known| !known.is_refused) {
            known.persisted = known.persisted.max(seq.0);
        }
    }

    /// Reads what an earlier life kept. Returns the directory's shard as that life was told.
    pub(crate) fn load(
        &mut self,
        map: &mut ShardMap,
        state: &dyn State,
    ) -> Result<Option<ShardDescriptor>, StateError> {
        let row = match state.get(&kept_row()) {
            Ok(Some(row)) => row,
            // A damaged row gives no protection any more; its peers' rows do.
            Ok(None) | Err(StateError::Checksum { .. }) => return Ok(None),
            Err(error) => return Err(error),
        };
        let kept: Kept =
            codec::decode(&row).map_err(|error| StateError::Io(format!("what is kept of peers: {error}")))?;
        self.peers = kept.standings.iter().copied().collect();
        for node in &kept.nodes {
            map.nodes.insert(node.id, node.clone());
        }
        if let Some(directory) = &kept.directory {
            map.learn_shard(directory);
        }
        self.kept = kept;
        self.checkpointed();
        Ok(self.kept.directory.clone())
    }

    /// Keeps what is known of the others, and who holds the directory, with the checkpoint that follows. Says whether anything is
    /// new.
    pub(crate) fn keep(&mut self, map: &ShardMap, directory: Option<ShardDescriptor>, state: &mut dyn State) -> bool {
        let known = self.peers.iter().filter(|(_, standing)| standing.store_id != 0);
        let standings = known.map(|(&peer, &standing)| {
            // Whether it is refused is judged anew at its next hello.
            let standing = Standing {
                is_refused: false,
                ..standing
            };
            (peer, standing)
        });
        // Who waits to be let in may be a member by the next start.
        let lasting = map.nodes.values().filter(|node| node.membership != Membership::Pending);
        let kept = Kept {
            standings: standings.collect(),
            nodes: match map.version {
                0 => self.kept.nodes.clone(),
                _ => lasting.cloned().collect(),
            },
            directory,
        };
        if kept == self.kept {
            return false;
        }
        state.put(kept_row(), Some(codec::encode(&kept)));
        self.kept = kept;
        true
    }

    /// Why nothing is taken from a node, whatever it says.
    pub(crate) fn turned_away(&self, peer: NodeId, map: &ShardMap) -> Option<&'static str> {
        if self.is_refused(peer, map) {
            return Some("from a node that was refused");
        }
        match map.nodes.get(&peer)?.membership {
            Membership::Pending => Some("from a node that is not let in yet"),
            Membership::Gone => Some("from a node that has left"),
            Membership::Joining | Membership::Active | Membership::Leaving => None,
        }
    }

    /// Whether a peer was refused and has not come back as itself since, or turns out to have another store than the
    /// directory says.
    pub(crate) fn is_refused(&self, peer: NodeId, map: &ShardMap) -> bool {
        let Some(known) = self.peers.get(&peer) else {
            return false;
        };
        let told = map.nodes.get(&peer).map_or(0, |info| info.store_id);
        known.is_refused || (known.store_id != 0 && told != 0 && known.store_id != told)
    }
}

/// Whether a peer is the one that is known, with all that it has acknowledged.
fn judge(hello: &NodeHello, known: Option<&Standing>, told: Option<&NodeInfo>) -> Result<(), WireError> {
    let node = hello.node;
    let refuse = |what: String| {
        let text = format!(
            "{what}: it may have forgotten what it acknowledged, and must not vote or count as the node it was. {WAY_ON}"
        );
        Err(WireError::new(Code::OtherLife, text))
    };
    if told.is_some_and(|told| told.is_given_up()) {
        return Err(given_up(node));
    }
    let known = known.filter(|known| known.store_id != 0);
    let stores = known.map(|known| known.store_id).into_iter();
    let mut stores = stores.chain(told.map(|told| told.store_id).filter(|&store| store != 0));
    if stores.any(|store| store != hello.store_id) {
        return refuse(format!("{node} comes with another store than it registered with"));
    }
    let life = known.map_or(0, |known| known.life);
    if hello.life < life {
        return refuse(format!(
            "{node} is in its start no. {} and was seen in no. {life}: its disk is an older image, or a copy of it runs elsewhere",
            hello.life
        ));
    }
    let Some(known) = known.filter(|known| known.boot != hello.boot) else {
        // The same process, perhaps over a new connection.
        return Ok(());
    };
    if hello.persisted < known.persisted {
        return refuse(format!(
            "the log of {node} ends at write {} and had reached {}: its disk is an older image",
            hello.persisted, known.persisted
        ));
    }
    if hello.life == known.life {
        return refuse(format!(
            "{node} repeats its start no. {life}: its disk is an older image, or it runs twice, on copies of one disk"
        ));
    }
    Ok(())
}

/// Where what is known of peers is kept: in no shard's range.
fn kept_row() -> Bytes {
    local_row(b"\x03\0peers")
}

/// What an operator does about it.
const WAY_ON: &str = "Stop it, move its files away, and join its host again with a token from `isxctl node add --replaces NODE`; a copy that runs beside the original is just stopped";

#[cfg(test)]
mod tests {
    use super::*;

    fn hello(life: u64, boot: u64, persisted: u64) -> NodeHello {
        NodeHello {
            node: NodeId(2),
            store_id: 7,
            life,
            boot,
            persisted,
        }
    }

    fn standing() -> Standing {
        Standing {
            store_id: 7,
            life: 4,
            boot: 44,
            persisted: 100,
            is_refused: false,
        }
    }

    #[test]
    fn who_has_forgotten_nothing_is_heard() {
        let known = standing();
        assert_eq!(judge(&hello(1, 1, 0), None, None), Ok(()));
        // The same process over a new connection: its log was shorter when it started.
        assert_eq!(judge(&hello(4, 44, 20), Some(&known), None), Ok(()));
        // A restart, and one that this node has not seen.
        assert_eq!(judge(&hello(5, 50, 100), Some(&known), None), Ok(()));
        assert_eq!(judge(&hello(9, 90, 120), Some(&known), None), Ok(()));
    }

    #[test]
    fn who_may_have_forgotten_is_refused() {
        let known = standing();
        let refused = |hello: NodeHello| judge(&hello, Some(&known), None).unwrap_err().text;
        let wiped = NodeHello {
            store_id: 8,
            ..hello(1, 1, 0)
        };
        assert!(refused(wiped).contains("another store"));
        assert!(refused(hello(3, 30, 500)).contains("older image"));
        assert!(refused(hello(5, 50, 99)).contains("had reached 100"));
        assert!(refused(hello(4, 45, 100)).contains("runs twice"));
    }

    #[test]
    fn a_store_that_the_directory_does_not_know_is_refused() {
        let told = NodeInfo {
            id: NodeId(2),
            name: "n2".to_owned(),
            address: String::new(),
            zone: String::new(),
            membership: Membership::Active,
            store_id: 7,
            version: String::new(),
            overlay: Default::default(),
            key: None,
            signs: false,
        };
        let judged = |hello: NodeHello| judge(&hello, None, Some(&told));
        assert_eq!(judged(hello(4, 44, 60)), Ok(()));
        assert!(
            judged(NodeHello {
                store_id: 8,
                ..hello(1, 1, 0)
            })
            .is_err()
        );
    }
}
