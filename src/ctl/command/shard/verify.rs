//! `shard verify`: a shard's copies compared with each other, row by row.
use serde_json::{Value, json};

use crate::environment::{Ended, Environment};
use crate::exit;
use crate::link::Cluster;
use crate::render::shell::command;
use crate::render::table::Listing;
use crate::render::text::size;
use isx_protocol::ask;
use isx_protocol::id::{ReplicaId, ShardId};
use isx_protocol::shard_map::ReplicaRole;
use isx_protocol::verify::{CopyState, Verified, VerifiedCopy};

pub(crate) async fn verify(env: &Environment, shard: ShardId) -> Ended {
    let cluster = Cluster::ask(env).await?;
    crate::link::find_shard(&cluster, shard)?;
    let client = env.connect().await?;
    let mut verified = client.request(ask::verify(shard)).await?;
    add_known_damage(&cluster, &mut verified);
    let wanted = replicas_wanted(&cluster, shard);
    let result = result_of(&verified, wanted);
    let mut listing = Listing::new("isx.shard.verify/1")
        .column("NODE", "node", |copy: &VerifiedCopy| cluster.node_name(copy.node))
        .column("REPLICA", "replica", |copy| copy.replica.to_string())
        .column("ROLE", "role", |copy| role(copy.role))
        .column("ROWS", "rows", |copy| (if_read(copy, copy.rows.to_string()), copy.rows))
        .column("SIZE", "bytes", |copy| (if_read(copy, size(copy.bytes)), copy.bytes))
        .column("HASH", "hash", |copy| {
            let hash = format!("{:016x}", copy.hash);
            (if_read(copy, hash.clone()), hash)
        })
        .column("STATE", "state", |copy| state(copy.state))
        .with(&verified.copies);
    listing.about = vec![
        ("shard", shard.to_string().into()),
        ("epoch", verified.epoch.0.into()),
        ("index", verified.index.into()),
        ("slices", verified.slices.into()),
        ("result", result.into()),
        ("difference", difference(&cluster, &verified)),
    ];
    env.print_listing(&listing)?;
    say(env, &cluster, &verified, wanted);
    Ok(exit_of(result))
}

/// Adds what the nodes reported before the comparison. A quarantined replica is often removed while it runs, and damage that a read has
/// found need not show again.
fn add_known_damage(cluster: &Cluster, verified: &mut Verified) {
    let shard = verified.shard;
    for status in cluster.answered.values() {
        let Some(held) = status.replicas.iter().find(|held| held.shard.id == shard) else {
            continue;
        };
        let (replica, damaged) = (held.replica, format!("REPLICA_DAMAGED {} of {shard}:", held.replica.id));
        let state = if held.state == "quarantined" {
            CopyState::Quarantined
        } else if status.findings.iter().any(|text| text.starts_with(&damaged)) {
            CopyState::Damaged
        } else {
            continue;
        };
        match verified.copies.iter_mut().find(|copy| copy.replica == replica.id) {
            Some(copy) => copy.state = copy.state.max(state),
            None => verified.copies.push(VerifiedCopy {
                node: replica.node,
                replica: replica.id,
                role: replica.role,
                state,
                rows: 0,
                bytes: 0,
                hash: 0,
            }),
        }
    }
    verified.copies.sort_by_key(|copy| copy.replica);
}

/// The shard's configured number of replicas, as far as there are nodes for them.
fn replicas_wanted(cluster: &Cluster, shard: ShardId) -> usize {
    const OF_DIRECTORY: u32 = 3;
    let shard = &cluster.shards[&shard];
    let service = cluster.services.iter().find(|info| info.name == shard.range.service());
    let wanted = service.map_or(OF_DIRECTORY, |info| {
        cluster.policy.replicas_of(shard).unwrap_or(info.replicas)
    });
    cluster
        .nodes
        .iter()
        .filter(|node| node.stays())
        .count()
        .min(wanted as usize)
}

/// A replica that summed no slice has no figures.
fn if_read(copy: &VerifiedCopy, figure: String) -> String {
    if copy.hash == 0 { "-".to_owned() } else { figure }
}

