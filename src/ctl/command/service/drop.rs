//! `service drop`.
use std::time::{Duration, Instant};

use serde_json::json;

use crate::command::activity::{ledger, list};
use crate::command::entity::bulk::{Selection, entities};
use crate::command::schema::records;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::link::Services;
use crate::render::shell::command;
use crate::render::text::{counted, named, now_ms};
use crate::screen::waiting;
use isx_client::{Client, ClientError, ListQuery};
use isx_protocol::activity::{ActivityFilter, ActivityItem};
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::request::Request;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::schema::index;
use isx_protocol::shard_map::{MapView, ServiceInfo};

/// The messages of deleted entities have this long to arrive, and their sessions to end, unless `--timeout` is longer.
const DRAINS_WITHIN: Duration = Duration::from_secs(120);

pub(crate) async fn drop(env: &Environment, name: &str, with_data: bool, dry_run: bool) -> Ended {
    if index::parts(name).is_some() {
        let text = format!("{name} is an index and goes another way");
        return Err(CtlError::new(exit::USAGE, text).next(command!("isxctl index drop {}", name)));
    }
    let client = env.connect().await?;
    let ended = if with_data {
        drop_with_data(env, &client, name, dry_run).await
    } else {
        drop_with(env, &client, name, dry_run).await
    };
    client.close().await;
    ended
}

async fn drop_with(env: &Environment, client: &Client, name: &str, dry_run: bool) -> Ended {
    let map = client.map().await?;
    let services = Services::of(&map);
    let service = services.find(name)?;
    // Do not ask for consent to a drop that would be refused.
    ask_drop(client, service, true).await?;
    if dry_run {
        try_closing(client, &map, name).await?;
    } else {
        env.type_name(&format!("drop service {name} for good"), name)?;
        ask_drop(client, service, false).await?;
        until_dropped(client, service, env.global.timeout).await?;
    }
    if env.wants_document() {
        return env.print_json(&json!({"schema": "isx.service.drop/1", "service": name, "dryRun": dry_run}));
    }
    if dry_run {
        return env.print(&format!("{name}   can be dropped\n"));
    }
    env.print(&format!("{name}   dropped, with its schema and its shards\n"))
}

async fn drop_with_data(env: &Environment, client: &Client, name: &str, dry_run: bool) -> Ended {
    let map = client.map().await?;
    let services = Services::of(&map);
    let service = services.find(name)?;
    for dropped in indexes_of(&map, name).chain([service]) {
        check_other_blockers(client, dropped).await?;
    }
    if indexes_of(&map, name).next().is_some() {
        clear_schema(client, name, true).await?;
    }
    check_reservations(client, name).await?;
    check_parked(client, &map, name).await?;
    let selection = Selection {
        client,
        service: name,
        prefix: "",
    };
    let mut count = selection.count().await?;
    let messages = match selection.count_inbox_messages().await? {
        0 => String::new(),
        messages => format!(" and {} in their inboxes", counted(messages, "message")),
    };
    // The service's own frozen shards have blocked the drop above.
    if let Some(shard) = map.shards.iter().find(|shard| shard.is_frozen(now_ms())) {
        env.say_even_if_quiet(&format!(
            "warning: {} of {} is frozen; if {name} sends messages there, the drop deletes the data but cannot finish",
            shard.id,
            shard.range.service()
        ));
    }
    if !dry_run {
        env.type_name(
            &format!("drop service {name} and its {}{messages} for good", entities(count)),
            name,
        )?;
        count = selection.delete(env, count).await?;
        let dropping = async {
            // After the deletes, so that no timer fills an inbox again.
            while selection.clear_inboxes().await? {}
            drop_emptied(env, client, &map, service).await
        };
        let dropped = tokio::select! {
            dropped = dropping => dropped,
            _ = tokio::signal::ctrl_c() => Err(CtlError::new(exit::INTERRUPTED, "interrupted after deleting the entities")),
        };
        dropped.map_err(|mut error| {
            if error.exit != exit::INTERRUPTED {
                error.exit = exit::PARTLY;
            }
            error.causes.push(format!(
                "the drop deleted {} of {name}, and has not finished",
                entities(count)
            ));
            error.with_committed(Committed::Yes).next(env.again(&[], &[]))
        })?;
    }
    if env.wants_document() {
        return env.print_json(
            &json!({"schema": "isx.service.drop/1", "service": name, "deleted": count, "dryRun": dry_run}),
        );
    }
    let verb = if dry_run { "can be dropped" } else { "dropped" };
    env.print(&format!("{name}   {verb}, with {}{messages}\n", entities(count)))
}

