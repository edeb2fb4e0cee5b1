//! Removes from each answer what lies outside the caller's scope.
//!
//! A message belongs to its receiver. So a user sees every message to its entities, and nothing of a message to any other entity.
//! The matches have no wildcard: a new answer does not compile until it has its rule.
use std::collections::BTreeSet;

use isx_protocol::access_list::UserScope;
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::EventSource;
use isx_protocol::history::wire::HistoryResponse;
use isx_protocol::id::DIRECTORY_SHARD;
use isx_protocol::inbox::InboxResponse;
use isx_protocol::job::JobResponse;
use isx_protocol::key::Position;
use isx_protocol::operator::Told;
use isx_protocol::request::{Child, NodeStatus, Response};
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::{MapView, ShardDescriptor};
use isx_protocol::waits::Object;

const WHOLE_CLUSTER: &str = "this answer concerns the whole cluster";
/// What a timeline shows in the place of a receiver's key. It is also that of a message to all children.
const HIDDEN_KEY: &str = "*";
/// The action of a refusal, which belongs to the message that it refuses.
const REFUSAL: &str = "refused";

/// The driver calls this on every answer to a user with a scope, after it has added its own parts.
pub fn redact(scope: &UserScope, response: &mut Response) {
    match response {
        Response::Map(map) => redact_map(scope, map),
        Response::Routes(routes) => routes.hints.retain(|hint| is_visible(scope, &hint.shard)),
        Response::Schemas(records) => records.retain(|record| scope.overlaps(&record.schema.service)),
        Response::Status(status) => redact_status(scope, status),
        Response::Inbox(inbox) => redact_inbox(scope, inbox),
        Response::Retained(retained) => redact_retained(scope, retained),
        Response::Written(written) | Response::Request(Some(written)) => {
            written.sent.retain(|sent| scope.reveals(&sent.to))
        }
        Response::Committed(committed) => committed.written.sent.retain(|sent| scope.reveals(&sent.to)),
        Response::History(history) => history
            .messages
            .retain(|trace| scope.reveals(&trace.with) || !trace.sent && trace.action != REFUSAL),
        Response::Pair(pair) => pair.rejections.retain(|refusal| scope.reveals(&refusal.by)),
        Response::Activities(view) => {
            view.pairs.retain(|pair| scope.reveals(&pair.with));
            view.rejections.retain(|refusal| scope.reveals(&refusal.by));
            view.next.iter_mut().for_each(|next| redact_cursor(scope, next));
        }
        Response::ActivitiesListed { items, after, .. } => {
            items.retain(|item| scope.reveals(&item.to));
            after.iter_mut().for_each(|(_, to)| redact_cursor(scope, to));
        }
        Response::Reservations(all) => all.items.retain(|item| scope.reveals(&item.operation.holder)),
        // A shorter list would pass for the last page, and a parent without some children for the whole.
        Response::Children(children) => {
            let is_outside = |child: &Child| {
                child
                    .service
                    .as_ref()
                    .is_some_and(|service| !scope.covers(service, &child.key))
            };
            if children.iter().any(is_outside) {
                *response = forbidden(scope, "the entity has children outside that scope");
            }
        }
        // The text names a child.
        Response::Error(error) if error.code == Code::HasChildren => {
            error.text = "the entity has children, and its schema does not let it leave them behind".to_owned();
        }
        Response::Told(told) => match &mut **told {
            Told::Quotas(status) => {
                status.quotas.bytes.retain(|service, _| scope.covers(service, ""));
                status.used.retain(|service, _| scope.covers(service, ""));
                status.quotas.history.retain(|service, _| scope.overlaps(service));
                status.history.retain(|service, _| scope.covers(service, ""));
                status.history_cuts.clear();
                status.quotas.rates.clear();
            }
            // The request can name only the caller.
            Told::Users(_) => {}
            Told::Plan(_)
            | Told::Rules { .. }
            | Told::Batches(_)
            | Told::Marks(_)
            | Told::Audit(_)
            | Told::Tokens(_)
            | Told::ShardHistory { .. }
            | Told::HttpTokens(_)
            | Told::Events(_)
            | Told::Access(_)
            | Told::Retention(_) => *response = forbidden(scope, WHOLE_CLUSTER),
        },
        // These are about the entities that the request names, and `requests` has checked those.
        Response::Error(_)
        | Response::Entity(_)
        | Response::Listed { .. }
        | Response::Request(None)
        | Response::Ledger(_)
        | Response::Changed(_)
        | Response::MessageOutcome(_)
        | Response::Indexes(_)
        | Response::SchemaRevision(_) => {}
        Response::Job(job) => match &mut **job {
            JobResponse::Plan(plan) => plan.without_history.retain(|service| scope.overlaps(service)),

            JobResponse::Job(_, listed) => listed.retain(|listed| scope.reveals(&listed.entity)),
            JobResponse::Jobs(_) | JobResponse::Found(_) | JobResponse::Judged(_) => {}
        },
        // These name no entity.
        Response::Asked | Response::Signed { .. } | Response::Gateway { .. } | Response::Trust(_) => {}
        // The user may have got its scope while the request was under way.
        Response::Ids { .. }
        | Response::Split { .. }
        | Response::Shard(_)
        | Response::Op(_)
        | Response::Samples(_)
        | Response::Ops(_)
        | Response::Settings(_)
        | Response::Joined(_)
        | Response::Registered(_)
        | Response::Receipts(_)
        | Response::Verified(_)
        | Response::Certificates(_)
        | Response::Metrics(_)
        | Response::Inspected(_)
        | Response::Rebuild { .. }
        | Response::Backup(_)
        | Response::Skipped(_) => *response = forbidden(scope, WHOLE_CLUSTER),
    }
}

