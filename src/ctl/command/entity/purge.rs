//! Deletes all entities with a prefix. Each is an ordinary delete, so cascades, indexes and watchers see it.
use futures_util::{StreamExt, stream};
use serde_json::json;

use super::children::schema_of;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::link::handlers::each_inbox;
use crate::render::shell::command;
use crate::render::text::counted;
use isx_client::{Client, ClientError, ListQuery};
use isx_protocol::error::Code;
use isx_protocol::inbox::{InboxSummary, InboxWrite, LIST_MAX};
use isx_protocol::schema::OnDelete;

const DELETES_IN_FLIGHT: usize = 256;
const PAGE_KEYS: u32 = 4_096;

/// The entities of a service whose keys start with a prefix.
pub(crate) struct Selection<'a> {
    pub(crate) client: &'a Client,
    pub(crate) service: &'a str,
    pub(crate) prefix: &'a str,
}

#[derive(Default)]
pub(crate) struct Count {
    pub(crate) entities: u64,
    /// How many of those that were tried refuse their delete, and the first refusal.
    refusing: Option<(u64, ClientError)>,
}

pub(crate) fn entities(count: u64) -> String {
    format!("{count} {}", if count == 1 { "entity" } else { "entities" })
}

pub(super) async fn run(env: &Environment, service: &str, prefix: &str) -> Ended {
    let client = env.connect().await?;
    let selection = Selection {
        client: &client,
        service,
        prefix,
    };
    let deleted = async {
        selection.check_direct_writes().await?;
        selection.check_inboxes().await?;
        let schema = schema_of(&client, service).await?;
        let may_refuse = schema.is_some_and(|schema| !schema.pools.is_empty() || !schema.children.is_empty());
        let Count {
            entities: count,
            refusing,
        } = selection.count(env, may_refuse).await?;
        if let Some((refusing, first)) = refusing {
            let text = format!("{refusing} of {} would refuse the delete", entities(count));
            let mut error = CtlError::new(exit::PARTLY, text);
            error
                .causes
                .push(first.wire().map_or_else(|| first.to_string(), ToString::to_string));
            if env.global.dry_run {
                return Err(error);
            }
            env.say_even_if_quiet(&format!("warning: {}: {}", error.message, error.causes[0]));
        }
        if count == 0 && prefix.ends_with('*') {
            env.say("--prefix takes plain text: leave out the `*`");
        }
        if count > 0 {
            selection.warn_of_cascades(env).await?;
        }
        if count == 0 || env.global.dry_run {
            return Ok(count);
        }
        env.consent(&format!("delete {} of {service}/{prefix}*", entities(count)))?;
        selection.delete(env, count).await
    }
    .await;
    client.close().await;
    let (deleted, dry_run) = (deleted?, env.global.dry_run);
    if env.wants_document() {
        return env.print_json(&json!({"schema": "isx.deleted/1", "service": service, "prefix": prefix, "deleted": deleted, "dryRun": dry_run}));
    }
    let verb = if dry_run { "would be deleted" } else { "deleted" };
    env.print(&format!("{service}/{prefix}*   {} {verb}\n", entities(deleted)))
}

