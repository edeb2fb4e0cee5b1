//! Removes other applications from the answers that every client needs.
use std::collections::BTreeSet;

use isx_protocol::access_list::UserScope;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::inbox::InboxResponse;
use isx_protocol::key::Position;
use isx_protocol::operator::Told;
use isx_protocol::request::{NodeStatus, Response};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{MapView, ShardDescriptor};
use isx_protocol::waits::Object;

/// The driver calls this on every answer to a user with a scope, after it has added its own parts.
pub fn redact(scope: &UserScope, response: &mut Response) {
    match response {
        Response::Map(map) => redact_map(scope, map),
        Response::Routes(routes) => routes.hints.retain(|hint| is_visible(scope, &hint.shard)),
        Response::Schemas(records) => records.retain(|record| scope.overlaps(&record.schema.service)),
        Response::Status(status) => redact_status(scope, status),
        Response::Inbox(inbox) => {
            if let InboxResponse::Stats(stats) = &mut **inbox {
                stats.retain(|stats| scope.covers(&stats.name.service, ""));
            }
        }
        Response::Told(told) => {
            if let Told::Quotas(status) = &mut **told {
                status.quotas.bytes.retain(|service, _| scope.covers(service, ""));
                status.used.retain(|service, _| scope.covers(service, ""));
                status.quotas.history.retain(|service, _| scope.overlaps(service));
                status.history.retain(|service, _| scope.covers(service, ""));
                status.quotas.rates.clear();
            }
        }
        _ => {}
    }
}

fn is_visible(scope: &UserScope, shard: &ShardDescriptor) -> bool {
    shard.id == DIRECTORY_SHARD || scope.overlaps(shard.range.service())
}

/// Keeps what explains the state of the user's shards. The figures of a service need all of that service.
fn redact_status(scope: &UserScope, status: &mut NodeStatus) {
    let replicas = &mut status.replicas;
    replicas.retain(|replica| is_visible(scope, &replica.shard));
    replicas
        .iter_mut()
        .for_each(|replica| (replica.deleted, replica.lane) = ((0, 0), 0));
    for replica in replicas
        .iter_mut()
        .filter(|replica| !scope.covers(replica.shard.range.service(), ""))
    {
        (replica.entities, replica.bytes, replica.requests_per_s) = (0, 0, 0);
    }
    let is_visible = |object: &Object| match object {
        Object::Node(_) => true,
        Object::Shard(shard) => replicas.iter().any(|replica| replica.shard.id == *shard),
        Object::Caller(_) => false,
    };
    status.waits.retain(|wait| is_visible(&wait.of));
    for wait in &mut status.waits {
        wait.on.retain(is_visible);
        // It can name the keys of other users.
        wait.detail.clear();
    }
    status.findings.clear();
    status.counters.clear();
    status.observations.clear();
    status.lanes.clear();
    (status.backups, status.timeline) = (Default::default(), None);
}

/// The bounds of a shard are keys, or values in an index.
fn redact_map(scope: &UserScope, map: &mut MapView) {
    map.shards.retain(|shard| is_visible(scope, shard));
    if let Some(next) = map.next.as_mut().filter(|next| !scope.overlaps(next.parts().0)) {
        *next = Position::end_of(next.parts().0);
    }
    let shards = BTreeSet::from_iter(map.shards.iter().map(|shard| shard.id));
    map.leaders.retain(|(shard, ..)| shards.contains(shard));
    map.services.retain(|service| scope.overlaps(&service.name));
    map.dropped.retain(|(service, _)| scope.overlaps(service));
    map.schemas.retain(|schema| scope.overlaps(&schema.service));
    let all = std::mem::take(&mut map.policy);
    let is_own = |derived: &Derived| scope.overlaps(derived.owner());
    map.policy.router = all.router;
    map.policy.unbuilt = all.unbuilt.into_iter().filter(is_own).collect();
}
