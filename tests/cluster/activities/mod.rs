//! Families of entities in real `isxd` processes: combined objects, the messages that they become, and amounts that are reserved,
//! while nodes are killed and the shards of both sides are cut, moved and merged.
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use isx::client::{Client, ClientError};
use isx::protocol::activity::{ActivityFilter, ActivityView};
use isx::protocol::error::Code;
use isx::protocol::id::{NodeId, RequestId};
use isx::protocol::key::Position;
use isx::protocol::op::Goal;
use isx::protocol::request::{Change, Condition, Request, Response, Write, Written};
use isx::protocol::schema::bundle::NewSchema;
use isx::protocol::shard_map::ShardDescriptor;
use tokio::time::sleep;

use crate::support::{Cluster, PATIENCE, Wait, caught_up, operate};

mod reservations;
mod sweep;
mod validation;

/// Pause between two looks at something that is waited for.
const LOOK: Duration = Duration::from_millis(25);

/// Each put of a campaign puts all its profiles, and has each of them told the number once more by an action: version 2n - 1 of a profile
/// is its n-th put, version 2n has heard of it by the action. So the version says what the document must be.
pub const CAMPAIGN: &str = r#"
service = "campaign"

[fields]
round = { type = "integer", required = true }

[child_relation.profiles]
service = "profile"
key = "key"
on_delete = "cascade"

[aggregate.profiles_known]
of = "profiles"
count = true

[aggregate.rounds]
of = "profiles"
sum = "round"

[[action]]
name = "tell"
on = ["put"]
when = { field = "round", changed = true }
to = "profiles"
call = "hear"
copy = { round = "round" }
"#;

pub const PROFILE: &str = r#"
service = "profile"

[fields]
round = { type = "integer", default = 0 }
heard = { type = "integer" }

[parent_relation.campaign]
service = "campaign"

[[accept]]
call = "hear"
copy = { heard = "round" }
"#;

/// Has the cluster judge by these schemas, and waits until every copy of every shard does.
pub async fn apply(client: &Client, texts: &[(&str, &str)]) {
    let new = |&(service, text): &(&str, &str)| NewSchema {
        service: service.to_owned(),
        text: text.to_owned(),
        expected: 0,
    };
    let request = Request::SetSchemas {
        schemas: texts.iter().map(new).collect(),
        allow_breaking: false,
        because: String::new(),
        dry_run: false,
        id: RequestId::random(),
    };
    let Response::Schemas(done) = client.request(request).await.expect("schemas") else {
        panic!("no schemas")
    };
    let revision = done.iter().map(|record| record.schema.revision).max().expect("some");
    let wait = Wait::start();
    loop {
        let statuses = client.statuses().await;
        let replicas = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
        let is_ours = |service: &str| texts.iter().any(|(own, _)| *own == service);
        let is_behind = replicas
            .flat_map(|status| &status.replicas)
            .any(|copy| is_ours(copy.shard.range.service()) && copy.schema_revision < revision);
        if !is_behind && statuses.iter().all(|(_, status)| status.is_ok()) {
            return;
        }
        wait.pause("not every copy has the schemas").await;
    }
}

/// The shard that holds an entity, and who leads it as far as the nodes that are up know.
async fn holder(client: &Client, service: &str, key: &str) -> (ShardDescriptor, Option<NodeId>) {
    let at = Position::new(service, key);
    let wait = Wait::start();
    let shard = loop {
        let map = client.map().await.expect("a map");
        let holding = map.shards.into_iter().filter(|shard| shard.range.contains(&at));
        // Of a shard that was just cut, the left half may be heard of first.
        if let Some(shard) = holding.max_by_key(|shard| shard.epoch) {
            break shard;
        }
        wait.pause(format!("no shard holds {at}")).await;
    };
    let mut leader = None;
    for (info, status) in client.statuses().await {
        let Ok(status) = status else { continue };
        let leads = |copy: &&isx::protocol::request::ReplicaStatus| copy.shard.id == shard.id && copy.state == "leader";
        if let Some(copy) = status.replicas.iter().find(leads)
            && leader.is_none_or(|(term, _)| copy.term > term)
        {
            leader = Some((copy.term, info.id));
        }
    }
    (shard, leader.map(|(_, node)| node))
}

