//! The services that `isxctl bench` makes for its load, and drops behind it: it touches no other service's entities.
use crate::render::shell::command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;
use tokio::task::JoinSet;

use super::load::{BenchArgs, Services, Workload};
use crate::command::schema::apply_text;
use crate::command::service::create::{Order, cuts, hashed_cuts, make};
use crate::command::service::drop::{ask_drop, until_dropped};
use crate::environment::Environment;
use crate::error::{Committed, CtlError};
use crate::exit;
use isx_client::{Client, ListQuery};
use isx_protocol::id::RequestId;
use isx_protocol::schema::bundle::NewSchema;
use isx_protocol::shard_map::Membership;

/// Services for a load that names none: new ones with unused names.
pub(super) fn new_names() -> Services {
    let key = RequestId::fresh().entity_key().to_lowercase();
    let main = format!("bench-{}", &key[..8]);
    Services {
        receivers: format!("{main}-receivers"),
        main,
    }
}

/// Those of the services that the load needs.
fn wanted<'a>(args: &BenchArgs, services: &'a Services) -> Vec<&'a str> {
    match args.workload {
        Workload::Activity | Workload::Reserve => vec![&services.main, &services.receivers],
        Workload::Put | Workload::Get | Workload::Mix | Workload::Append | Workload::Increment => vec![&services.main],
    }
}

/// Makes the services, with three copies of each shard where there are as many nodes.
pub(super) async fn create(
    env: &Environment,
    client: &Client,
    args: &BenchArgs,
    services: &Services,
) -> Result<(), CtlError> {
    let nodes = client.map().await?.nodes;
    let members = nodes
        .iter()
        .filter(|node| node.membership == Membership::Active)
        .count();
    let replicas = if members < 3 { 1 } else { 3 };
    for service in wanted(args, services) {
        let cuts = match args.key_order {
            Order::Ordered => cuts(service, args.presplit, Vec::new()),
            Order::Hashed => hashed_cuts(service, args.presplit),
        };
        make(client, service, replicas, cuts, false).await?;
    }
    if args.workload == Workload::Reserve {
        let new = NewSchema {
            service: services.receivers.clone(),
            text: super::pool::schema(&services.receivers),
            expected: 0,
        };
        apply_text(env, client, new, "isxctl bench".to_owned()).await?;
    }
    Ok(())
}

/// Deletes what is in the services and drops them. Messages may be under way for a while, and nodes be down that the load was to
/// survive: it tries again until the time is over.
pub(super) async fn remove(client: &Client, args: &BenchArgs, services: &Services) -> Result<(), CtlError> {
    // How long it takes to delete everything depends on how much there is.
    let mut deadline = None;
    for service in wanted(args, services) {
        loop {
            let Err(error) = remove_one(client, service).await else {
                break;
            };
            if Instant::now() > *deadline.get_or_insert_with(|| Instant::now() + REMOVE_WITHIN) {
                let mut this = CtlError::new(
                    exit::PARTLY,
                    format!("the service {service} of this load is still there"),
                );
                this.causes.push(error.message);
                return Err(this
                    .with_committed(Committed::Yes)
                    .next(command!("isxctl entity {} list", service))
                    .next(command!("isxctl service drop {}   when it is empty", service)));
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }
    Ok(())
}

/// How long services may take to be dropped when they are empty.
const REMOVE_WITHIN: Duration = Duration::from_secs(120);
/// Entities that are deleted at the same time.
const DELETES_IN_FLIGHT: usize = 256;

async fn remove_one(client: &Client, service: &str) -> Result<(), CtlError> {
    let map = client.map().await?;
    let Some(info) = map.services.iter().find(|info| info.name == service) else {
        return Ok(());
    };
    let permits = Arc::new(Semaphore::new(DELETES_IN_FLIGHT));
    let mut query = ListQuery {
        service: service.to_owned(),
        ..ListQuery::default()
    };
    loop {
        let page = client.list(&query).await?;
        let mut deletes = JoinSet::new();
        for item in page.items {
            let permit = permits.clone().acquire_owned().await;
            let (client, service) = (client.clone(), service.to_owned());
            deletes.spawn(async move {
                let _permit = permit;
                client.delete(&service, &item.key).await
            });
        }
        while let Some(ended) = deletes.join_next().await {
            if let Ok(deleted) = ended {
                deleted?;
            }
        }
        query.resume = page.next;
        if query.resume.is_none() {
            break;
        }
    }
    ask_drop(client, info, false).await?;
    until_dropped(client, info, client.timeout()).await
}

#[cfg(test)]
mod tests {
    use isx_protocol::key::check_service;

    use super::*;

    #[test]
    fn its_services_have_names_of_their_own() {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..100 {
            let Services { main, receivers } = new_names();
            for name in [main, receivers] {
                check_service(&name).unwrap_or_else(|error| panic!("{name}: {error}"));
                assert!(seen.insert(name));
            }
        }
    }
}