fn forbidden(scope: &UserScope, why: &str) -> Response {
    Response::Error(WireError::new(
        Code::Forbidden,
        format!("this user is limited to {scope:.300}: {why}"),
    ))
}

/// Moves a cursor that names a hidden entity to the next prefix of the scope, or to the end of its service.
fn redact_cursor(scope: &UserScope, cursor: &mut Position) {
    if !scope.reveals(cursor) {
        let service = cursor.parts().0;
        let next = scope
            .prefixes(service)
            .map(|prefix| Position::new(service, prefix))
            .find(|start| start > cursor);
        *cursor = next.unwrap_or_else(|| Position::end_of(service));
    }
}

fn redact_inbox(scope: &UserScope, response: &mut InboxResponse) {
    match response {
        InboxResponse::Stats(stats) => stats.retain(|stats| scope.covers(&stats.name.service, "")),
        InboxResponse::Call(_)
        | InboxResponse::Receipt(_)
        | InboxResponse::Flag(_)
        | InboxResponse::View(_)
        | InboxResponse::Listed { .. }
        | InboxResponse::Assignments(_)
        | InboxResponse::EarlyReceipt { .. }
        | InboxResponse::Progress(_)
        | InboxResponse::Turn(_)
        | InboxResponse::Journal(_) => {}
    }
}

fn redact_retained(scope: &UserScope, response: &mut HistoryResponse) {
    match response {
        HistoryResponse::Timeline(timeline) => {
            for event in timeline.entries.iter_mut().map(|entry| &mut entry.event) {
                if let EventSource::Message { from, .. } = &mut event.source
                    && event.action == REFUSAL
                    && !scope.reveals(from)
                {
                    (*from, event.data) = (Position::new(from.parts().0, HIDDEN_KEY), None);
                }
                let is_partial = event.sent.len() < event.sent_total as usize;
                let mut hidden = event.sent.iter_mut().filter(|sent| !scope.reveals(&sent.to)).peekable();
                let hides_any = hidden.peek().is_some();
                for sent in hidden {
                    (sent.to, sent.data) = (Position::new(sent.to.parts().0, HIDDEN_KEY), None);
                }
                if (hides_any || is_partial) && event.may_contain_children() {
                    event.data = None;
                }
            }
        }
        HistoryResponse::Revision(_)
        | HistoryResponse::Removed(_)
        | HistoryResponse::Found(_)
        | HistoryResponse::Versions(..)
        | HistoryResponse::Erased { .. } => {}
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
