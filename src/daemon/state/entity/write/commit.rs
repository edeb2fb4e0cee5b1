//! What a draft decided becomes rows: the head's new version, timers, the entity's other rows, messages.
use bytes::Bytes;

use super::context::Noted;
use super::context::{Context, Delta};
use super::draft::{Draft, Lasts};
use crate::entity::document::head::{Expiry, SchemaMark};
use crate::entity::document::past;
use crate::entity::document::subject::{Subject, next_version};
use crate::entity::messages::message::{Outgoing, PairNews, ParkNews, tally_row};
use crate::entity::messages::outbox;
use crate::entity::timers::{schedule, timer};
use crate::rows::{State, StateError};
use isx_protocol::activity::Sent;
use isx_protocol::change::{How, Version};

use crate::entity::document::lineage::Predecessor;
use crate::entity::handlers::{cancel, workflow};
use crate::entity::messages::broadcast;
use crate::entity::pools::tentative;
use crate::history::row::Reversal;
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;

/// All that a draft decided, without its hold on the rows.
pub(crate) struct Decided {
    document: Option<Option<Bytes>>,
    rows: Vec<(Bytes, Option<Bytes>)>,
    pairs: Vec<PairNews>,
    lasts: Lasts,
    sends: Vec<Outgoing>,
    broadcasts: Vec<(String, Outgoing)>,
    links_old_child: bool,
    parked: Vec<ParkNews>,
    schema: Option<SchemaMark>,
    opened: Vec<(Position, i32)>,
    timers: Vec<(Bytes, Option<u64>)>,
    depth: u8,
    /// Whether a delete has to remove the messages of timers from the inbox. A handler's results do that themselves.
    clears_inbox: bool,
    has_effect: bool,
    reinstates: Option<u64>,
    spent: Vec<(String, i64)>,
}

impl Draft<'_> {
    pub(crate) fn decided(self) -> Decided {
        Decided {
            document: self.document,
            rows: self.rows.into_iter().collect(),
            pairs: self.pairs,
            lasts: self.lasts,
            sends: self.sends,
            broadcasts: self.broadcasts,
            links_old_child: self.links_old_child,
            parked: self.parked,
            schema: self.schema,
            opened: self.opened,
            timers: self.timers,
            depth: self.depth,
            clears_inbox: self.level.has_lasting_timers() && !self.is_handler,
            has_effect: (self.has_effect || self.is_handler) && !self.is_run,
            reinstates: self.reinstates,
            spent: self.spent,
        }
    }
}

