//! Who may open a connection, and as what. The verdict follows from what the caller's certificate proves, its hello and
//! what the map says of its node, and from nothing else: every case is a row of a table, and the test reads all of them.
//!
//! A certificate that names a node opens connections between nodes only. It outlives the node's membership by years, so
//! it proves an id and never a right: the map says at each hello whether the node is a member, and again for each live
//! connection whenever the map changes.
use isx_protocol::error::{Code, WireError};
use isx_protocol::hello::{Hello, NodeHello, negotiate};
use isx_protocol::id::{ClusterId, KeyHash, NodeId};
use isx_protocol::member::{GIVEN_UP_STORE, given_up};
use isx_protocol::message::{Principal, Role};
use isx_protocol::shard_map::Membership;
use isx_security::tls::PeerIdentity;

/// The node that judges.
#[derive(Debug, Clone, Copy)]
pub(in crate::shell) struct Here {
    pub(in crate::shell) cluster: ClusterId,
    pub(in crate::shell) node: NodeId,
}

/// What the map of the judging node says of another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::shell) enum Standing {
    /// Nothing, although it lists nodes with higher ids: this node is no member.
    Unknown,
    /// Nothing, and its id is above all that are listed. Ids are given out in order, so this map may be the older of the
    /// two: of a node that was down while others joined, or of a joined node before its first map.
    Newer,
    /// It is listed.
    Listed {
        /// Where it stands.
        membership: Membership,
        /// The store that it registered with; 0: it has not yet.
        store_id: u128,
        /// The key that it registered; `None` where the map holds none.
        key: Option<KeyHash>,
    },
}

/// What an admitted caller is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(in crate::shell) enum Admitted {
    /// Serve its requests with these rights, which are never those of a node.
    Client(Principal),
    /// Exchange messages with this node.
    Peer(NodeHello),
}

/// Judges a hello. `standing` gives what the map says of a node.
pub(in crate::shell) fn judge(
    here: Here,
    hello: &Hello,
    who: &PeerIdentity,
    standing: impl FnOnce(NodeId) -> Standing,
) -> Result<Admitted, WireError> {
    negotiate(hello.protocol, hello.feature_level, &hello.software)?;
    if let Some(other) = hello.cluster.filter(|cluster| *cluster != here.cluster) {
        let text = format!("you speak of cluster {other}; this is {}", here.cluster);
        return Err(WireError::new(Code::OtherCluster, text));
    }
    match (&hello.node, who.node) {
        (None, None) if who.principal.role < Role::Node => Ok(Admitted::Client(who.principal.clone())),
        (None, _) => {
            let text = format!(
                "your certificate names {}: it opens connections between nodes only and gives no right to read, write or \
                 operate; use a client's certificate",
                describe(who)
            );
            Err(WireError::new(Code::Forbidden, text))
        }
        (Some(claim), node) if node != Some(claim.node.host()) => {
            let text = format!(
                "you say you are {}; your certificate says {}",
                claim.node,
                describe(who)
            );
            Err(WireError::new(Code::NotProven, text))
        }
        (Some(_), _) if hello.cluster.is_none() => {
            Err(WireError::new(Code::OtherCluster, "a node must name its cluster"))
        }
        (Some(claim), _) => {
            judge_member(here.node, claim, who.key.as_ref(), &standing(claim.node))?;
            Ok(Admitted::Peer(claim.clone()))
        }
    }
}

