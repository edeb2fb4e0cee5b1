//! Who gets which id in the directory: an id belongs to one key, and a token lets in as many hosts as it says.
use super::*;
use isx_protocol::id::KeyHash;
use isx_protocol::member::{ADDRESS_FORMS, check_name};
use isx_protocol::op::NodeChange;
use isx_protocol::operator::Order;
use isx_protocol::sample::Sampler;
use isx_protocol::text::Alphabet;
use isx_protocol::token::{Allowed, NewToken, TOKENS_MAX, TokenHash};
use isx_protocol::units::TOKEN_TTL;
use isx_state::directory::{Directory, DirectoryCommand};

const OWN: KeyHash = KeyHash([1; 32]);
const OTHER: KeyHash = KeyHash([2; 32]);

fn host(name: &str, address: &str, key: Option<KeyHash>) -> NodeInfo {
    NodeInfo {
        id: NodeId(0),
        name: name.to_owned(),
        address: address.to_owned(),
        zone: "a".to_owned(),
        membership: Membership::Joining,
        store_id: 0,
        version: String::new(),
        overlay: Default::default(),
        key,
        signs: false,
    }
}

const TOKEN: TokenHash = TokenHash([9; 32]);
const ANY: Allowed = Allowed {
    uses: 1,
    name: None,
    zone: None,
    needs_approval: false,
};

fn create(directory: &mut Directory, rows: &mut Rows, wall_ms: u64, new: NewToken) -> Response {
    let order = Order::CreateToken(new);
    let by = "test".to_owned();
    directory.apply(&DirectoryCommand::Order { order, by }, wall_ms, rows)
}

fn token(hash: TokenHash, allowed: Allowed) -> NewToken {
    NewToken {
        hash,
        ttl_s: 60,
        allowed,
    }
}

fn join(directory: &mut Directory, rows: &mut Rows, wall_ms: u64, node: NodeInfo) -> Response {
    let before = rows.0.clone();
    let judged = directory.refuses_join(&node, TOKEN, wall_ms);
    let node = Box::new(node);
    let answer = directory.apply(&DirectoryCommand::Join { node, token: TOKEN }, wall_ms, rows);
    if let Response::Error(error) = &answer {
        assert_eq!(
            judged.as_ref(),
            Some(error),
            "what is judged before the log and by it is the same"
        );
        assert_eq!(rows.0, before, "{error}");
    }
    let read = Directory::load(rows).expect("readable");
    assert_eq!(
        read.token_views(wall_ms),
        directory.token_views(wall_ms),
        "what a restart reads"
    );
    answer
}

/// A directory that knows one member, `n1`, in each state that a member can be in.
fn directories() -> Vec<(String, Directory, Rows)> {
    let mut made = Vec::new();
    for membership in [
        Membership::Pending,
        Membership::Joining,
        Membership::Active,
        Membership::Leaving,
        Membership::Gone,
    ] {
        for (store_id, key) in [(0, None), (0, Some(OWN)), (7, Some(OWN)), (7, None)] {
            let (mut directory, mut rows) = (Directory::default(), Rows::default());
            let known = NodeInfo {
                id: NodeId(1),
                membership,
                store_id,
                ..host("n1", "a:1", key)
            };
            let found = DirectoryCommand::Found {
                nodes: vec![known],
                services: Vec::new(),
                shards: Vec::new(),
            };
            directory.apply(&found, 0, &mut rows);
            let about = format!("{membership:?}, store {store_id}, {key:?}");
            made.push((about, directory, rows));
        }
    }
    made
}

/// Whatever a host says of itself, the directory gives out an id for one key only, and one id for a key. A certificate is
/// signed for the id and the key that the directory answers with.
#[test]
fn an_id_belongs_to_one_key() {
    for name in ["n1", "n2"] {
        for address in ["a:1", "b:1"] {
            for key in [None, Some(OWN), Some(OTHER)] {
                for (about, mut directory, mut rows) in directories() {
                    let before = directory.map.nodes.clone();
                    create(&mut directory, &mut rows, 0, token(TOKEN, ANY));
                    let about = format!("{about}: {name} at {address} with {key:?}");
                    match join(&mut directory, &mut rows, 0, host(name, address, key)) {
                        Response::Registered(given) => {
                            assert_eq!(given.key, key, "{about}: the certificate would be for another key");
                            if let Some(known) = before.get(&given.id) {
                                assert!(
                                    known.key == key && key.is_some(),
                                    "{about}: a second key for {}",
                                    known.id
                                );
                            }
                            let owners = directory.map.nodes.values().filter(|n| n.key.is_some() && n.key == key);
                            assert!(owners.count() <= 1, "{about}: two ids for one key");
                        }
                        Response::Error(error) => {
                            assert_ne!(error.code.proof(), Proof::None, "{about}: {error}");
                            let has_way_on = error.text.contains(". ") || key.is_none();
                            assert!(has_way_on, "{about}: no way on: {error}");
                            assert_eq!(directory.map.nodes, before, "{about}");
                        }
                        other => panic!("{about}: {other:?}"),
                    }
                }
            }
        }
    }
}