/// In words, for people.
fn say(env: &Environment, cluster: &Cluster, verified: &Verified, wanted: usize) {
    let shard = verified.shard;
    if let Some(difference) = &verified.difference {
        env.say(&format!(
            "the copies differ from {} on, as of log entry {}:",
            difference.from, difference.index
        ));
        for (replica, found) in &difference.found {
            env.say(&format!(
                "  {} {replica}   {found}",
                node_of(cluster, verified, *replica)
            ));
        }
    }
    match result_of(verified, wanted) {
        "same" => env.say(&format!(
            "all copies of {shard} are the same, up to log entry {}",
            verified.index
        )),
        "incomplete" => {
            let gap = if verified.copies.iter().any(|copy| copy.state == CopyState::Quarantined) {
                "a replica is quarantined, and its replacement was not compared".to_owned()
            } else if verified.is_complete() {
                format!("{shard} has only {} of its {wanted} replicas", verified.copies.len())
            } else {
                "not all copies answered for all rows".to_owned()
            };
            env.say(&format!("no difference was found, but {gap}"));
            env.say(&command!("next  isxctl why {}", shard));
        }
        _ => {
            env.say("copies that most voters disagree with, or with a damaged row, are quarantined and replaced");
            env.say(&command!("next  isxctl health        isxctl shard show {}", shard));
        }
    }
}

fn node_of(cluster: &Cluster, verified: &Verified, replica: ReplicaId) -> String {
    let copy = verified.copies.iter().find(|copy| copy.replica == replica);
    copy.map_or_else(|| "?".to_owned(), |copy| cluster.node_name(copy.node))
}

fn difference(cluster: &Cluster, verified: &Verified) -> Value {
    let Some(difference) = &verified.difference else {
        return Value::Null;
    };
    let found = difference.found.iter().map(|(replica, row)| {
        json!({"node": node_of(cluster, verified, *replica), "replica": replica.to_string(), "row": row})
    });
    json!({"from": difference.from, "index": difference.index, "found": found.collect::<Vec<_>>()})
}

fn result_of(verified: &Verified, wanted: usize) -> &'static str {
    let has = |state| verified.copies.iter().any(|copy| copy.state == state);
    if verified.difference.is_some() || has(CopyState::Differs) {
        "differs"
    } else if has(CopyState::Damaged) {
        "damaged"
    } else if verified.is_complete() && verified.copies.len() >= wanted {
        "same"
    } else {
        "incomplete"
    }
}

fn exit_of(result: &str) -> u8 {
    match result {
        "same" => exit::OK,
        "incomplete" => exit::PARTLY,
        _ => exit::REFUSED,
    }
}

fn role(role: ReplicaRole) -> &'static str {
    match role {
        ReplicaRole::Voter => "voter",
        ReplicaRole::Learner => "learner",
        ReplicaRole::Incoming => "incoming",
        ReplicaRole::Outgoing => "outgoing",
    }
}

fn state(state: CopyState) -> &'static str {
    match state {
        CopyState::Same => "same",
        CopyState::Unheard => "no answer",
        CopyState::Quarantined => "quarantined",
        CopyState::Damaged => "damaged",
        CopyState::Differs => "differs",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::{Epoch, NodeId};
    use isx_protocol::verify::Difference;

    #[test]
    fn how_it_ends_says_what_was_found() {
        let copy = |n, state| VerifiedCopy {
            node: NodeId(n),
            replica: ReplicaId(n),
            role: ReplicaRole::Voter,
            state,
            rows: 1,
            bytes: 10,
            hash: 7,
        };
        let with = |last| Verified {
            shard: ShardId(1),
            epoch: Epoch(1),
            index: 9,
            slices: 1,
            copies: vec![copy(1, CopyState::Same), copy(2, CopyState::Same), copy(3, last)],
            difference: None,
        };
        assert_eq!(exit_of(result_of(&with(CopyState::Same), 4)), exit::PARTLY);
        let exit_of = |verified: &Verified| exit_of(result_of(verified, 3));
        assert_eq!(exit_of(&with(CopyState::Same)), exit::OK);
        assert_eq!(exit_of(&with(CopyState::Unheard)), exit::PARTLY);
        assert_eq!(exit_of(&with(CopyState::Quarantined)), exit::PARTLY);
        assert_eq!(exit_of(&with(CopyState::Damaged)), exit::REFUSED);
        assert_eq!(exit_of(&with(CopyState::Differs)), exit::REFUSED);
        let mut undecided = with(CopyState::Unheard);
        undecided.difference = Some(Difference {
            from: String::new(),
            index: 9,
            found: Vec::new(),
        });
        assert_eq!(exit_of(&undecided), exit::REFUSED);
    }
}
