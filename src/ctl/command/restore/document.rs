//! Compares one entity of a backup with the live cluster, and writes it back.
use bytes::Bytes;

use isx_client::ClientError;
use isx_protocol::ask::{self, Ask};
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, Proof};
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{InboxView, LIST_MAX, Origin};
use isx_protocol::key::Position;
use isx_protocol::request::{ACTIVITY_ITEMS_MAX, Change, Condition, Write};
use isx_protocol::schema::{Document, Schema};
use isx_protocol::tentative::Stage;
use isx_protocol::timer::{Schedule, reason_prefix};
use isx_state::entity::timers::schedule::{NamedTimer, Stage as TimerStage};

use super::actions::{Actions, Attachment, EARLY_TIMER};
use super::parents::Parents;
use super::timers::{self, TimerCounts};
use crate::backup::Link;
use crate::error::CtlError;
use crate::link::handlers::inbox;
use crate::render::text::now_ms;

/// An entity as a backup or its history has it.
pub(crate) struct Saved {
    pub(super) key: String,
    pub(super) document: Bytes,
    pub(super) expires_ms: Option<u64>,
    /// The confirmed amount of each pool. A delete clears it, and without it a spent budget could be spent again.
    pub(crate) spent: Vec<(String, i64)>,
    pub(crate) timers: Vec<NamedTimer>,
    /// Messages for it waited in its inbox, or were parked by itself. They are not restored, because they may have been handled since.
    pub(super) had_inbox: bool,
}

impl Saved {
    pub(crate) fn new(key: &str, document: Bytes, expires_ms: Option<u64>) -> Self {
        Self {
            key: key.to_owned(),
            document,
            expires_ms,
            spent: Vec::new(),
            timers: Vec::new(),
            had_inbox: false,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Missing,
    Changed,
    /// Changed, but `--only-missing` leaves it.
    Kept,
    Same,
    Expired,
    /// It has open reservations, or messages that wait.
    Reserved,
    Refused,
    /// The actions that it has triggered may leave it or its children different from the backup. It also has another verdict.
    Unsettled,
}

pub(super) struct Outcome {
    pub(super) verdict: Verdict,
    pub(super) detail: String,
    /// The messages that the write sends, other than index entries.
    pub(super) messages: usize,
    pub(super) timers: TimerCounts,
    /// The detail of [`Verdict::Unsettled`].
    pub(super) unsettled: Option<String>,
}

#[derive(Clone, Copy)]
pub(super) struct Restorer<'a> {
    pub(super) link: &'a Link,
    pub(super) service: &'a str,
    pub(super) exists: bool,
    pub(super) schema: Option<&'a Schema>,
    pub(super) actions: Actions<'a>,
    /// Whether its schema has actions for children that the restore also covers.
    pub(super) acts_on_children: bool,
    /// The backup's time. Unit: ms since 1970.
    pub(super) cut_ms: u64,
    /// False for a copy in another service, which gets only the timers that its own schema declares.
    pub(super) restores_timers: bool,
    pub(super) only_missing: bool,
    pub(super) is_plan: bool,
}

impl Restorer<'_> {
    async fn ask<T>(&self, request: Ask<T>) -> Result<T, ClientError> {
        self.link.client.request_within(request, self.link.patience).await
    }

    pub(super) async fn restore(&self, saved: &Saved, parents: &Parents) -> Result<Outcome, CtlError> {
        let mut outcome = self.write(saved, parents).await?;
        if self.acts_on_children && outcome.timers.overdue > 0 {
            outcome.unsettled.get_or_insert(EARLY_TIMER.to_owned());
        }
        // Its children are compared only when its actions have reached them. Even an unchanged entity can pass on its parent's action.
        if self.acts_on_children
            && !self.is_plan
            && let Some(why) = self.actions.outstanding(self.service, &saved.key).await?
        {
            let why = format!("{why}, which may change its children; repeat the command later");
            outcome.unsettled.get_or_insert(why);
        }
        Ok(outcome)
    }

