//! Runs the conductor and passes operators' requests to it.
use super::Node;
use crate::control::conductor::{ASK_TIMEOUT, Ask, Asks, Conductor, Seen, Verdict};
use crate::effect::{Effect, Effects};
use crate::group::integrity::{blocked, quarantine};
use crate::group::request::Asked;
use crate::group::request::confirmed::{CONFIRMED_PER_TURN, Next};
use crate::replica::{Read, Replica, not_leader};
use crate::shares::Held;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, RequestId};
use isx_protocol::message::Principal;
use isx_protocol::operator::Order;
use isx_protocol::request::{Request, Response};
use isx_protocol::trial::Trial;
use isx_state::command::Command;
use isx_state::directory::{Directory, NOT_FOUNDED};
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;

impl Node {
    /// Now and then, where this node leads the directory: a round of the conductor.
    pub(super) fn conduct(&mut self, state: &mut dyn State, effects: &mut Effects) {
        let now = self.clock.now;
        if !self.config.conducts || !self.shards.lead_directory() {
            for waiting in self.conductor.resign() {
                self.reply(waiting, Response::Error(not_leader()), None, None, effects);
            }
            return;
        }
        // An earlier leader may have cancelled what the ledger here still shows.
        let is_behind = self
            .shards
            .replicas
            .get(&DIRECTORY_SHARD)
            .is_some_and(Replica::is_behind_its_term);
        if is_behind || !self.conductor.begins_round(now) {
            return;
        }
        let Some(directory) = self.directory.as_ref().filter(|known| !known.map.nodes.is_empty()) else {
            return;
        };
        if let Some(is_whole) = self.conductor.wants_own_load(now) {
            let me = self.config.node;
            let own = self.shards.own_load(is_whole, &self.peers, &self.disks, now);
            let mut up = self.peers.alive(now);
            up.insert(me);
            self.conductor.load_reported(me, own);
            self.conductor.smooth_loads(&up);
        }
        self.conductor.take_answers(now, &mut self.map, directory);
        self.let_conduct(Conductor::round, state, effects);
    }

    /// Goes on with merges that stand still, without waiting for the next round. Says whether anything was done.
    pub(super) fn hurry_merges(&mut self, state: &mut dyn State, effects: &mut Effects) -> bool {
        if !self.conductor.heard_of_standstill() || !self.config.conducts || !self.shards.lead_directory() {
            return false;
        }
        let Some(directory) = &self.directory else { return false };
        self.conductor.take_answers(self.clock.now, &mut self.map, directory);
        self.let_conduct(Conductor::hurry_merges, state, effects)
    }

    /// Continues rebuilds after an empty page, so that many small shards do not take a round each. Returns whether it asked anything.
    pub(super) fn hurry_rebuilds(&mut self, state: &mut dyn State, effects: &mut Effects) -> bool {
        let is_due = self.conductor.take_empty_page() && self.shards.lead_directory();
        let Some(directory) = self.directory.as_ref().filter(|_| is_due) else {
            return false;
        };
        self.conductor.take_answers(self.clock.now, &mut self.map, directory);
        self.let_conduct(Conductor::tend_rebuilds, state, effects)
    }

