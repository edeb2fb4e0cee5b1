//! `isxctl bench`. It looks at the processor time of the local cluster, if that is what it measures.
mod document;
pub(crate) mod load;
mod measures;
mod own;
mod pool;
mod soak;

use std::path::PathBuf;

use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::{dev, exit, link};
use isx_client::Client;
use isx_client::context::Contexts;
use load::{BenchArgs, Outcome, Services, Workload};

pub(crate) async fn run(env: &Environment, args: &BenchArgs) -> Ended {
    let (is_reserve, is_append) = (args.workload == Workload::Reserve, args.workload == Workload::Append);
    let unfit = [
        ("--service=", is_reserve && args.service.is_some()),
        (
            "--verify",
            (is_reserve || args.workload == Workload::Increment) && args.verify,
        ),
        ("--preload", (is_reserve || is_append) && args.preload),
    ];
    if let Some((flag, _)) = unfit.iter().find(|(_, is_unfit)| *is_unfit) {
        let text = format!(
            "--workload {} takes no {}",
            args.workload.name(),
            flag.trim_end_matches('=')
        );
        return Err(CtlError::new(exit::USAGE, text).next(env.again(&[flag], &[])));
    }
    let (context, local) = place(env)?;
    if local.is_none() {
        let stays = match &args.service {
            Some(service) => format!("on its service {service}, in which everything that is written stays"),
            None => "in a service that is made for it and dropped behind it".to_owned(),
        };
        env.consent(&format!("put load on the cluster of the context `{context}`, {stays}"))?;
    }
    let nodes = local.map_or_else(Vec::new, |directory| dev::nodes(&directory).unwrap_or_default());
    let servers: Vec<i32> = nodes.iter().filter_map(|node| node.pid).collect();
    let client = env.connect().await?;
    let measured = match &args.service {
        Some(service) => {
            link::Services::of(&client.map().await?).find(service)?;
            let services = Services {
                main: service.clone(),
                receivers: "profile".to_owned(),
            };
            measure(env, &client, args, &services, &servers).await
        }
        None => {
            let services = own::new_names();
            let measured = match own::create(env, &client, args, &services).await {
                Ok(()) => measure(env, &client, args, &services, &servers).await,
                Err(error) => Err(error),
            };
            let bar = env.progress(None, "{spinner} {msg}");
            bar.set_message("removing what the load has written");
            let removed = own::remove(&client, args, &services).await;
            bar.finish_and_clear();
            // What it has measured is of more interest than what it has left behind.
            measured.and_then(|outcome| removed.map(|()| outcome))
        }
    };
    judge(&measured?)
}

/// The context's name, and the directory of the local cluster if that is where it leads.
fn place(env: &Environment) -> Result<(String, Option<PathBuf>), CtlError> {
    let path = Contexts::path(|variable| std::env::var(variable).ok())?;
    let contexts = Contexts::read(&path)?;
    let (name, context) = contexts.find(env.global.context.as_deref(), &path)?;
    let local = dev::directory_of(&context);
    Ok((name, local))
}

async fn measure(
    env: &Environment,
    client: &Client,
    args: &BenchArgs,
    services: &Services,
    servers: &[i32],
) -> Result<Outcome, CtlError> {
    let bar = env.progress(Some(args.duration), "{msg} {bar:30} {pos}/{len}  {per_sec}");
    let refused = tokio::select! {
        refused = load::prepare(client, args, services, &bar) => refused,
        _ = tokio::signal::ctrl_c() => {
            let error = CtlError::new(exit::INTERRUPTED, "interrupted before anything was measured");
            return Err(error.with_committed(Committed::Yes));
        }
    };
    let tell = |row: &str| match env.wants_document() {
        true => Ok(()),
        false => bar.suspend(|| env.print(&format!("{row}\n")).map(drop)),
    };
    let mut outcome = load::run(client, args, services, servers, &bar, &tell).await?;
    outcome.refused += refused;
    if env.wants_document() {
        env.print_json(&outcome.json)?;
    } else {
        let counters = client.counters();
        env.print(&outcome.text)?;
        env.say(&format!(
            "client {} retries, {} hedges, {} connections",
            counters.retries, counters.hedges, counters.dials
        ));
    }
    Ok(outcome)
}

/// Numbers of requests that were not taken say nothing about those that are.
fn judge(outcome: &Outcome) -> Ended {
    if outcome.lost > 0 {
        let text = format!("{} writes were not found again as they were acknowledged", outcome.lost);
        return Err(CtlError::new(exit::UNEXPECTED, text));
    }
    if outcome.refused > 0 {
        let mut error = CtlError::new(exit::REFUSED, format!("{} requests of the load", outcome.refused));
        error.causes.extend(outcome.last_error.clone());
        return Err(error.with_committed(Committed::Yes));
    }
    Ok(exit::OK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_load_that_was_refused_has_failed() {
        let outcome = |lost, refused| Outcome {
            text: String::new(),
            json: serde_json::Value::Null,
            lost,
            refused,
            last_error: None,
        };
        let exit = |lost, refused| judge(&outcome(lost, refused)).map_err(|error| error.exit);
        assert_eq!(exit(0, 0), Ok(exit::OK));
        assert_eq!(exit(0, 1), Err(exit::REFUSED));
        assert_eq!(exit(1, 0), Err(exit::UNEXPECTED));
    }
}
