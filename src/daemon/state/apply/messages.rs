//! Applies messages at their receivers, acknowledgements at their senders, and timers.
use super::{Applier, Consequence};
use crate::entity::messages::message::Acknowledgement;
use crate::entity::messages::{inbox, outbox};
use crate::entity::timers::due;
use crate::entity::timers::schedule::{self, Tick};
use crate::entity::timers::timer::{Timer, of_broadcast};
use crate::entity::write::context::Delta;
use crate::knobs;
use crate::marks::{Mark, reached};
use crate::rows::StateError;
use crate::shape::{freeze, seal};
use isx_protocol::parcel::{Content, Parcel, Receipt};
use isx_protocol::request::Response;

impl<'e> Applier<'_, 'e, '_> {
    /// Answers with one receipt for each parcel, in their order.
    pub(super) fn deliver(&mut self, parcels: &'e [Parcel]) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_sealed().or_else(|| self.refuse_if_frozen()) {
            return Ok(refusal);
        }
        // The floor depends on the log alone, and not on which marks exist: a replay can meet newer rows.
        for parcel in parcels {
            if let Content::Close { bound } = parcel.content
                && self.shard.shard.range.contains(&parcel.to)
            {
                self.shard.revoke_tickets(bound);
            }
        }
        let (rules, mut delta) = (self.judge()?, Delta::default());
        let (mut receipts, mut all) = (Vec::with_capacity(parcels.len()), Vec::with_capacity(parcels.len()));
        for parcel in parcels {
            if !self.shard.shard.range.contains(&parcel.to) {
                reached(Mark::ParcelBehindSplit);
                receipts.push((parcel.slot, Receipt::Elsewhere(None)));
                continue;
            }
            if self.is_full() {
                receipts.push((parcel.slot, Receipt::Crowded));
                continue;
            }
            let context = self.shard.context(&parcel.to, self.entry.payload.wall_ms);
            // In a replay, a half that was split off later may already have newer rows from a snapshot, and a higher floor.
            if self.host.others.hold(&parcel.to) {
                receipts.push((parcel.slot, Receipt::Later));
                continue;
            }
            delta.history.is_on = self.shard.keeps_history();
            let delivered = inbox::deliver(parcel, context, &rules, self.rows, &mut delta)?;
            receipts.push((parcel.slot, delivered.receipt.clone()));
            all.push((parcel, delivered));
        }
        self.report(Consequence::Delivered(all));
        self.record(delta);
        Ok(Response::Receipts(receipts))
    }

    /// A frozen shard takes acknowledgements, because what its entities have sent is still delivered.
    pub(super) fn acknowledge(&mut self, all: &[Acknowledgement]) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_sealed() {
            return Ok(refusal);
        }
        let mut delta = Delta::default();
        for known in all.iter().filter(|known| self.shard.shard.range.contains(&known.from)) {
            if self.is_full() {
                // The leader acknowledges the rest again before long.
                break;
            }
            outbox::acknowledge(known, self.level(), self.rows, &mut delta)?;
        }
        self.record(delta);
        Ok(Response::Receipts(Vec::new()))
    }

    /// Fires timers of the shard's clock.
    pub(super) fn fire(&mut self, timers: &[Timer]) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_sealed().or_else(|| self.refuse_if_frozen()) {
            return Ok(refusal);
        }
        let (rules, mut delta) = (self.judge()?, Delta::default());
        for due in timers {
            if !self.shard.shard.range.contains(&due.entity) {
                continue;
            }
            if self.is_full() {
                // The rest is still set, and due.
                break;
            }
            // One entry may have the timers of many parents. The others stay due.
            if due.what == of_broadcast() && delta.pairs.len() >= 2 * knobs::broadcast_page() {
                continue;
            }
            let context = self.shard.context(&due.entity, self.entry.payload.wall_ms);
            delta.history.is_on = self.records(&due.entity);
            due::fire(due, context, &rules, self.rows, &mut delta)?;
        }
        Ok(self.fired(delta))
    }

    /// Fires timers of the wall clock.
    pub(super) fn tick(&mut self, ticks: &[Tick]) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_sealed().or_else(|| self.refuse_if_frozen()) {
            return Ok(refusal);
        }
        let (rules, mut delta) = (self.judge()?, Delta::default());
        for tick in ticks {
            if self.shard.shard.range.contains(&tick.due.entity) && !self.is_full() {
                let context = self.shard.context(&tick.due.entity, self.entry.payload.wall_ms);
                delta.history.is_on = self.records(&tick.due.entity);
                schedule::fire((&tick.due, Some(tick)), context, &rules, self.rows, &mut delta)?;
            }
        }
        Ok(self.fired(delta))
    }

    fn fired(&mut self, delta: Delta) -> Response {
        self.record(delta);
        self.report(Consequence::TimersFired);
        Response::Receipts(Vec::new())
    }

    pub(super) fn refuse_if_sealed(&self) -> Option<Response> {
        let shard = &self.shard.shard;
        shard.sealed.is_some().then(|| Response::Error(seal::refusal(shard)))
    }

    pub(super) fn refuse_if_frozen(&self) -> Option<Response> {
        freeze::refusal(&self.shard.shard, self.shard.clock.now_ms()).map(Response::Error)
    }
}