/// A member's key is written down once, by itself, and changes by no registration.
#[test]
fn a_registration_changes_no_key() {
    for (about, mut directory, mut rows) in directories() {
        for key in [None, Some(OWN), Some(OTHER)] {
            let before = directory.map.nodes[&NodeId(1)].clone();
            let info = NodeInfo {
                store_id: 7,
                key,
                ..before.clone()
            };
            directory.apply(&DirectoryCommand::Register(info), 0, &mut rows);
            let after = directory.map.nodes[&NodeId(1)].key;
            assert!(before.key.is_none() || after == before.key, "{about}: {key:?}");
        }
    }
}

/// The host that asks again with its key means the node that it has become, whether or not an operator let it in meanwhile.
#[test]
fn the_same_key_means_the_same_node() {
    for (about, mut directory, mut rows) in directories() {
        let known = directory.map.nodes[&NodeId(1)].clone();
        let is_expected = known.store_id == 0 && known.key == Some(OWN) && known.membership != Membership::Gone;
        // Without a token: it was used up when the answer was lost.
        let answer = join(&mut directory, &mut rows, 0, host("n1", "a:1", Some(OWN)));
        if is_expected {
            assert_eq!(answer, Response::Registered(known), "{about}");
        }
    }
}

fn founded() -> (Directory, Rows) {
    let (_, directory, rows) = directories().swap_remove(9);
    (directory, rows)
}

/// Hosts join, ask again, take names that are taken; the token counts hosts.
#[test]
fn a_token_lets_in_as_many_hosts_as_it_says() {
    for seed in 0..200 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut directory, mut rows) = founded();
        let before = directory.map.nodes.len();
        let uses = rng.u32(1..4);
        create(&mut directory, &mut rows, 0, token(TOKEN, Allowed { uses, ..ANY }));
        for _ in 0..20 {
            let n = rng.u8(2..8);
            let key = KeyHash([if rng.u8(..4) == 0 { rng.u8(2..8) } else { n }; 32]);
            let known = directory.map.nodes.len();
            let answer = join(
                &mut directory,
                &mut rows,
                0,
                host(&format!("n{n}"), &format!("b:{n}"), Some(key)),
            );
            let added = directory.map.nodes.len() - known;
            assert!(added == 0 || matches!(answer, Response::Registered(_)), "seed {seed}");
            let left = directory.token_views(0).first().map_or(0, |token| token.allowed.uses);
            let joined = directory.map.nodes.len() - before;
            assert_eq!(joined as u32 + left, uses, "seed {seed}: a use is a host");
        }
    }
}