    /// Does what the conductor wants, having seen how it is. Says whether that was anything.
    fn let_conduct(
        &mut self,
        work: fn(&mut Conductor, &Seen<'_>, &mut Asks),
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> bool {
        let mut asks = Asks::default();
        if let Some(directory) = &self.directory {
            let (map, shards) = (&self.map, &self.shards);
            let see = Seen::new(
                self.clock,
                &self.config,
                map,
                directory,
                shards,
                &self.peers,
                &self.disks,
            );
            work(&mut self.conductor, &see, &mut asks);
        }
        let has_asked = !asks.0.is_empty();
        for ask in asks.0 {
            self.do_for_conductor(ask, state, effects);
        }
        has_asked
    }

    fn do_for_conductor(&mut self, ask: Ask, state: &mut dyn State, effects: &mut Effects) {
        let own = |waiter| Waiting {
            waiter,
            deadline: self.clock.now + ASK_TIMEOUT,
            id: RequestId(0),
        };
        match ask {
            Ask::Request { waiter, request } => {
                self.asked(own(waiter), Principal::isx(), request, 0, state, effects);
            }
            Ask::Propose(command) => {
                self.shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), own(Waiter::Own))
            }
            Ask::ProposeOnce { topic, command } => {
                let (shards, now) = (&mut self.shards, self.clock.now);
                self.registrar.propose(topic, command, shards, now);
            }
            Ask::ProposeFor { waiting, command } => {
                self.shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), waiting)
            }
            Ask::Answer { waiting, response } => self.reply(waiting, response, None, None, effects),
            Ask::Tell(event) => effects.push(Effect::Event(event)),
        }
    }

    /// Has a majority confirm that this node leads the directory: see [`crate::group::request::confirmed`].
    pub(super) fn confirm_directory(&mut self, asked: Asked) -> Result<(), WireError> {
        let replica = self.shards.replicas.get_mut(&DIRECTORY_SHARD).ok_or_else(not_leader)?;
        quarantine::refusal(replica).map_or(Ok(()), Err)?;
        self.requests
            .hold(asked.waiting.waiter, &asked.principal, Held::Waits)?;
        let read = Read {
            waiting: asked.waiting,
            request: asked.request,
            by: asked.principal.name,
        };
        replica.read(self.clock.now, false, read);
        self.touch(DIRECTORY_SHARD);
        Ok(())
    }

    /// Judges a few confirmed requests of operators.
    pub(super) fn ask_confirmed(&mut self, state: &mut dyn State, effects: &mut Effects) {
        for _ in 0..CONFIRMED_PER_TURN {
            match self
                .requests
                .next_confirmed(self.shards.replicas.get(&DIRECTORY_SHARD), self.clock.now)
            {
                None => return,
                Some(Next::Dismiss(waiting)) => {
                    reached(Mark::OperatorDismissed);
                    let error = WireError::new(
                        Code::Busy,
                        "the directory's leader did not get to the request; nothing was done",
                    );
                    self.reply(waiting, Response::Error(error), None, None, effects);
                }
                Some(Next::Judge(read)) => {
                    self.operator_asked(read.waiting, &read.by, read.request, state, effects);
                    self.settle_replicas(state, effects);
                }
            }
        }
        self.requests.answered.leave_waiting();
    }

    /// A request about operations, nodes or settings, at the directory's leader.
    fn operator_asked(
        &mut self,
        waiting: Waiting,
        by: &str,
        request: Request,
        state: &dyn State,
        effects: &mut Effects,
    ) {
        match self.judge_operator(waiting, by, request) {
            Ok(None) => {}
            Ok(Some(Verdict::Try(command))) => match Directory::try_out(&command, self.clock.wall_ms, state) {
                Ok(response) => self.reply(waiting, response, None, None, effects),
                Err(error) => self.unreadable(DIRECTORY_SHARD, waiting, &error, effects),
            },
            Ok(Some(Verdict::Propose(command))) => {
                if let Some(directory) = self.shards.replicas.get(&DIRECTORY_SHARD) {
                    self.requests.ordered(directory);
                }
                self.shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), waiting);
            }
            Ok(Some(Verdict::Answer(response))) => self.reply(waiting, response, None, None, effects),
            Err(error) => self.reply(waiting, Response::Error(error), None, None, effects),
        }
    }

    /// Returns the outcome, or nothing if it depends on the answer to another request.
    fn judge_operator(&mut self, waiting: Waiting, by: &str, request: Request) -> Result<Option<Verdict>, WireError> {
        let (map, shards, peers) = (&self.map, &self.shards, &self.peers);
        // What is planned before the founders and first shards are written down is outdated a moment later.
        let Some(directory) = self.directory.as_ref().filter(|known| !known.map.nodes.is_empty()) else {
            let mut error = WireError::new(Code::NotServing, NOT_FOUNDED);
            error.retry_after_ms = map.policy.router.retry_ms as u32;
            return Err(error);
        };
        if let Request::Order { order, .. } | Request::TryChange(Trial::Order(order)) = &request
            && let Order::SkipEntry(entry) = order
            && !map.policy.skips.contains(entry)
        {
            blocked::check_skip(*entry, map, shards, peers, self.config.node, self.clock.now)?;
        }
        if let Request::Order { order, .. } | Request::TryChange(Trial::Order(order)) = &request
            && let Order::Finalize { level } = *order
        {
            self.levels
                .check_finalize(level, directory, peers, (self.config.node, self.clock.now))?;
            if !request.is_dry_run() {
                self.levels.fence(level);
                self.clockwork.report_at_once();
            }
            return Ok(Some(Verdict::Answer(Response::Asked)));
        }
        let see = Seen::new(self.clock, &self.config, map, directory, shards, peers, &self.disks);
        self.conductor.operator_asked(&see, waiting, by, request)
    }
}
