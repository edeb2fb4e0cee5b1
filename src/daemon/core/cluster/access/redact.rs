//! Removes other applications from the answers that every client needs.
use std::collections::BTreeSet;

use isx_protocol::access_list::UserScope;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::key::Position;
use isx_protocol::request::Response;
use isx_protocol::schema::{index, rebuild};
use isx_protocol::shard_map::MapView;

/// The driver calls this on every answer to a user with a scope, after it has added its own parts.
pub fn redact(scope: &UserScope, response: &mut Response) {
    match response {
        Response::Map(map) => redact_map(scope, map),
        Response::Schemas(records) => records.retain(|record| scope.overlaps(&record.schema.service)),
        Response::Status(status) => {
            let gateway = status.gateway().map(str::to_owned);
            (status.replicas, status.findings, status.waits, status.counters) = Default::default();
            if let Some(url) = gateway {
                status.set_gateway(&url);
            }
        }
        _ => {}
    }
}

/// The bounds of a shard are keys, or values in an index.
fn redact_map(scope: &UserScope, map: &mut MapView) {
    map.shards
        .retain(|shard| shard.id == DIRECTORY_SHARD || scope.overlaps(shard.range.service()));
    if let Some(next) = map.next.as_mut().filter(|next| !scope.overlaps(next.parts().0)) {
        *next = Position::end_of(next.parts().0);
    }
    let shards = BTreeSet::from_iter(map.shards.iter().map(|shard| shard.id));
    map.leaders.retain(|(shard, ..)| shards.contains(shard));
    map.services.retain(|service| scope.overlaps(&service.name));
    map.dropped.retain(|(service, _)| scope.overlaps(service));
    map.schemas.retain(|schema| scope.overlaps(&schema.service));
    let all = std::mem::take(&mut map.policy);
    let is_own = |name: &String| {
        rebuild::linked_services(name)
            .or(index::parts(name))
            .is_some_and(|(service, _)| scope.overlaps(service))
    };
    map.policy.router = all.router;
    map.policy.unbuilt = all.unbuilt.into_iter().filter(is_own).collect();
}