/// Set in a count when all there is to do is done.
const FINISHED: u64 = 1 << 32;

/// Waits until a count has gone up by this much, or nothing more will come.
async fn progress(what: &str, count: &AtomicU64, more: u64) {
    let (began, before) = (Instant::now(), count.load(Ordering::Relaxed));
    while count.load(Ordering::Relaxed) < (before + more).min(FINISHED) {
        assert!(
            began.elapsed() < PATIENCE,
            "{what}: {} of {more}",
            count.load(Ordering::Relaxed) - before
        );
        sleep(LOOK).await;
    }
    eprintln!(
        "{what}: {} so far, went on after {:?}",
        count.load(Ordering::Relaxed) % FINISHED,
        began.elapsed()
    );
}

/// Kills the leader of an entity's shard, lets the others go on, and starts it again.
async fn kill_leader(cluster: &mut Cluster, client: &Client, service: &str, key: &str, count: &AtomicU64, more: u64) {
    let wait = Wait::start();
    let leader = loop {
        if let (_, Some(leader)) = holder(client, service, key).await {
            break leader;
        }
        wait.pause(format!("nobody leads {service}/{key}")).await;
    };
    let n = leader.0 as usize - 1;
    cluster.kill(n);
    progress(&format!("without the leader of {service}/{key}"), count, more).await;
    cluster.run(n);
    caught_up(client, leader).await;
}

/// Cuts the shard that holds an entity before it, as an operation, which ends when the directory knows both halves.
async fn cut(client: &Client, service: &str, key: &str) -> (ShardDescriptor, ShardDescriptor) {
    let (shard, _) = holder(client, service, key).await;
    let goal = Goal::Split {
        shard: shard.id,
        at: vec![key.to_owned()],
    };
    operate(client, goal).await;
    // The node that is asked may hear of it a moment later.
    let wait = Wait::start();
    loop {
        let (right, _) = holder(client, service, key).await;
        if right.id != shard.id {
            return (shard, right);
        }
        wait.pause(format!("{service}/{key} is in the right half")).await;
    }
}

/// Moves the leader's copy of a shard to the node that has none.
async fn move_leader(client: &Client, shard: &ShardDescriptor, four: NodeId) {
    let wait = Wait::start();
    loop {
        let (service, key) = shard.range.start.parts();
        let (shard, leader) = holder(client, service, key.unwrap_or("")).await;
        let mut nodes = (1..four.0).map(NodeId).chain([four]);
        let to = nodes.find(|&node| shard.replica_on(node).is_none());
        if let (Some(to), Some(from), 3) = (to, leader, shard.replicas.len()) {
            let goal = Goal::Move {
                shard: shard.id,
                from,
                to,
            };
            return operate(client, goal).await;
        }
        wait.pause(format!("{shard:?} has no copy to be moved")).await;
    }
}

/// All of it, twice: leaders of both sides killed, both sides' shards cut, moved and merged, and all nodes at once restarted.
/// `count` is what must go on meanwhile.
async fn trouble(cluster: &mut Cluster, client: &Client, (campaign, profiles): (&str, &[String]), count: &AtomicU64) {
    let four = cluster.join(client, "n4").await;
    operate(client, Goal::Rebalance).await;
    let middle = &profiles[profiles.len() / 2];
    for round in 0..2 {
        kill_leader(cluster, client, "campaign", campaign, count, 2).await;

        let (left, right) = cut(client, "profile", middle).await;
        progress("after a cut through the profiles", count, 1).await;

        kill_leader(cluster, client, "profile", middle, count, 2).await;

        // The campaign's shard begins with the campaign now.
        let (before, own) = cut(client, "campaign", campaign).await;
        for shard in [&own, &right] {
            move_leader(client, shard, four).await;
            progress("after a move", count, 1).await;
        }

        let merge = |left: &ShardDescriptor, right: &ShardDescriptor| Goal::Merge {
            left: left.id,
            right: right.id,
        };
        operate(client, merge(&left, &right)).await;
        operate(client, merge(&before, &own)).await;
        progress("after the merges", count, 1).await;

        if round == 0 {
            (0..4).for_each(|n| cluster.kill(n));
            (0..4).for_each(|n| cluster.run(n));
            progress("after a restart of all", count, 1).await;
            for node in 1..=4 {
                caught_up(client, NodeId(node)).await;
            }
        }
    }
}