/// Whether a node whose certificate proves its id may be connected: it is a member, with the store and the key that it
/// registered with. The dialling node asks the same of the one that answers.
pub(in crate::shell) fn judge_member(
    me: NodeId,
    claim: &NodeHello,
    key: Option<&KeyHash>,
    standing: &Standing,
) -> Result<(), WireError> {
    let node = claim.node;
    if node == me {
        let text = format!("{node} is this node; another one must not run under the same id");
        return Err(WireError::new(Code::NotProven, text));
    }
    let (membership, store_id, registered) = match standing {
        Standing::Newer => return Ok(()),
        // Not `Removed`, which ends the other one's process: absence alone proves less than an entry that says so.
        Standing::Unknown => {
            let text = format!("{node} is no member of this cluster, as {me} knows it");
            return Err(WireError::new(Code::NotProven, text));
        }
        Standing::Listed {
            membership,
            store_id,
            key,
        } => (membership, *store_id, key),
    };
    match membership {
        Membership::Joining | Membership::Active | Membership::Leaving => {}
        Membership::Gone => {
            return Err(WireError::new(Code::Removed, format!("{node} has left the cluster")));
        }
        Membership::Pending => {
            let text = format!("{node} waits to be let in: isxctl node approve {node}");
            return Err(WireError::new(Code::NodePending, text));
        }
    }
    if registered.as_ref().is_some_and(|registered| key != Some(registered)) {
        let text = format!(
            "{node} registered with another key than that of your certificate, which must not count as that node. Let the \
             host join again under a new id"
        );
        return Err(WireError::new(Code::NotProven, text));
    }
    if store_id == GIVEN_UP_STORE {
        return Err(given_up(node));
    }
    if store_id != 0 && store_id != claim.store_id {
        let text = format!(
            "{node} registered with another store; its disk was wiped, restored or cloned, so it must not count as the node \
             it was. Let the host join again under a new id"
        );
        return Err(WireError::new(Code::OtherLife, text));
    }
    Ok(())
}