pub(super) fn indexes_of<'a>(map: &'a MapView, name: &'a str) -> impl Iterator<Item = &'a ServiceInfo> {
    let services = map.services.iter();
    services.filter(move |other| index::parts(&other.name).is_some_and(|(owner, _)| owner == name))
}

/// A parked pair never ends, so the shards at both ends would refuse to close after all entities were deleted.
async fn check_parked(client: &Client, map: &MapView, name: &str) -> Result<(), CtlError> {
    for sender in map.services.iter().filter(|sender| sender.dropping.is_none()) {
        let mut parked = None;
        let mut keep_first = |item: ActivityItem| {
            parked = Some(item).filter(|item| [&item.from, &item.to].iter().any(|end| end.parts().0 == name));
            parked.is_none()
        };
        let (start, end) = (Position::new(&sender.name, ""), Position::end_of(&sender.name));
        list::walk(client, start, &end, ActivityFilter::Parked, &mut keep_first).await?;
        if let Some((from, to)) = parked.map(|item| (named(&item.from), named(&item.to))) {
            let text = format!("service {name} can't be dropped: the messages from {from} to {to} are parked");
            return Err(CtlError::new(exit::REFUSED, text).next(command!("isxctl activity show {} {}", from, to)));
        }
    }
    Ok(())
}

/// Fails for what would prevent the drop even after the entities, the indexes and their declarations are gone.
pub(crate) async fn check_other_blockers(client: &Client, service: &ServiceInfo) -> Result<(), CtlError> {
    let owner = index::parts(&service.name).map(|(owner, _)| owner);
    match client.request(drop_request(service, true)).await {
        Err(ClientError::Refused(mut error)) if !error.blockers.is_empty() => {
            error.blockers.retain(|blocker| match blocker.code.as_str() {
                "NOT_EMPTY" | "HAS_INDEX" => false,
                "NAMED_BY_SCHEMA" => owner != Some(&blocker.object),
                _ => true,
            });
            error.text = format!("service {} can't be dropped", service.name);
            if error.blockers.is_empty() {
                Ok(())
            } else {
                Err(ClientError::Refused(error).into())
            }
        }
        other => Ok(other.map(|_| ())?),
    }
}

/// An entity with open reservations refuses its delete, which would leave the service half empty.
async fn check_reservations(client: &Client, name: &str) -> Result<(), CtlError> {
    let open = ledger::pages(client, Position::new(name, ""), Position::end_of(name)).await?;
    let Some(holder) = open.items.first().map(|item| named(&item.holder)) else {
        return Ok(());
    };
    let text = format!("service {name} can't be dropped: {holder} has open reservations");
    Err(CtlError::new(exit::REFUSED, text).next(command!("isxctl activity ledger --of {}", holder)))
}

async fn drop_emptied(
    env: &Environment,
    client: &Client,
    map: &MapView,
    service: &ServiceInfo,
) -> Result<(), CtlError> {
    let (name, limit) = (service.name.as_str(), env.global.timeout.max(DRAINS_WITHIN));
    until_drained(client, name, limit).await?;
    let indexes: Vec<&ServiceInfo> = indexes_of(map, name).collect();
    // A delete leaves its entries in an index that the schema no longer declares.
    for index in &indexes {
        if crate::command::index::clear(env, client, &index.name).await? > 0 {
            until_drained(client, name, limit).await?;
        }
    }
    if !indexes.is_empty() {
        clear_schema(client, name, false).await?;
    }
    for service in indexes.into_iter().chain([service]) {
        ask_drop(client, service, false).await?;
        until_dropped(client, service, limit).await?;
    }
    Ok(())
}

