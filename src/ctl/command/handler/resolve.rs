//! `handler retry` and `handler skip`.
use std::cell::Cell;

use futures_util::{TryStreamExt, stream};
use serde_json::json;

use super::{Group, parked};
use crate::command::entity::bulk::entities;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::link::handlers::{each_inbox, inbox};
use crate::render::shell::command;
use crate::render::text::counted;
use isx_client::Client;
use isx_protocol::error::Code;
use isx_protocol::inbox::{InboxSummary, InboxWrite, LIST_MAX, Selection};

const ENTITIES_IN_FLIGHT: usize = 64;
/// One write takes parked messages until it has this many bytes.
const WRITE_BYTES: u64 = 4 << 20;
/// The most that a message adds to the bytes that its inbox counts: its error, origin and trace.
const OVERHEAD_BYTES: u64 = 3 << 10;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Retry,
    Skip,
    /// Skips waiting messages too.
    Clear,
}

struct Job<'a> {
    client: &'a Client,
    group: &'a Group,
    verb: Verb,
    /// The messages that are done, and their entities.
    done: Cell<(u64, u64)>,
}

pub(super) async fn run(env: &Environment, client: &Client, group: &Group, verb: Verb) -> Ended {
    let job = Job {
        client,
        group,
        verb,
        done: Cell::default(),
    };
    let (target, dry_run) = (&group.target, env.global.dry_run);
    if verb == Verb::Clear && target.handler.is_some() {
        let error = CtlError::new(
            exit::USAGE,
            "--all takes a service, because it skips the messages of all handlers",
        );
        return Err(error.next(command!("isxctl handler skip {} --all --dry-run", target.service)));
    }
    let found = job.find().await?;
    let mut counts = (found.iter().map(|inbox| job.selected(inbox)).sum(), found.len() as u64);
    let amount =
        |(messages, keys): (u64, u64)| format!("{} of {}", counted(messages as usize, "message"), entities(keys));
    let past = if verb == Verb::Retry { "retried" } else { "skipped" };
    if let Some(first) = found.first() {
        // A dry run of one write shows a missing right, or a wrong id.
        if env.only_tries() && !job.write(&first.key).await? && group.key.is_some() {
            return Err(job.not_found(&first.key));
        }
        if verb != Verb::Retry {
            env.consent(&format!("{target}: skip {}", amount(counts)))?;
        }
    }
    if !dry_run {
        let ended = tokio::select! {
            ended = job.resolve_all(env, &found) => ended,
            _ = tokio::signal::ctrl_c() => Err(CtlError::new(exit::INTERRUPTED, "interrupted")),
        };
        counts = job.done.get();
        match (ended, &group.key) {
            (Err(error), _) if counts.0 == 0 => return Err(error),
            (Err(cause), _) => {
                let code = if cause.exit == exit::INTERRUPTED {
                    cause.exit
                } else {
                    exit::PARTLY
                };
                let mut error = CtlError::new(
                    code,
                    format!("{target}: stopped after it {past} at least {}", amount(counts)),
                );
                error.causes.push(cause.message);
                return Err(error.with_committed(Committed::Yes).next(env.again(&[], &[])));
            }
            (Ok(()), Some(key)) if counts.0 == 0 => return Err(job.not_found(key)),
            (Ok(()), _) => {}
        }
    }
    let document = json!({
        "schema": "isx.handler.resolved/1", "service": target.service, "handler": target.handler,
        "action": if verb == Verb::Retry { "retry" } else { "skip" }, "messages": counts.0, "entities": counts.1, "dryRun": dry_run,
    });
    env.print_either(
        &document,
        &match counts {
            (0, _) if verb == Verb::Clear => format!("{target}   no messages\n"),
            (0, _) => format!("{target}   no parked messages\n"),
            _ => format!(
                "{target}   {} {}{past}\n",
                amount(counts),
                if dry_run { "would be " } else { "" }
            ),
        },
    )
}

