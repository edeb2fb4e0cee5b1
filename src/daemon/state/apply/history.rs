//! Applies `Command::History`, and turns the recording of history on for other commands.
use bytes::Bytes;

use super::Applier;
use crate::entity::document::subject::Subject;
use crate::entity::write::context::Delta;
use crate::history::{self, Erased, HistoryCommand, events, recorder, row};
use crate::rows::StateError;
use crate::shape::refusals;
use isx_protocol::history::wire::{ERASE_ACTION, HistoryResponse};
use isx_protocol::id::RequestId;
use isx_protocol::key::Position;
use isx_protocol::request::Response;

impl Applier<'_, '_, '_> {
    /// Whether this entity's events are recorded. In a replay, a half that was split off later may have them already.
    pub(super) fn records(&self, entity: &Position) -> bool {
        self.shard.keeps_history() && !self.host.others.hold(entity)
    }

    pub(super) fn change_history(&mut self, command: &HistoryCommand) -> Result<Response, StateError> {
        if let Some(refusal) = self.refuse_if_sealed() {
            return Ok(refusal);
        }
        let (wall_ms, others) = (self.entry.payload.wall_ms, self.host.others);
        match command {
            HistoryCommand::Set { setting, keep_ms } => self.shard.set_history(*setting, *keep_ms, wall_ms),
            HistoryCommand::Trim(trim) => {
                let is_held = |entity: &Position| others.hold(entity);
                self.shard.trim_history(trim, wall_ms, is_held, self.rows)
            }
            HistoryCommand::Erase {
                entity,
                resume,
                id,
                user,
            } => {
                let entity = self.shard.order().place(entity.clone());
                if let Some(refusal) = self.refuse_erasure_at(&entity) {
                    return Ok(refusal);
                }
                let Erased { entries, resume, .. } =
                    self.erase_history(&entity, row::range_of(&entity), resume, (*id, user))?;
                return Ok(HistoryResponse::Erased { entries, resume }.into());
            }
            HistoryCommand::Erasure {
                entity,
                cursor,
                id,
                user,
            } => return self.take_erasure_step(entity, cursor, (*id, user)),
        }
        Ok(Response::Asked)
    }

    pub(super) fn refuse_erasure_at(&self, position: &Position) -> Option<Response> {
        let stale = refusals::stale_route(&self.shard.shard, position).map(Response::Error);
        stale.or_else(|| self.refuse_if_frozen())
    }

    /// Removes a part of this range of the entity's history rows.
    pub(super) fn erase_history(
        &mut self,
        entity: &Position,
        range: (Bytes, Bytes),
        resume: &Bytes,
        (id, user): (RequestId, &str),
    ) -> Result<Erased, StateError> {
        let context = self.shard.context(entity, self.entry.payload.wall_ms);
        let erased = match self.host.others.hold(entity) {
            true => Default::default(),
            false => history::erase(range, resume, self.rows)?,
        };
        self.shard.edit_history(|history| {
            history.revision += 1;
            history.bytes = history.bytes.saturating_sub(erased.bytes);
        });
        // The timeline must show who has emptied it.
        if self.records(entity) && erased.resume.is_none() && (erased.entries > 0 || !resume.is_empty()) {
            let subject = Subject::load_to_read(entity.clone(), self.shard.floors(), self.rows)?;
            let mut delta = Delta::default();
            delta.history.user = Some(user.to_owned());
            let event = events::event(delta.history.request(id), ERASE_ACTION, None);
            recorder::record(&subject, event, context, self.rows, &mut delta);
            self.record(delta);
        }
        Ok(erased)
    }
}