async fn until_drained(client: &Client, name: &str, limit: Duration) -> Result<(), CtlError> {
    waiting::wait_for("the messages of the deleted entities");
    let deadline = Instant::now() + limit;
    while let Err(error) = try_closing(client, &client.map().await?, name).await {
        let first = ListQuery {
            service: name.to_owned(),
            limit: 1,
            ..ListQuery::default()
        };
        if let Some(item) = client.list(&first).await?.items.first() {
            return Err(CtlError::new(
                exit::PARTLY,
                format!("{name}/{} was written meanwhile: stop the service's writers", item.key),
            ));
        }
        if Instant::now() >= deadline {
            return Err(error);
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}

/// An index can be dropped only when no schema declares it.
async fn clear_schema(client: &Client, name: &str, dry_run: bool) -> Result<(), CtlError> {
    let expected = records(client, Some(name))
        .await?
        .iter()
        .map(|record| record.schema.version)
        .max()
        .unwrap_or(0);
    let schemas = vec![NewSchema {
        service: name.to_owned(),
        text: format!("service = \"{name}\"\n"),
        expected,
    }];
    crate::command::schema::set_schemas(
        client,
        isx_protocol::ask::set_schemas(schemas, true, "service drop --with-data".to_owned(), dry_run),
    )
    .await?;
    Ok(())
}

/// The directory sees only live entities. A shard also refuses for what deleted ones have left behind.
async fn try_closing(client: &Client, map: &MapView, name: &str) -> Result<(), CtlError> {
    for shard in map.shards.iter().filter(|shard| shard.range.service() == name) {
        client.request(Request::TryClose { shard: shard.id }).await?;
    }
    Ok(())
}

pub(crate) async fn ask_drop(client: &Client, service: &ServiceInfo, dry_run: bool) -> Result<(), CtlError> {
    match client.request(drop_request(service, dry_run)).await {
        // If the answer is slow, the client asks again, and is told that the service no longer exists.
        Err(error @ ClientError::Undecided { .. }) => match client.map().await {
            Ok(map) if has_drop_begun(&map.services, service) => Ok(()),
            _ => Err(error.into()),
        },
        answer => Ok(answer.map(|_| ())?),
    }
}

/// Also true if the drop has ended. A drop that is given up renumbers the service, which [`until_dropped`] reports.
fn has_drop_begun(services: &[ServiceInfo], service: &ServiceInfo) -> bool {
    let known = services.iter().find(|known| known.name == service.name);
    known.is_none_or(|known| known.number != service.number || known.dropping.is_some())
}

fn drop_request(service: &ServiceInfo, dry_run: bool) -> Request {
    Request::DropService {
        name: service.name.clone(),
        number: service.number,
        dry_run,
        id: RequestId::random(),
    }
}

fn again(name: &str) -> String {
    match index::parts(name) {
        Some(_) => command!("isxctl index drop {}", name),
        None => command!("isxctl service drop {} --dry-run", name),
    }
}

/// Waits for the end of a drop that has begun.
pub(crate) async fn until_dropped(client: &Client, service: &ServiceInfo, limit: Duration) -> Result<(), CtlError> {
    let deadline = Instant::now() + limit;
    let name = &service.name;
    while Instant::now() < deadline {
        let map = client.map().await?;
        match map.services.iter().find(|known| known.name == *name) {
            Some(known) if known.number == service.number => {}
            Some(known) if !known.kept_because.is_empty() => {
                let mut error = CtlError::new(exit::REFUSED, format!("service {name} was not dropped"));
                error.causes.push(known.kept_because.clone());
                return Err(error.next(again(name)));
            }
            // Its name is in use again.
            Some(_) | None => return Ok(()),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let error = CtlError::new(exit::PARTLY, format!("service {name} is still being dropped"));
    Err(error
        .with_committed(Committed::Unknown)
        .next(command!("isxctl service show {}", name)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unchanged_service_leaves_a_drop_undecided() {
        let service = |number, dropping| ServiceInfo {
            name: "a".to_owned(),
            replicas: 1,
            presplit: 1,
            sizes: Default::default(),
            number,
            dropping,
            kept_because: String::new(),
        };
        let asked = service(1, None);
        assert!(!has_drop_begun(&[service(1, None)], &asked));
        assert!(has_drop_begun(&[service(1, Some(2))], &asked));
        assert!(has_drop_begun(&[service(3, None)], &asked));
        assert!(has_drop_begun(&[], &asked));
    }
}
