//! Answers reads of inboxes and timers.
use isx_protocol::inbox::{InboxQuery, InboxResponse, InboxView, Origin, TimerView};
use isx_protocol::key::{Position, work_start};
use isx_protocol::timer::Schedule;

use super::serve::Reader;
use isx_state::entity::handlers::{Inbox, view, workflow};
use isx_state::entity::messages::message::read_row;
use isx_state::entity::timers::schedule::{self, Stage};
use isx_state::entity::timers::timer::timer_row;
use isx_state::rows::StateError;

impl Reader<'_> {
    pub(super) fn inbox(&self, entity: &Position, query: &InboxQuery) -> Result<InboxResponse, StateError> {
        Ok(match query {
            InboxQuery::Reply { request, .. } => {
                InboxResponse::Call(view::call(entity, *request, self.replica.clock.at(entity), self.rows)?)
            }
            InboxQuery::Extend { .. } => InboxResponse::Flag(false),
            InboxQuery::Progress { .. } => InboxResponse::Progress(None),
            InboxQuery::Journal { after } => {
                InboxResponse::Journal(workflow::read(entity, Some(*after), self.clock.wall_ms, self.rows)?)
            }
            &InboxQuery::IsQueued {
                ref from,
                session,
                number,
            } => InboxResponse::Flag(view::is_queued(
                entity,
                &Origin::Message {
                    from: from.clone(),
                    session,
                    number,
                },
                self.rows,
            )?),
            InboxQuery::Show { limit } => {
                let inbox = Inbox::load(entity, self.rows)?;
                InboxResponse::View(InboxView {
                    messages: view::messages(&inbox, *limit as usize, self.rows)?,
                    summary: Some(inbox.header.summary(entity)).filter(|summary| summary.messages > 0),
                    timers: self.timers(entity)?,
                })
            }
        })
    }

    fn timers(&self, entity: &Position) -> Result<Vec<TimerView>, StateError> {
        let mut views = Vec::new();
        for named in schedule::list(entity, self.rows)? {
            let next_ms = match (named.stage, &named.timer.schedule) {
                (Stage::Fired, _) => continue,
                (Stage::Unscheduled(_), _) => None,
                // The stored label does not count time that the shard's clock has lost.
                (_, Schedule::After(_)) => read_row(&timer_row(entity, &named.purpose()), self.rows)?.map(|due_ms| {
                    let left_ms = self
                        .replica
                        .clock
                        .when_due(entity, due_ms)
                        .saturating_sub(self.replica.clock_now(self.clock.now).0);
                    self.clock.wall_ms + left_ms
                }),
                (Stage::Due(due_ms), _) => Some(due_ms),
            };
            views.push(TimerView {
                timer: named.timer,
                next_ms,
                is_declared: named.is_declared,
            });
        }
        Ok(views)
    }

    pub(super) fn list_inboxes(
        &self,
        from: &Position,
        to: &Position,
        only_parked: bool,
        limit: u32,
    ) -> Result<InboxResponse, StateError> {
        let end = to.min(&self.replica.shard.range.end);
        let (mut found, next) = view::headers(work_start(from), &work_start(end), limit as usize, self.rows)?;
        found.retain(|(_, header)| !only_parked || header.handlers.iter().any(|count| count.parked > 0));
        Ok(InboxResponse::Listed {
            items: found
                .into_iter()
                .map(|(entity, header)| header.summary(&entity))
                .collect(),
            next: next
                .map(|row| Position(row.slice(1..)))
                .or_else(|| (end < to).then(|| end.clone())),
        })
    }
}
