//! What became of a write.
use clap::Subcommand;

use crate::command::entity::write::print_written;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::render::shell::command;
use crate::render::text::timestamp;
use crate::{exit, journal};
use isx_protocol::ask;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::CallState;

/// Verbs on requests.
#[derive(Debug, Clone, Subcommand)]
pub enum RequestCommand {
    /// Show whether a write was committed or refused, or is unknown
    Show {
        /// Request id printed by the write
        id: RequestId,
        /// Entity that was written, as SERVICE/KEY, or SERVICE for a post; optional on the machine and account that sent the write
        #[arg(long, value_name = "SERVICE/KEY")]
        of: Option<String>,
    },
}

pub(crate) async fn show(env: &Environment, id: RequestId, of: Option<&str>) -> Ended {
    let noted = journal::find(id);
    let (service, key) = match (of, &noted) {
        (Some(of), _) => match of.split_once('/') {
            Some((service, key)) => (service.to_owned(), key.to_owned()),
            // The key of a post follows from its id.
            None => (of.to_owned(), id.entity_key()),
        },
        (None, Some(entry)) => (entry.service.clone(), entry.key.clone()),
        (None, None) => {
            let message = format!("{id} is not in this account's journal of writes: name the entity it went to");
            return Err(CtlError::new(exit::USAGE, message)
                .next(command!("isxctl request show {} --of SERVICE/KEY", id))
                .next(command!(
                    "isxctl request show {} --of SERVICE       if it was a post",
                    id
                )));
        }
    };
    let client = env.connect().await?;
    let shown = env.recall(&client, (&service, &key), id).await;
    let outcome = client.request(ask::reply(&service, &key, id, 0));
    // The write of a call only queues it.
    if matches!(shown, Ok(Some(_))) && outcome.await.is_ok_and(|state| state != CallState::Unknown) {
        let reply = command!("isxctl entity {} reply {} {}", service, key, id);
        env.say_even_if_quiet(&format!("this write queued a call; for its outcome: {reply}"));
    }
    client.close().await;
    match shown? {
        Some(written) => print_written(env, &service, id, &written, "committed", &Default::default()),
        None => {
            let what = format!("{id} is not committed at {service}/{key}, as far as the entity remembers");
            let mut error = CtlError::new(exit::NOT_FOUND, what).with_committed(Committed::Unknown);
            error.causes.push(match noted {
                Some(entry) => format!(
                    "it was sent at {}; at least ten minutes are remembered",
                    timestamp(entry.sent_ms)
                ),
                None => "at least ten minutes are remembered".to_owned(),
            });
            Err(error.next(format!(
                "repeat the write with --request-id {id}: it has one effect, however often"
            )))
        }
    }
}