/// Each bound of a token refuses what is outside it, and nothing else.
#[test]
fn a_token_is_bound() {
    let asks = |allowed: Allowed, wall_ms: u64, node: NodeInfo| {
        let (mut directory, mut rows) = founded();
        create(&mut directory, &mut rows, 1_000, token(TOKEN, allowed));
        join(&mut directory, &mut rows, wall_ms, node)
    };
    let n4 = || host("n4", "b:1", Some(OTHER));
    let is_bad = |answer: &Response| matches!(answer, Response::Error(error) if error.code == Code::BadToken);
    let in_zone = |zone: &str| NodeInfo {
        zone: zone.to_owned(),
        ..n4()
    };
    let named = |name: &str| Allowed {
        name: Some(name.to_owned()),
        ..ANY
    };
    let zoned = Allowed {
        zone: Some("b".to_owned()),
        ..ANY
    };
    let approved = Allowed {
        needs_approval: true,
        ..ANY
    };
    assert!(matches!(asks(ANY, 60_999, n4()), Response::Registered(n) if n.membership == Membership::Joining));
    assert!(is_bad(&asks(ANY, 61_000, n4())), "it has expired");
    assert!(matches!(asks(named("n4"), 1_000, n4()), Response::Registered(_)));
    assert!(is_bad(&asks(named("n5"), 1_000, n4())), "it is for another name");
    assert!(matches!(
        asks(zoned.clone(), 1_000, in_zone("b")),
        Response::Registered(_)
    ));
    assert!(is_bad(&asks(zoned, 1_000, in_zone("c"))), "it is for another zone");
    assert!(matches!(asks(approved, 1_000, n4()), Response::Registered(n) if n.membership == Membership::Pending));

    let (mut directory, mut rows) = founded();
    assert!(is_bad(&join(&mut directory, &mut rows, 0, n4())), "there is none");
    create(&mut directory, &mut rows, 0, token(TOKEN, ANY));
    let order = Order::RevokeToken(TOKEN.id());
    let by = "test".to_owned();
    directory.apply(&DirectoryCommand::Order { order, by }, 0, &mut rows);
    assert!(is_bad(&join(&mut directory, &mut rows, 0, n4())), "it was revoked");
}

/// A life beyond the longest is refused and not cut; tokens are bounded in number, and those that ended make room.
#[test]
fn tokens_are_bounded() {
    let (mut directory, mut rows) = founded();
    let mut long = token(TOKEN, ANY);
    long.ttl_s = TOKEN_TTL.most_ms / 1_000 + 1;
    let refused = create(&mut directory, &mut rows, 0, long);
    assert!(matches!(refused, Response::Error(error) if error.text.contains("30d")));
    let numbered = |n: usize| {
        let mut hash = [0; 32];
        hash[..2].copy_from_slice(&(n as u16).to_be_bytes());
        token(TokenHash(hash), ANY)
    };
    for n in 0..TOKENS_MAX {
        assert!(matches!(
            create(&mut directory, &mut rows, 0, numbered(n)),
            Response::Told(_)
        ));
    }
    let one_more = create(&mut directory, &mut rows, 0, numbered(TOKENS_MAX));
    assert!(matches!(one_more, Response::Error(_)));
    assert!(
        matches!(create(&mut directory, &mut rows, 0, numbered(7)), Response::Told(_)),
        "the same again"
    );
    assert!(directory.has_ended_tokens(60_000) && !directory.has_ended_tokens(59_999));
    let later = create(&mut directory, &mut rows, 60_000, numbered(TOKENS_MAX));
    assert!(matches!(later, Response::Told(_)));
    assert_eq!(directory.token_views(60_000).len(), 1);
}

/// Whatever the command, no node becomes a member without a token: commands are made from their type.
#[test]
fn nobody_joins_without_a_token() {
    let mut commands = 0;
    for seed in 0..40 {
        for sample in Sampler::new(seed).variants::<DirectoryCommand>() {
            let (mut directory, mut rows) = founded();
            let before: Vec<NodeId> = directory.map.nodes.keys().copied().collect();
            directory.apply(&sample.value, 1, &mut rows);
            // A member adds its own lanes, which share its certificate.
            let hosts = directory.map.nodes.keys().map(|node| node.host());
            let after = Vec::from_iter(std::collections::BTreeSet::from_iter(hosts));
            assert_eq!(after, before, "seed {seed}: {}", sample.variant);
            commands += 1;
        }
    }
    assert!(commands > 40 * 15, "{commands}");
}

/// Whatever address a host gives, it joins where the configuration of `isxd` accepts it and no other member is there.
#[test]
fn a_host_joins_at_an_address_of_its_own() {
    // What has other characters is no text that a request may hold, and comes no further.
    let forms = ADDRESS_FORMS.iter().filter(|form| Alphabet::Address.has(form.0));
    for &(address, is_reached, _) in forms {
        let (mut directory, mut rows) = founded();
        create(&mut directory, &mut rows, 0, token(TOKEN, Allowed { uses: 3, ..ANY }));
        let first = join(&mut directory, &mut rows, 0, host("x", address, Some(OTHER)));
        assert_eq!(
            matches!(first, Response::Registered(_)),
            is_reached,
            "{address}: {first:?}"
        );
        let third = KeyHash([3; 32]);
        let second = join(&mut directory, &mut rows, 0, host("y", address, Some(third)));
        assert!(matches!(second, Response::Error(_)), "{address}: {second:?}");
        assert_eq!(directory.map.nodes.len(), 1 + usize::from(is_reached), "{address}");
    }
}