    async fn write(&self, saved: &Saved, parents: &Parents) -> Result<Outcome, CtlError> {
        let plain = |verdict, detail: &str| {
            Ok(Outcome {
                verdict,
                detail: detail.to_owned(),
                messages: 0,
                timers: TimerCounts::default(),
                unsettled: None,
            })
        };
        let (service, key) = (self.service.to_owned(), saved.key.clone());
        if saved.expires_ms.is_some_and(|ends_ms| ends_ms <= now_ms() + 1_000) {
            return plain(Verdict::Expired, "");
        }
        if !self.exists {
            return plain(Verdict::Missing, "");
        }
        let live = self.ask(ask::get(&service, &key)).await?;
        let current = live.as_ref().map(|live| live.document.clone());
        let (verdict, condition, detail) = match live {
            None => (Verdict::Missing, Condition::IfAbsent, String::new()),
            Some(live) if live.document == saved.document && lasts_as_saved(live.expires_ms, saved.expires_ms) => {
                return plain(Verdict::Same, "");
            }
            Some(_) if self.only_missing => return plain(Verdict::Kept, ""),
            Some(_) if self.has_reservations(&key).await? => {
                return plain(Verdict::Reserved, "it has open reservations");
            }
            Some(live) => (
                Verdict::Changed,
                Condition::IfVersion(live.version),
                differing_fields(&live.document, &saved.document),
            ),
        };
        if let Some(parent) = parents.deleted(&self.link.client, &saved.document).await? {
            let why = format!("its parent {parent} is deleted, and would delete it; restore the parent first");
            return plain(Verdict::Refused, &why);
        }
        let repeated =
            (self.actions).repeated_timer((&service, &key), current.as_deref(), &saved.document, self.cut_ms);
        if let Some(why) = repeated.await? {
            return plain(Verdict::Refused, &why);
        }
        // A missing entity is restored whatever waits for it. Otherwise a handler would create it anew, without its state.
        let live = match verdict {
            Verdict::Changed => inbox(&self.link.client, &service, &key, 0).await?,
            _ => InboxView::default(),
        };
        if live.summary.is_some() {
            return plain(Verdict::Reserved, "it has messages in its inbox");
        }
        let (parts, timers) = match self.restores_timers {
            true => match self.without_pending(&key, &saved.timers).await? {
                Ok(saved) => timers::restore(&saved, &live.timers, self.schema),
                Err(why) => return plain(Verdict::Reserved, why),
            },
            false => timers::keep_fired(&saved.timers, self.schema),
        };
        let write = Write {
            service,
            key,
            id: RequestId::random(),
            condition,
            change: change(saved, verdict == Verdict::Missing, parts),
        };
        match self
            .ask(if self.is_plan {
                ask::try_write(write)
            } else {
                ask::write(write, None)
            })
            .await
        {
            Ok(isx_protocol::commit::Committed { written, .. }) => {
                let attachment = match self.is_plan {
                    true => Attachment::Intact,
                    false => self.actions.finish_attaching(self.service, saved, &written).await?,
                };
                let (more, unsettled) = match attachment {
                    Attachment::Intact => (0, None),
                    Attachment::Rewritten(again) => (again.sent.len(), None),
                    Attachment::Unsettled(why) => (0, Some(why)),
                };
                Ok(Outcome {
                    verdict,
                    detail,
                    messages: written.sent.len() + more,
                    timers,
                    unsettled,
                })
            }
            Err(ClientError::Refused(error)) if error.code == Code::Exists && self.only_missing => {
                plain(Verdict::Kept, "")
            }
            Err(ClientError::Refused(error))
                if error.code.proof() == Proof::Never || error.code == Code::BadRequest =>
            {
                plain(Verdict::Refused, &error.text)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Marks the timers whose messages still exist as fired, because those messages would repeat them. The error says why that
    /// cannot be decided.
    async fn without_pending(
        &self,
        key: &str,
        saved: &[NamedTimer],
    ) -> Result<Result<Vec<NamedTimer>, &'static str>, CtlError> {
        let overdue = |named: &NamedTimer| match (named.stage, &named.timer.schedule) {
            (TimerStage::Due(due_ms), Schedule::At(_) | Schedule::After(_)) if due_ms <= now_ms() => Some(due_ms),
            _ => None,
        };
        let mut saved = saved.to_vec();
        if saved.iter().all(|named| overdue(named).is_none()) {
            return Ok(Ok(saved));
        }
        let own = Some(Position::new(self.service, key));
        let view = self
            .ask(ask::activities(self.service, key, own, None, ACTIVITY_ITEMS_MAX))
            .await?;
        // The view does not say whether an outstanding message is a timer's that was retried.
        if !view.messages.is_empty() {
            return Ok(Err("it has outstanding messages to itself"));
        }
        let sends = view.pairs.iter().flat_map(|pair| &pair.sends);
        if sends.map(|sends| sends.parked as usize).sum::<usize>() > view.parked.len() {
            return Ok(Err("too many messages of its timers are parked"));
        }
        let queued = inbox(&self.link.client, self.service, key, LIST_MAX).await?.messages;
        saved.retain_mut(|named| {
            if let Some(due_ms) = overdue(named) {
                let (name, prefix) = (named.timer.name.clone(), reason_prefix(&named.timer.name, due_ms));
                let origin = Origin::Timer { name, due_ms };
                if view.parked.iter().any(|parked| parked.reason.starts_with(&prefix))
                    || queued.iter().any(|message| message.origin == origin)
                {
                    named.stage = TimerStage::Fired;
                }
            }
            named.is_declared || named.stage != TimerStage::Fired
        });
        Ok(Ok(saved))
    }

    async fn has_reservations(&self, key: &str) -> Result<bool, CtlError> {
        let from = Position::new(self.service, key);
        let held = self
            .ask(ask::ledger(from.clone(), from.successor(), Bytes::new(), 1))
            .await?;
        let requested = self.ask(ask::reservations(self.service, key, Vec::new())).await?;
        Ok(held.pools.iter().any(|pool| pool.open > 0)
            || requested
                .items
                .iter()
                .any(|known| !matches!(known.operation.stage, Stage::Ended(_))))
    }
}

/// `timers` has the parts that restore those.
pub(crate) fn change(saved: &Saved, was_deleted: bool, timers: Commit) -> Change {
    let document = saved.document.clone();
    let spent = saved.spent.iter().filter(|_| was_deleted);
    let parts = spent.fold(timers, |commit, (resource, confirmed)| {
        commit.reset(resource, *confirmed)
    });
    match saved.expires_ms {
        _ if !parts.parts().is_empty() => Change::Commit(
            saved
                .expires_ms
                .into_iter()
                .fold(parts.put(document), Commit::expire_at_ms),
        ),
        Some(ends_ms) => Change::PutUntil { document, ends_ms },
        None => Change::Put(document),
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
