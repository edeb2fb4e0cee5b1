//! What a user with a scope may request. Any request that is not named here is refused.
use isx_protocol::access_list::UserScope;
use isx_protocol::change::prefix_range;
use isx_protocol::commit::Commit;
use isx_protocol::job::Work;
use isx_protocol::key::{KeyOrder, Position};
use isx_protocol::operator::Question;
use isx_protocol::request::{Change, Request, Write};
use isx_protocol::schema::index;
use isx_protocol::shard_map::ShardMap;
use isx_protocol::target::Target;
use isx_protocol::trust::TrustStep;
use std::borrow::Cow;

/// The error continues the sentence that names the scope.
pub(super) type Checked = Result<(), String>;

/// Returns the request's write, whose content is still to be checked.
pub(super) fn check<'r>(
    user: &str,
    scope: &UserScope,
    request: &'r Request,
    map: &ShardMap,
) -> Result<Option<Cow<'r, Write>>, String> {
    match request {
        Request::Write { write, .. } => {
            return check_write(scope, write).map(|()| Some(Cow::Borrowed(write)));
        }
        // The directory checks the keys of a job, and shows a user only its own jobs.
        Request::Job(job) => {
            if let Some(write) = job.work().and_then(Work::write) {
                if let Change::Commit(commit) = &write.change {
                    check_commit(scope, commit)?;
                }
                return Ok(Some(Cow::Owned(write)));
            }
        }
        Request::JobScan(scan) => range(scope, &scan.from, &scan.to, map)?,
        Request::JobBatch(batch) => {
            for (service, key) in batch.items.iter().map(|item| item.entity.parts()) {
                match isx_protocol::schema::index::parts(service) {
                    Some((owner, _)) => whole(scope, owner)?,
                    None => entity(scope, &Position::new(service, key.unwrap_or_default()))?,
                }
            }
        }
        Request::ShowPair { with, .. } | Request::Activities { with: Some(with), .. } if !scope.reveals(with) => {
            entity(scope, with)?
        }
        Request::Get { .. }
        | Request::History { .. }
        | Request::Retained { .. }
        | Request::Children { .. }
        | Request::ShowPair { .. }
        | Request::Activities { .. }
        | Request::ShowRequest { .. }
        | Request::Reservations { .. }
        | Request::Inbox { .. }
        | Request::MessageOutcome { .. }
            if let Target::Position(position) = request.target() =>
        {
            entity(scope, &position)?
        }
        Request::Pull { pull, .. } => pull.handlers.iter().try_for_each(|name| whole(scope, &name.service))?,
        Request::ListInboxes { from, to, .. } | Request::List { from, to, .. } | Request::Ledger { from, to, .. } => {
            range(scope, from, to, map)?
        }
        Request::ListActivities { from, to, after, .. } => {
            range(scope, from, to, map)?;
            // The scan starts there, whatever `from` is.
            if let Some((sender, _)) = after.as_ref().filter(|(sender, _)| sender != from) {
                let order = if map.is_hashed(from.parts().0) {
                    KeyOrder::Hashed
                } else {
                    KeyOrder::Ordered
                };
                range(scope, &order.place(sender.clone()), &order.place(to.clone()), map)?;
            }
        }
        Request::SearchHistory(search) => range(scope, &search.from, &search.to, map)?,
        Request::Changes { ranges, .. } => ranges
            .iter()
            .try_for_each(|since| range(scope, &since.range.start, &since.range.end, map))?,
        Request::ShowSchemas { service: Some(service) }
        | Request::ShowIndexes { service }
        | Request::SchemaRevision { service, .. }
            if !scope.overlaps(service) =>
        {
            whole(scope, service)?
        }
        // Clients need these to find shards, schemas and gateways. The answers are redacted.
        Request::Map
        | Request::MapFrom { .. }
        | Request::Routes(_)
        | Request::SchemaRevision { .. }
        | Request::StatusOf(_)
        | Request::ShowSchemas { .. }
        | Request::ShowIndexes { .. }
        | Request::Gateway => {}
        // A team watches its own handlers and quotas. These answers are redacted too.
        Request::HandlerStats(_) | Request::Question(Question::Quotas) => {}
        // Renewing its own certificate.
        Request::SignCertificate { user: None, .. } | Request::Trust(TrustStep::Show) => {}
        Request::Question(Question::Users { name: Some(name) }) if name == user => {}
        _ => return Err("this request concerns the whole cluster".to_owned()),
    }
    Ok(None)
}

fn check_write(scope: &UserScope, write: &Write) -> Checked {
    // The caller does not choose the key of a post, and a reindex can name the entries of any entity.
    if write.key.is_empty() || matches!(write.change, Change::Post(_) | Change::Reindex { .. }) {
        whole(scope, &write.service)?;
    }
    entity(scope, &Position::new(&write.service, &write.key))?;
    match &write.change {
        Change::Send { to, .. } => to.iter().try_for_each(|to| entity(scope, to)),
        Change::Commit(commit) => check_commit(scope, commit),
        // Only a worker, which has all of the service, may claim that a message is handled.
        Change::Inbox(change) if change.as_results().is_some() || change.as_turn().is_some() => {
            whole(scope, &write.service)?;
            change.commits().try_for_each(|commit| check_commit(scope, commit))
        }
        Change::Tentative(step) => entity(scope, step.holder()),
        Change::Activity { with, .. } => entity(scope, with),
        Change::Put(_)
        | Change::PutFor { .. }
        | Change::PutUntil { .. }
        | Change::Post(_)
        | Change::Patch(_)
        | Change::Delete
        | Change::Reinstate(_)
        | Change::Inbox(_)
        | Change::Reindex { .. } => Ok(()),
    }
}

pub(super) fn check_commit(scope: &UserScope, commit: &Commit) -> Checked {
    commit.receivers().try_for_each(|to| entity(scope, to))
}

fn entity(scope: &UserScope, entity: &Position) -> Checked {
    scope
        .contains(entity)
        .then_some(())
        .ok_or_else(|| format!("{:.200} is outside that scope", entity.to_string()))
}

fn whole(scope: &UserScope, service: &str) -> Checked {
    match index::parts(service) {
        _ if scope.covers(service, "") => Ok(()),
        Some((indexed, _)) => Err(format!("an index needs all of {indexed:.100}")),
        None if scope.overlaps(service) => Err(format!("this needs all of {service}")),
        None => Err(format!("{service:.100} is outside that scope")),
    }
}

/// A range must lie within one grant. Filtering a wider one would still reveal keys, in the positions where its pages end.
fn range(scope: &UserScope, from: &Position, to: &Position, map: &ShardMap) -> Checked {
    let service = from.parts().0;
    let is_entity = !from.is_hashed() || KeyOrder::Hashed.place(from.name()) == *from;
    if is_entity && *to == from.successor() {
        return entity(scope, from);
    }
    // Between two keys of a hashed service lie keys with any prefix.
    let is_ordered = map
        .find(from)
        .is_some_and(|shard| shard.range.order() == KeyOrder::Ordered);
    let prefixes = scope.prefixes(service).filter(|prefix| is_ordered || prefix.is_empty());
    if prefixes
        .map(|prefix| prefix_range(service, prefix))
        .any(|granted| granted.start <= *from && *to <= granted.end)
    {
        return Ok(());
    }
    if !is_ordered || !scope.overlaps(service) {
        whole(scope, service)?;
    }
    Err(format!(
        "this range of {service} is wider than that; request one of those prefixes"
    ))
}
