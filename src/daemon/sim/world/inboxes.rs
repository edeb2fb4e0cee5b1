//! Ends a run with handlers: compares the leaders' figures with the inboxes (S22 SHOWN), lets the workers empty them (L2 DRAIN), and
//! shows the logs to `check/work.rs`.
use std::collections::BTreeMap;

use isx_protocol::inbox::{HandlerStats, InboxQuery, InboxResponse};
use isx_protocol::key::Position;
use isx_protocol::request::{Request, Response};
use isx_state::time::Span;

use super::World;
use super::draining::DRAIN;
use super::views::shows;
use crate::check::{Property, Violation};
use crate::client::calls::{FLEETING, HANDLERS, LASTING, SERVICE, query};
use crate::client::{Mode, log_of};

/// Waiting and parked messages by handler.
type Counts = BTreeMap<String, (u64, u64)>;

impl World {
    fn look_at_inboxes(&mut self, request: &Request) -> Result<InboxResponse, Violation> {
        match self.look(request)? {
            Response::Inbox(answer) => Ok(*answer),
            _ => Err(self.unfit(request)),
        }
    }

    fn counts_in_inboxes(&mut self) -> Result<Counts, Violation> {
        let mut counts = Counts::new();
        for key in LASTING.into_iter().chain(FLEETING) {
            let request = query(key, InboxQuery::Show { limit: 1_000 });
            let InboxResponse::View(view) = self.look_at_inboxes(&request)? else {
                return Err(self.unfit(&request));
            };
            for message in view
                .messages
                .into_iter()
                .filter(|message| HANDLERS.contains(&message.handler.as_str()))
            {
                let (waiting, parked) = counts.entry(message.handler).or_default();
                *if message.is_parked { parked } else { waiting } += 1;
            }
        }
        Ok(counts)
    }

    fn counts_of_leaders(&mut self) -> Result<Counts, Violation> {
        let mut all = Vec::new();
        // A real host adds up its lanes in the shell.
        let lanes = self
            .living()
            .filter(|machine| machine.id.lane() > 0 && machine.is_member);
        for node in Vec::from_iter(self.stage.nodes.iter().copied().chain(lanes.map(|lane| lane.id))) {
            let request = Request::HandlerStats(node);
            let answer = self.look_at_inboxes(&request);
            // A drained lane can leave at any moment. It leads nothing by then.
            let is_silent = answer.as_ref().is_err_and(|broken| broken.property == Property::Back);
            if is_silent && node.lane() > 0 && self.living().all(|lane| lane.id != node) {
                continue;
            }
            let InboxResponse::Stats(stats) = answer? else {
                return Err(self.unfit(&request));
            };
            all.extend(stats);
        }
        let all = HandlerStats::merge(all)
            .into_iter()
            .filter(|stats| stats.name.service == SERVICE);
        let counts = all.map(|stats| (stats.name.handler, (stats.waiting, stats.parked)));
        Ok(counts.filter(|(_, counts)| *counts != (0, 0)).collect())
    }

    /// The workers have stopped, so the inboxes stay as they are once the last message has arrived.
    pub(super) fn judge_handler_stats(&mut self) -> Result<(), Violation> {
        let until = self.schedule.now() + Span::secs(20);
        loop {
            let (shown, stored) = (self.counts_of_leaders()?, self.counts_in_inboxes()?);
            if shown == stored || self.schedule.now() > until {
                return shows(&"handler_stats", shown, stored);
            }
            self.run_to(self.schedule.now() + Span::millis(200))?;
        }
    }

    pub(super) fn drain_inboxes(&mut self) -> Result<(), Violation> {
        self.workers.clone().for_each(|client| self.tell(client, Mode::WorkOut));
        self.run_until_drained(Property::Drain, DRAIN, World::mail_left)?;
        self.workers.clone().for_each(|client| self.tell(client, Mode::Quiet));
        self.run_until(Property::Back, DRAIN, |world| {
            let busy = world
                .workers
                .clone()
                .find(|&client| !world.clients[client].is_quiet())?;
            Some(format!("client {} is still at its last request", busy + 1))
        })
    }

    pub(super) fn judge_work(&mut self) -> Result<(), Violation> {
        let log = |key| log_of(&self.document_of(&Position::new(SERVICE, key)).unwrap_or_default());
        let logs = LASTING.map(|key| (key.to_owned(), log(key))).into();
        self.judges.work.judge(&logs)
    }
}