/// In whatever order hosts join, a name that is spelt like an id names the node with that id.
#[test]
fn a_name_like_an_id_gets_that_id() {
    for seed in 0..50 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (mut directory, mut rows) = founded();
        create(
            &mut directory,
            &mut rows,
            0,
            token(TOKEN, Allowed { uses: 1_000, ..ANY }),
        );
        for key in 2..20 {
            let number = rng.u64(0..12);
            let name = match rng.u8(..4) {
                0 => format!("db{number}"),
                1 => number.to_string(),
                2 => format!("n{}", u64::MAX - number),
                _ => format!("n{number}"),
            };
            let node = host(&name, &format!("b:{key}"), Some(KeyHash([key; 32])));
            join(&mut directory, &mut rows, 0, node);
            let any = rng.usize(..directory.map.nodes.len());
            let any = directory.map.nodes.keys().nth(any).copied();
            if let (Some(node), 0) = (any, rng.u8(..4)) {
                change_node(&mut directory, &mut rows, node, NodeChange::Forget);
            }
        }
        let nodes = directory.map.nodes.values();
        for node in nodes {
            assert_eq!(check_name(&node.name, node.id), Ok(()), "seed {seed}");
        }
    }
}

fn change_node(directory: &mut Directory, rows: &mut Rows, node: NodeId, change: NodeChange) -> Response {
    let wall_ms = 0;
    directory.apply(&DirectoryCommand::ChangeNode { node, change, wall_ms }, wall_ms, rows)
}

/// A zone is named by one rule, whether a host brings it or an operator sets it.
#[test]
fn a_label_keeps_the_rules_of_names() {
    for (name, value, is_fine) in [
        ("zone", "b", true),
        ("zone", "a b", false),
        ("zone", "", false),
        ("rack", "row 7, left", true),
        ("rack", "a\nb", false),
        ("a b", "c", false),
    ] {
        let (mut directory, mut rows) = founded();
        let value = (!value.is_empty()).then(|| value.to_owned());
        let change = NodeChange::Label([(name.to_owned(), value)].into());
        let before = directory.map.nodes.clone();
        let answer = change_node(&mut directory, &mut rows, NodeId(1), change);
        assert_eq!(matches!(answer, Response::Registered(_)), is_fine, "{name}: {answer:?}");
        assert_eq!(directory.map.nodes != before, is_fine, "{name}");
    }
}

/// Replicas of 0.2.0 apply the same log, so the results below level 3 must stay theirs.
#[test]
fn a_successor_is_replaced_in_turn_only_from_level_3() {
    for (level, address, expected) in [
        (2, "a:1", None),
        (2, "b:1", Some(vec![(2, 3)])),
        (3, "a:1", Some(vec![(1, 3), (2, 3)])),
        (3, "b:1", Some(vec![(1, 3), (2, 3)])),
    ] {
        let (_, mut directory, mut rows) = (directories().into_iter())
            .find(|(_, directory, _)| directory.map.nodes[&NodeId(1)].membership == Membership::Active)
            .unwrap();
        let fenced = vec![NodeId(1)];
        directory.apply(&DirectoryCommand::Level { level, fenced }, 0, &mut rows);
        let mut replace = |old: u8, address: &str| {
            let order = Order::CreateReplacementToken {
                old: NodeId(old.into()),
                token: token(TOKEN, ANY),
            };
            let by = "test".to_owned();
            directory.apply(&DirectoryCommand::Order { order, by }, 0, &mut rows);
            let key = Some(KeyHash([10 + old; 32]));
            join(&mut directory, &mut rows, 0, host(&format!("new{old}"), address, key))
        };
        assert!(matches!(replace(1, "a:1"), Response::Registered(_)));
        let due = match replace(2, address) {
            Response::Registered(node) => {
                let started = NodeInfo { store_id: 7, ..node };
                directory.apply(&DirectoryCommand::Register(started), 0, &mut rows);
                Some(Vec::from_iter(
                    directory.due_replacements().map(|(old, new)| (old.0, new.0)),
                ))
            }
            Response::Error(error) if error.code == Code::Exists => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(due, expected, "level {level}, address {address}");
    }
}