impl Selection<'_> {
    /// Refuses a schema that would make every delete fail.
    pub(crate) async fn check_direct_writes(&self) -> Result<(), CtlError> {
        let service = self.service;
        let schema = schema_of(self.client, service).await?;
        if schema.is_some_and(|schema| !schema.allows_direct_writes() && schema.workflow().is_none()) {
            let text = format!("cannot delete entities of {service}: its schema has `direct_writes = false`");
            let error = CtlError::new(exit::REFUSED, text).next(command!("isxctl schema show {}", service));
            return Err(error.next("apply the schema without that line, or call a handler that deletes"));
        }
        Ok(())
    }

    /// Refuses to discard work that handlers still have to do.
    async fn check_inboxes(&self) -> Result<(), CtlError> {
        let service = self.service;
        let schema = schema_of(self.client, service).await?;
        if schema.is_none_or(|schema| schema.handlers().next().is_none()) {
            return Ok(());
        }
        let mut first = None;
        let keep_first = |inbox: InboxSummary| {
            first = Some(inbox);
            false
        };
        each_inbox(self.client, (service, self.prefix), false, keep_first).await?;
        let Some(InboxSummary { key, messages, .. }) = first else {
            return Ok(());
        };
        let count = counted(messages as usize, "message");
        let text = format!("cannot delete entities of {service}: {service}/{key} has {count} in its inbox");
        Err(CtlError::new(exit::REFUSED, text)
            .next(command!("isxctl handler list {}", service))
            .next(command!("isxctl handler skip {} --all --dry-run", service)))
    }

    /// Refuses the messages in the first inboxes. Returns whether it took any.
    pub(crate) async fn clear_inboxes(&self) -> Result<bool, CtlError> {
        let mut keys = Vec::new();
        let keep = |inbox: InboxSummary| {
            keys.push(inbox.key);
            keys.len() < LIST_MAX as usize
        };
        each_inbox(self.client, (self.service, self.prefix), false, keep).await?;
        let clear = |key| {
            self.client
                .change(self.service, key, InboxWrite::Clear { by: String::new() }.into())
        };
        let mut outcomes = stream::iter(keys.iter().map(String::as_str))
            .map(clear)
            .buffer_unordered(DELETES_IN_FLIGHT);
        let mut took_any = false;
        while let Some(outcome) = outcomes.next().await {
            match outcome {
                Ok(_) => took_any = true,
                Err(error) if error.wire().is_some_and(|error| error.code == Code::NoSuchMessage) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(took_any)
    }

    /// Counts the entities. Before consent it also tries to delete one, which shows a missing right, or with `tries_all` each of them.
    pub(crate) async fn count(&self, env: &Environment, tries_all: bool) -> Result<Count, CtlError> {
        let (bar, mut count) = (
            env.progress(None, "counting {spinner} {pos} entities"),
            Count::default(),
        );
        let counted = self
            .each_page(async |keys| {
                let tried = match (env.only_tries(), tries_all) {
                    (false, _) => 0,
                    (true, false) => usize::from(count.entities == 0),
                    (true, true) => keys.len(),
                };
                let mut outcomes = stream::iter(keys.iter().take(tried))
                    .map(|key| self.delete_one(key))
                    .buffered(DELETES_IN_FLIGHT);
                while let Some(outcome) = outcomes.next().await {
                    if let Outcome::Refused(error) = outcome? {
                        count.refusing.get_or_insert((0, error)).0 += 1;
                    }
                }
                count.entities += keys.len() as u64;
                bar.set_position(count.entities);
                Ok(())
            })
            .await;
        bar.finish_and_clear();
        Ok(counted.map(|()| count)?)
    }

    pub(crate) async fn count_inbox_messages(&self) -> Result<usize, CtlError> {
        let mut messages = 0;
        let add = |inbox: InboxSummary| {
            messages += inbox.messages as usize;
            true
        };
        each_inbox(self.client, (self.service, self.prefix), false, add).await?;
        Ok(messages)
    }

    async fn warn_of_cascades(&self, env: &Environment) -> Result<(), CtlError> {
        let schema = schema_of(self.client, self.service).await?;
        for relation in schema.iter().flat_map(|schema| &schema.children) {
            if relation.on_delete == OnDelete::Cascade {
                env.say_even_if_quiet(&format!(
                    "this also deletes their children in {}, which are not counted",
                    relation.service
                ));
            }
        }
        Ok(())
    }

    /// Returns how many it has deleted. An entity that refuses does not stop the others.
    pub(crate) async fn delete(&self, env: &Environment, expected: u64) -> Result<u64, CtlError> {
        let bar = env.progress(Some(expected), "delete {wide_bar} {pos}/{len}  {per_sec}  eta {eta}");
        let (mut deleted, mut kept, mut refusal) = (0, 0, None);
        let deleting = self.each_page(async |keys| {
            let mut outcomes = stream::iter(&keys)
                .map(|key| self.delete_one(key))
                .buffer_unordered(DELETES_IN_FLIGHT);
            while let Some(outcome) = outcomes.next().await {
                match outcome? {
                    Outcome::Deleted => deleted += 1,
                    Outcome::Gone => {}
                    Outcome::Refused(error) => (kept, refusal) = (kept + 1, refusal.take().or(Some(error))),
                }
                bar.inc(1);
            }
            Ok(())
        });
        let ended = tokio::select! { ended = deleting => Some(ended), _ = tokio::signal::ctrl_c() => None };
        bar.finish_and_clear();
        let Some(ended) = ended else {
            let text = format!(
                "interrupted after deleting at least {} of {expected}",
                entities(deleted)
            );
            return Err(CtlError::new(exit::INTERRUPTED, text)
                .with_committed(Committed::Unknown)
                .next(env.again(&[], &[])));
        };
        let committed = match (deleted, &ended) {
            (1.., _) => Committed::Yes,
            (0, Ok(())) => Committed::No,
            (0, Err(_)) => Committed::Unknown,
        };
        let (text, cause) = match (ended, refusal) {
            (Ok(()), None) => return Ok(deleted),
            (Ok(()), Some(error)) => (
                format!("deleted {}, and {kept} refused the delete", entities(deleted)),
                error,
            ),
            (Err(error), _) => (
                format!("stopped after deleting at least {} of {expected}", entities(deleted)),
                error,
            ),
        };
        let mut error = CtlError::new(exit::PARTLY, text).with_committed(committed);
        error
            .causes
            .push(cause.wire().map_or_else(|| cause.to_string(), ToString::to_string));
        Err(error.next(env.again(&[], &[])))
    }

    async fn delete_one(&self, key: &str) -> Result<Outcome, ClientError> {
        let Err(error) = self.client.delete(self.service, key).await else {
            return Ok(Outcome::Deleted);
        };
        match error.wire().map(|error| error.code) {
            Some(Code::NotFound) => Ok(Outcome::Gone),
            Some(Code::HasChildren | Code::PoolInUse | Code::OutboxFull | Code::TooLarge) => {
                Ok(Outcome::Refused(error))
            }
            _ => Err(error),
        }
    }

    async fn each_page(
        &self,
        mut visit: impl AsyncFnMut(Vec<String>) -> Result<(), ClientError>,
    ) -> Result<(), ClientError> {
        let mut query = ListQuery {
            service: self.service.to_owned(),
            prefix: self.prefix.to_owned(),
            limit: PAGE_KEYS,
            ..ListQuery::default()
        };
        loop {
            let page = self.client.list(&query).await?;
            visit(page.items.into_iter().map(|item| item.key).collect()).await?;
            query.resume = page.next;
            if query.resume.is_none() {
                return Ok(());
            }
        }
    }
}

enum Outcome {
    Deleted,
    /// A cascade, an expiry or another client was first.
    Gone,
    Refused(ClientError),
}