impl Subject {
    /// Makes the change.
    pub fn commit(
        &mut self,
        decided: Decided,
        how: How,
        request: Option<RequestId>,
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) -> Result<Vec<Sent>, StateError> {
        let deletes_entity =
            decided.document == Some(None) && isx_protocol::schema::index::parts(self.position.parts().0).is_none();
        let sends = (decided.sends.iter()).chain(decided.broadcasts.iter().map(|(_, sent)| sent));
        let mut entry = delta.history.begin(self, &decided.document, sends, state)?;
        let keeps_lineage =
            self.level.keeps_lineage() && isx_protocol::schema::index::parts(self.position.parts().0).is_none();
        if let Some(entry) = entry.as_mut().filter(|_| keeps_lineage && decided.document.is_some()) {
            let timers = schedule::list_row(&self.position);
            let replaces_timers = deletes_entity || decided.rows.iter().any(|(row, _)| *row == timers);
            let timers = replaces_timers
                .then(|| schedule::before_change(&self.position, deletes_entity, state))
                .transpose()?;
            entry.note_reversal(Reversal {
                has_effect: decided.has_effect,
                timers,
            });
        }
        if keeps_lineage
            && self.head.version > 0
            && !self.head.exists
            && decided.reinstates.is_none()
            && matches!(decided.document, Some(Some(_)))
        {
            let (session, reservation) = (self.head.sessions, tentative::last_number(&self.position, state)?);
            self.head.lineage.predecessor = (session > 0).then(|| Predecessor {
                session,
                reservation,
                boundaries: Vec::new(),
            });
        }
        if let Some(document) = decided.document {
            // A watcher that follows the entity's changes would not hear of this one.
            assert!(
                context.change_at >= self.head.changed_at,
                "{} changes at place {} of {}, and did so before at {}",
                self.position,
                context.change_at,
                context.shard,
                self.head.changed_at
            );
            let floors = self.floors;
            let head = self.head_mut();
            if head.version > 0 {
                past::keep_current(head);
            }
            head.version = next_version(head.version, context.change_at, floors);
            head.updated_ms = context.wall_ms;
            head.changed_at = context.change_at;
            head.exists = document.is_some();
            head.document = document.unwrap_or_default();
            let expires = match (head.exists, decided.lasts) {
                (true, Lasts::AsBefore) => head.expires,
                (true, Lasts::For(ttl_ms)) => Some(Expiry {
                    due_ms: context.shard_time_ms.saturating_add(ttl_ms),
                    wall_ms: context.wall_ms.saturating_add(ttl_ms),
                }),
                _ => None,
            };
            let old = std::mem::replace(&mut head.expires, expires);
            head.schema = decided.schema.unwrap_or_default();
            head.how = how;
            if keeps_lineage {
                let (version, lineage) = (head.version, &mut head.lineage);
                lineage.effect = decided
                    .has_effect
                    .then_some((version, context.wall_ms))
                    .or(lineage.effect);
                if let Some(target) = decided.reinstates.filter(|_| head.exists) {
                    lineage.spent.retain(|(delete, ..)| *delete <= target);
                }
                decided
                    .spent
                    .into_iter()
                    .for_each(|(pool, amount)| lineage.note_spent(version, pool, amount));
            }
            let change = Version {
                request,
                ..past::current(head)
            };
            delta.changes.push(Noted {
                at: context.change_at,
                position: self.position.clone(),
                version: change.version,
                deleted: !self.head.exists,
                wall_ms: context.wall_ms,
                cause: change.cause(),
            });
            if expires != old {
                let due_ms = expires.map(|expires| expires.due_ms);
                timer::set(&self.position, timer::of_entity(), due_ms, state, delta);
            }
        }
        for (what, due_ms) in decided.timers {
            timer::set(&self.position, what, due_ms, state, delta);
        }
        let links = if decided.links_old_child {
            &[]
        } else {
            &decided.rows[..]
        };
        let owed = broadcast::catch_up(&self.position, links, &decided.sends, state)?;
        let tally = tally_row(&self.position);
        let has_tally = decided.rows.iter().any(|(row, _)| *row == tally);
        delta.pairs.extend(decided.pairs);
        delta.parked.extend(decided.parked);
        for (row, value) in decided.rows {
            state.put(row, value);
        }
        if deletes_entity {
            schedule::clear(&self.position, state, delta)?;
            if decided.clears_inbox {
                cancel::timers_of(self, context, state, delta)?;
            }
        }
        if has_tally {
            outbox::note_kept(&self.position, state, delta)?;
        }
        broadcast::send_owed(self, owed, context, state, delta)?;
        let mut sent = outbox::send(self, decided.sends, decided.depth, context, state, delta)?;
        sent.extend(broadcast::begin(
            &self.position,
            decided.broadcasts,
            decided.depth,
            context,
            state,
            delta,
        )?);
        for (to, more) in decided.opened {
            outbox::count_open(&self.position, to, more, state, delta)?;
        }
        if let Some(entry) = entry {
            entry.finish(self, &sent, context, state, delta);
        }
        // The schema does not tell: a run stays a run after its service has stopped being a workflow.
        if deletes_entity && self.level.runs_workflows() {
            workflow::deleted(self, context, state, delta)?;
        }
        Ok(sent)
    }
}