impl Job<'_> {
    async fn find(&self) -> Result<Vec<InboxSummary>, CtlError> {
        let Group {
            target, key, prefix, ..
        } = self.group;
        let Some(key) = key else {
            let prefix = prefix.as_deref().unwrap_or_default();
            if self.verb != Verb::Clear {
                return parked::find(self.client, target, prefix).await;
            }
            target.check_declared(self.client).await?;
            let mut found = Vec::new();
            let keep = |inbox: InboxSummary| {
                found.extend((self.selected(&inbox) > 0).then_some(inbox));
                true
            };
            each_inbox(self.client, (&target.service, prefix), false, keep).await?;
            return Ok(found);
        };
        if let Some(inbox) = self.read(key).await? {
            return Ok(vec![inbox]);
        }
        target.check_declared(self.client).await?;
        Err(self.not_found(key))
    }

    fn not_found(&self, key: &str) -> CtlError {
        let service = &self.group.target.service;
        let error = CtlError::new(exit::NOT_FOUND, format!("{service}/{key} has no such parked message"));
        error.next(command!("isxctl entity {} inbox {}", service, key))
    }

    /// `None` if the inbox has no selected message.
    async fn read(&self, key: &str) -> Result<Option<InboxSummary>, CtlError> {
        let view = inbox(self.client, &self.group.target.service, key, 0).await?;
        Ok(view.summary.filter(|inbox| self.selected(inbox) > 0))
    }

    /// How many of the inbox's messages the writes will take. Only the write can judge an id.
    fn selected(&self, inbox: &InboxSummary) -> u64 {
        if self.group.id.is_some() {
            return 1;
        }
        if self.verb == Verb::Clear {
            return inbox.handlers.iter().map(|count| count.waiting + count.parked).sum();
        }
        let target = &self.group.target;
        let backs_off = inbox
            .front
            .iter()
            .any(|front| front.failures > 0 && !front.is_parked && target.includes(&front.handler));
        target.parked_in(inbox) + u64::from(backs_off && self.verb == Verb::Retry)
    }

    /// Returns false if no message matched.
    async fn write(&self, key: &str) -> Result<bool, CtlError> {
        let Group { target, id, .. } = self.group;
        let selection = Selection {
            handler: target.handler.clone(),
            id: id.map(|id| id.0),
        };
        let write = match self.verb {
            Verb::Retry => InboxWrite::Retry(selection),
            // The node fills in the operator's name.
            Verb::Skip => InboxWrite::Skip {
                selection,
                by: String::new(),
            },
            Verb::Clear => InboxWrite::Clear { by: String::new() },
        };
        match self.client.change(&target.service, key, write.into()).await {
            Err(error) if error.wire().is_some_and(|error| error.code == Code::NoSuchMessage) => Ok(false),
            written => Ok(written.map(|_| true)?),
        }
    }

    async fn resolve_all(&self, env: &Environment, found: &[InboxSummary]) -> Result<(), CtlError> {
        let bar = &env.progress(Some(found.len() as u64), "{wide_bar} {pos}/{len} entities  eta {eta}");
        let resolve = |inbox| async move { self.resolve(inbox).await.map(|()| bar.inc(1)) };
        let ended = stream::iter(found.iter().map(Ok))
            .try_for_each_concurrent(ENTITIES_IN_FLIGHT, resolve)
            .await;
        bar.finish_and_clear();
        ended
    }

    /// A write does not return a count. So the inbox is read just before it, and also after it if one write may not take everything.
    async fn resolve(&self, listed: &InboxSummary) -> Result<(), CtlError> {
        let (key, wanted, mut total) = (&listed.key, self.selected(listed), 0);
        let mut next = self.read(key).await?;
        // The bound ends the loop even if retried messages are parked again.
        while let Some(inbox) = next.take().filter(|_| total < wanted) {
            if !self.write(key).await? {
                break;
            }
            let before = self.selected(&inbox);
            let is_large = before > LIST_MAX.into() || inbox.bytes + before * OVERHEAD_BYTES >= WRITE_BYTES;
            if before > 1 && (is_large || self.verb == Verb::Clear) {
                next = self.read(key).await?;
            }
            // The write took at least one, whatever has been parked since.
            let taken = before
                .saturating_sub(next.as_ref().map_or(0, |inbox| self.selected(inbox)))
                .max(1);
            let (messages, keys) = self.done.get();
            self.done.set((messages + taken, keys + u64::from(total == 0)));
            total += taken;
        }
        Ok(())
    }
}