/// A write, asked for under one id until its outcome is known. What was refused for want of room is wanted again.
async fn written(client: &Client, service: &str, key: &str, change: Change, full: &AtomicU64) -> Written {
    let began = Instant::now();
    let mut write = Write {
        service: service.to_owned(),
        key: key.to_owned(),
        id: RequestId::random(),
        condition: Condition::Always,
        change,
    };
    loop {
        assert!(began.elapsed() < 2 * PATIENCE, "{service}/{key} takes no write");
        match client.write(write.clone()).await {
            Ok(written) => return written,
            Err(ClientError::Refused(error)) if error.code == Code::OutboxFull => {
                full.fetch_add(1, Ordering::Relaxed);
                write.id = RequestId::random();
                sleep(LOOK).await;
            }
            Err(ClientError::Refused(error)) => panic!("{service}/{key}: {error}"),
            Err(_) => sleep(LOOK).await,
        }
    }
}

async fn activities(
    client: &Client,
    service: &str,
    key: &str,
    with: Option<Position>,
) -> Result<ActivityView, ClientError> {
    let request = Request::Activities {
        service: service.to_owned(),
        key: key.to_owned(),
        with,
        after: None,
        limit: 1_000,
    };
    match client.request(request).await? {
        Response::Activities(view) => Ok(*view),
        other => panic!("no activities: {other:?}"),
    }
}

/// Everything that entities of a service still send, or keep of what they have sent.
async fn pairs_left(client: &Client, service: &str) -> Result<Vec<String>, ClientError> {
    let (mut from, mut after, mut left) = (Position::new(service, ""), None, Vec::new());
    loop {
        let request = Request::ListActivities {
            from: from.clone(),
            to: Position::end_of(service),
            after: after.take(),
            filter: ActivityFilter::All,
            limit: 1_000,
        };
        let Response::ActivitiesListed {
            items,
            after: more,
            next,
        } = client.request(request).await?
        else {
            panic!("no listing")
        };
        left.extend(
            items
                .iter()
                .map(|item| format!("{} to {}: {:?}", item.from, item.to, item.sends)),
        );
        match (more, next) {
            (None, None) => return Ok(left),
            (more, next) => {
                after = more;
                from = next.unwrap_or(from);
            }
        }
    }
}

/// Waits until no entity of either service has anything to do with another one: no message, no pair, at neither end.
async fn quiet(client: &Client, campaign: &str, profiles: &[String]) -> Duration {
    let began = Instant::now();
    loop {
        let mut left = Vec::new();
        for service in ["campaign", "profile"] {
            left.extend(
                pairs_left(client, service)
                    .await
                    .unwrap_or_else(|error| vec![error.to_string()]),
            );
        }
        if left.is_empty() {
            break;
        }
        assert!(
            began.elapsed() < 2 * PATIENCE,
            "{} pairs are left, such as {}",
            left.len(),
            left[0]
        );
        sleep(4 * LOOK).await;
    }
    let took = began.elapsed();
    let entities = profiles.iter().map(|key| ("profile", key.as_str()));
    for (service, key) in entities.chain([("campaign", campaign)]) {
        let view = activities(client, service, key, None).await.expect("an answer");
        assert!(
            view.pairs.is_empty() && view.outstanding == 0,
            "{service}/{key}: {view:?}"
        );
        assert!(view.rejections.is_empty(), "{service}/{key}: {:?}", view.rejections);
    }
    took
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("p-{n:03}")).collect()
}