fn describe(who: &PeerIdentity) -> String {
    match (who.node, who.principal.role) {
        (Some(node), _) => format!("node {node}"),
        (None, Role::Nobody) => "nothing: there is none".to_owned(),
        (None, role) => format!("{:?} `{}`", role, who.principal.name).to_lowercase(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::hello::{FEATURE_LEVEL, PROTOCOL_NEWEST, PROTOCOL_OLDEST};

    const HERE: Here = Here {
        cluster: ClusterId(1),
        node: NodeId(1),
    };
    /// The node that a caller's certificate names, where it names one.
    const CALLER: NodeId = NodeId(2);
    const STORE: u128 = 7;
    const KEY: KeyHash = KeyHash([4; 32]);

    /// Whom a hello claims to come from.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Claim {
        NoNode,
        NoNodeNorCluster,
        Itself,
        ItselfNoCluster,
        AnotherNode,
        TheJudge,
        NoNodeOfOtherCluster,
        ItselfInOtherCluster,
        OtherStore,
        OtherKey,
        FutureVersion,
    }

    impl Claim {
        const ALL: [Claim; 11] = [
            Claim::NoNode,
            Claim::NoNodeNorCluster,
            Claim::Itself,
            Claim::ItselfNoCluster,
            Claim::AnotherNode,
            Claim::TheJudge,
            Claim::NoNodeOfOtherCluster,
            Claim::ItselfInOtherCluster,
            Claim::OtherStore,
            Claim::OtherKey,
            Claim::FutureVersion,
        ];

        fn node(self) -> Option<NodeId> {
            match self {
                Claim::NoNode | Claim::NoNodeNorCluster | Claim::NoNodeOfOtherCluster | Claim::FutureVersion => None,
                Claim::Itself
                | Claim::ItselfNoCluster
                | Claim::ItselfInOtherCluster
                | Claim::OtherStore
                | Claim::OtherKey => Some(CALLER),
                Claim::AnotherNode => Some(NodeId(3)),
                Claim::TheJudge => Some(HERE.node),
            }
        }

        fn hello(self) -> Hello {
            let cluster = match self {
                Claim::NoNodeNorCluster | Claim::ItselfNoCluster => None,
                Claim::NoNodeOfOtherCluster | Claim::ItselfInOtherCluster => Some(ClusterId(9)),
                _ => Some(HERE.cluster),
            };
            let protocol = match self {
                Claim::FutureVersion => (PROTOCOL_NEWEST + 1, PROTOCOL_NEWEST + 1),
                _ => (PROTOCOL_OLDEST, PROTOCOL_NEWEST),
            };
            let store_id = if self == Claim::OtherStore { STORE + 1 } else { STORE };
            Hello {
                protocol,
                cluster,
                feature_level: FEATURE_LEVEL,
                node: self.node().map(|node| NodeHello {
                    node,
                    store_id,
                    life: 1,
                    boot: 1,
                    persisted: 0,
                }),
                software: "test".to_owned(),
            }
        }
    }

    fn caller(role: Role, claim: Claim) -> PeerIdentity {
        let key = if claim == Claim::OtherKey {
            KeyHash([5; 32])
        } else {
            KEY
        };
        PeerIdentity {
            principal: Principal {
                name: "ada".to_owned(),
                role,
                from: None,
            },
            node: (role == Role::Node).then_some(CALLER),
            key: (role != Role::Nobody).then_some(key),
        }
    }

    /// All that a map can say, each with a key and a store and without.
    fn standings() -> Vec<Standing> {
        let listed = Membership::ALL.into_iter().flat_map(|membership| {
            [(STORE, Some(KEY)), (0, Some(KEY)), (STORE, None), (0, None)].map(|(store_id, key)| Standing::Listed {
                membership,
                store_id,
                key,
            })
        });
        [Standing::Unknown, Standing::Newer].into_iter().chain(listed).collect()
    }

    /// The rule, written down a second time: as what the caller is let in, if at all.
    fn expected(role: Role, claim: Claim, standing: Standing) -> Option<&'static str> {
        if matches!(
            claim,
            Claim::NoNodeOfOtherCluster | Claim::ItselfInOtherCluster | Claim::FutureVersion
        ) {
            return None;
        }
        let is_member = match standing {
            Standing::Unknown => false,
            Standing::Newer => true,
            Standing::Listed {
                membership,
                store_id,
                key,
            } => {
                let other_store = claim == Claim::OtherStore && store_id != 0;
                let other_key = claim == Claim::OtherKey && key.is_some();
                let takes_part = match membership {
                    Membership::Joining | Membership::Active | Membership::Leaving => true,
                    Membership::Pending | Membership::Gone => false,
                };
                takes_part && !other_store && !other_key
            }
        };
        match role {
            Role::Nobody | Role::Viewer | Role::Writer | Role::Admin => {
                matches!(claim, Claim::NoNode | Claim::NoNodeNorCluster).then_some("client")
            }
            Role::Node => {
                let is_it = matches!(claim, Claim::Itself | Claim::OtherStore | Claim::OtherKey);
                (is_it && is_member).then_some("peer")
            }
        }
    }

    #[test]
    fn every_role_with_every_hello_and_every_membership_is_judged_by_the_rule() {
        let (mut clients, mut peers) = (0, 0);
        for role in Role::ALL {
            for claim in Claim::ALL {
                for standing in standings() {
                    let judged = judge(HERE, &claim.hello(), &caller(role, claim), |_| standing);
                    let is = match &judged {
                        Ok(Admitted::Client(principal)) => {
                            assert!(principal.role < Role::Node, "no client has a node's rights");
                            clients += 1;
                            Some("client")
                        }
                        Ok(Admitted::Peer(it)) => {
                            assert_eq!(it.node, CALLER, "what the certificate proves");
                            peers += 1;
                            Some("peer")
                        }
                        Err(_) => None,
                    };
                    let wanted = expected(role, claim, standing);
                    assert_eq!(is, wanted, "{role:?} {claim:?} {standing:?}: {judged:?}");
                }
            }
        }
        assert!(clients > 0 && peers > 0);
    }

    #[test]
    fn only_an_entry_that_says_so_ends_another_node() {
        // These two codes stop the process of the node that hears them.
        for standing in standings() {
            let judged = judge(
                HERE,
                &Claim::OtherStore.hello(),
                &caller(Role::Node, Claim::OtherStore),
                |_| standing,
            );
            let code = judged.err().map(|error| error.code);
            if let Standing::Listed { membership, .. } = standing {
                assert_eq!(
                    code == Some(Code::Removed),
                    membership == Membership::Gone,
                    "{standing:?}"
                );
            } else {
                assert!(!matches!(code, Some(Code::Removed | Code::OtherLife)), "{standing:?}");
            }
        }
    }

    #[test]
    fn the_lists_that_the_tables_range_over_are_complete() {
        // A new variant doesn't compile here before it is listed.
        let role = |role| match role {
            Role::Nobody => 0,
            Role::Viewer => 1,
            Role::Writer => 2,
            Role::Admin => 3,
            Role::Node => 4,
        };
        let membership = |membership| match membership {
            Membership::Pending => 0,
            Membership::Joining => 1,
            Membership::Active => 2,
            Membership::Leaving => 3,
            Membership::Gone => 4,
        };
        assert!(Role::ALL.into_iter().map(role).eq(0..5));
        assert!(Membership::ALL.into_iter().map(membership).eq(0..5));
    }
}
