//! Compares one entity of a backup with the live cluster, and puts it back.
use super::parents::Parents;
use crate::backup::Link;
use crate::error::CtlError;
use crate::render::text::now_ms;
use bytes::Bytes;
use isx_client::ClientError;
use isx_protocol::ask::{self, Ask};
use isx_protocol::error::{Code, Proof};
use isx_protocol::inbox::InboxView;
use isx_protocol::key::Position;
use isx_protocol::reinstate::{Saved, Stage};
use isx_protocol::request::{Change, Condition, Write};
use isx_protocol::schema::Document;
use isx_protocol::tentative;

/// An entity as a backup has it.
pub(super) struct Stored {
    pub(super) key: String,
    pub(super) state: Saved,
    /// Messages for it waited in its inbox, or were parked by itself. They are not restored, because they may have been handled since.
    pub(super) had_inbox: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Missing,
    Changed,
    /// Changed, but `--only-missing` leaves it.
    Kept,
    Same,
    Expired,
    /// It has had an outside effect since the backup, or has open reservations or messages that wait.
    Reserved,
    Refused,
    /// It was put back without the messages that waited for it in the backup. It also has another verdict.
    Unsettled,
}

#[derive(Clone, Copy)]
pub(super) struct Restorer<'a> {
    pub(super) link: &'a Link,
    pub(super) service: &'a str,
    pub(super) exists: bool,
    /// A copy in another service gets only the timers that its own schema declares.
    pub(super) is_copy: bool,
    /// That service has no schema, so the copy is only a document.
    pub(super) is_plain_copy: bool,
    pub(super) only_missing: bool,
    pub(super) is_plan: bool,
}

impl Restorer<'_> {
    async fn ask<T>(&self, request: Ask<T>) -> Result<T, ClientError> {
        self.link.client.request_within(request, self.link.patience).await
    }

    /// Whether it holds or has requested a reservation that is still open.
    async fn has_reservations(&self, key: &str) -> Result<bool, ClientError> {
        let from = Position::new(self.service, key);
        let held = self
            .ask(ask::ledger(from.clone(), from.successor(), Bytes::new(), 1))
            .await?;
        let requested = self.ask(ask::reservations(self.service, key, Vec::new())).await?;
        Ok(held.pools.iter().any(|pool| pool.open > 0)
            || requested
                .items
                .iter()
                .any(|known| !matches!(known.operation.stage, tentative::Stage::Ended(_))))
    }

    /// Returns the verdict and its detail.
    pub(super) async fn restore(
        &self,
        Stored { key, state, .. }: &Stored,
        parents: &Parents,
    ) -> Result<(Verdict, String), CtlError> {
        let plain = |verdict, detail: &str| Ok((verdict, detail.to_owned()));
        if state.expires_ms.is_some_and(|ends_ms| ends_ms <= now_ms() + 1_000) {
            return plain(Verdict::Expired, "");
        } else if !self.exists {
            return plain(Verdict::Missing, "");
        }
        let (verdict, condition, detail) = match self.ask(ask::get(self.service, key)).await? {
            None => (Verdict::Missing, Condition::IfAbsent, String::new()),
            Some(live) if live.document == state.document && lasts_as_saved(live.expires_ms, state.expires_ms) => {
                return plain(Verdict::Same, "");
            }
            Some(_) if self.only_missing => return plain(Verdict::Kept, ""),
            Some(_) if !state.is_forced && self.has_reservations(key).await? => {
                return plain(Verdict::Reserved, "it has open reservations");
            }
            Some(live) => (
                Verdict::Changed,
                Condition::IfVersion(live.version),
                differing_fields(&live.document, &state.document),
            ),
        };
        // A missing entity is restored whatever waits for it. Otherwise a handler would create it anew, without its state.
        if verdict == Verdict::Changed
            && matches!(
                self.ask(ask::inbox(self.service, key, 0)).await?,
                InboxView { summary: Some(_), .. }
            )
        {
            return plain(Verdict::Reserved, "it has messages in its inbox");
        }
        let mut state = state.clone();
        if let Err(parent) = parents.leave_deleted(&self.link.client, &mut state.document).await? {
            return plain(
                Verdict::Refused,
                &format!("its parent {parent} is deleted; restore the parent first"),
            );
        }
        state
            .extras
            .timers
            .retain(|saved| !self.is_copy || saved.is_declared && saved.stage == Stage::Fired);
        let change = match (self.is_plain_copy, state.expires_ms) {
            (false, _) => Change::Reinstate(Box::new(state)),
            (true, None) => Change::Put(state.document),
            (true, Some(ends_ms)) => Change::PutUntil {
                document: state.document,
                ends_ms,
            },
        };
        let write = Write {
            condition,
            ..Write::new(self.service, key, change)
        };
        match self
            .ask(if self.is_plan {
                ask::try_write(write)
            } else {
                ask::write(write, None)
            })
            .await
        {
            Ok(_) => Ok((verdict, detail)),
            Err(ClientError::Refused(error)) => match error.code {
                Code::Exists if self.only_missing => plain(Verdict::Kept, ""),
                Code::ConditionFailed => plain(
                    Verdict::Reserved,
                    &format!("{}; --force restores it anyway", error.text),
                ),
                Code::PoolInUse => plain(Verdict::Reserved, &error.text),
                code if code.proof() == Proof::Never || code == Code::BadRequest => {
                    plain(Verdict::Refused, &error.text)
                }
                _ => Err(ClientError::Refused(error).into()),
            },
            Err(error) => Err(error.into()),
        }
    }
}

/// A live expiry can be later than the saved one without a write, because a shard's clock stops during an outage.
fn lasts_as_saved(live_ms: Option<u64>, saved_ms: Option<u64>) -> bool {
    const CLOCK_SKEW_MS: u64 = 5_000;
    match (live_ms, saved_ms) {
        (Some(live_ms), Some(saved_ms)) => live_ms + CLOCK_SKEW_MS >= saved_ms,
        _ => live_ms == saved_ms,
    }
}

fn differing_fields(live: &[u8], saved: &[u8]) -> String {
    let [live, saved] = [live, saved].map(|json| Document::parse(json).unwrap_or_else(|_| Document::empty()));
    let names = live.fields().chain(saved.fields()).map(|(name, _)| name);
    let names = std::collections::BTreeSet::from_iter(names.filter(|name| live.field(name) != saved.field(name)));
    match names.is_empty() {
        true => "differs in its expiry or its formatting".to_owned(),
        false => format!("differs in {:.200}", Vec::from_iter(names).join(", ")),
    }
}
