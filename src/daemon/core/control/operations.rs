//! Runs the conductor and passes operators' requests to it.
use super::Control;
use super::conductor::{ASK_TIMEOUT, Ask, Asks, Conductor, Seen, Verdict};
use crate::effect::{Effect, Effects};
use crate::group::ShardGroup;
use crate::group::integrity::blocked;
use crate::group::request::confirmed::{CONFIRMED_PER_TURN, Next};
use crate::replica::{Replica, not_leader};
use crate::waiting::{Waiter, Waiting};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, RequestId};
use isx_protocol::message::Principal;
use isx_protocol::operator::{Order, Told};
use isx_protocol::request::{Request, Response};
use isx_state::command::Command;
use isx_state::directory::{Directory, NOT_FOUNDED, RequestDigest};
use isx_state::marks::{Mark, reached};
use isx_state::rows::State;

impl Control {
    /// Now and then, where this node leads the directory: a round of the conductor.
    pub(crate) fn conduct(&mut self, group: &mut ShardGroup, state: &mut dyn State, effects: &mut Effects) {
        self.collect_answers(group);
        group.complete_map();
        let now = group.clock.now;
        if !group.config.conducts || !group.shards.lead_directory() {
            for waiting in self.conductor.resign() {
                group.reply(waiting, Response::Error(not_leader()), None, None, effects);
            }
            return;
        }
        // An earlier leader may have cancelled what the ledger here still shows.
        let is_behind = group
            .shards
            .replicas
            .get(&DIRECTORY_SHARD)
            .is_some_and(Replica::is_behind_its_term);
        if is_behind || !self.conductor.begins_round(now) {
            return;
        }
        let Some(directory) = group
            .cluster
            .directory
            .as_ref()
            .filter(|known| !known.map.nodes.is_empty())
        else {
            return;
        };
        if let Some(is_whole) = self.conductor.wants_own_load(now) {
            let me = group.config.node;
            let own = group
                .shards
                .own_load(is_whole, &group.cluster.peers, &group.cluster.disks, now);
            let mut up = group.cluster.peers.alive(now);
            up.insert(me);
            self.conductor.load_reported(me, own);
            self.conductor.smooth_loads(&up);
        }
        self.conductor.take_answers(now, &mut group.cluster.map, directory);
        self.let_conduct(group, Conductor::round, state, effects);
    }

    /// Goes on with merges that stand still, without waiting for the next round. Says whether anything was done.
    pub(crate) fn hurry_merges(
        &mut self,
        group: &mut ShardGroup,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> bool {
        self.collect_answers(group);
        if !self.conductor.heard_of_standstill() || !group.config.conducts || !group.shards.lead_directory() {
            return false;
        }
        let Some(directory) = &group.cluster.directory else {
            return false;
        };
        self.conductor
            .take_answers(group.clock.now, &mut group.cluster.map, directory);
        self.let_conduct(group, Conductor::hurry_merges, state, effects)
    }

    /// Continues rebuilds and jobs after an answer, so that their pages do not take a round each. Returns whether it asked anything.
    pub(crate) fn hurry_rebuilds(
        &mut self,
        group: &mut ShardGroup,
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> bool {
        self.collect_answers(group);
        let is_due =
            (self.conductor.take_page_answer() || self.conductor.awaits_job_record()) && group.shards.lead_directory();
        let Some(directory) = group.cluster.directory.as_ref().filter(|_| is_due) else {
            return false;
        };
        self.conductor
            .take_answers(group.clock.now, &mut group.cluster.map, directory);
        self.let_conduct(group, Conductor::tend_pages, state, effects)
    }

    /// Gives the conductor the answers to its requests.
    fn collect_answers(&mut self, group: &mut ShardGroup) {
        for (token, response) in group.conductor_answers.drain(..) {
            self.conductor.answered(token, response);
        }
    }

    /// Does what the conductor wants, having seen how it is. Says whether that was anything.
    fn let_conduct(
        &mut self,
        group: &mut ShardGroup,
        work: fn(&mut Conductor, &Seen<'_>, &mut Asks),
        state: &mut dyn State,
        effects: &mut Effects,
    ) -> bool {
        let mut asks = Asks::default();
        if let Some(directory) = &group.cluster.directory {
            let (map, shards) = (&group.cluster.map, &group.shards);
            let see = Seen::new(
                group.clock,
                &group.config,
                map,
                directory,
                shards,
                &group.cluster.peers,
                &group.cluster.disks,
            );
            work(&mut self.conductor, &see, &mut asks);
        }
        let has_asked = !asks.0.is_empty();
        for ask in asks.0 {
            self.do_for_conductor(group, ask, state, effects);
        }
        has_asked
    }

    fn do_for_conductor(&mut self, group: &mut ShardGroup, ask: Ask, state: &mut dyn State, effects: &mut Effects) {
        let own = |waiter| Waiting {
            waiter,
            deadline: group.clock.now + ASK_TIMEOUT,
            id: RequestId(0),
        };
        match ask {
            Ask::Request { waiter, request } => {
                group.asked(own(waiter), Principal::isx(), request, 0, state, effects);
            }
            Ask::Propose(command) => {
                group
                    .shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), own(Waiter::Own))
            }
            Ask::ProposeOnce { topic, command } => {
                let (shards, now) = (&mut group.shards, group.clock.now);
                self.registrar.propose(topic, command, shards, now);
            }
            Ask::ProposeFor { waiting, command } => {
                group
                    .shards
                    .propose(DIRECTORY_SHARD, Command::Directory(command), waiting)
            }
            Ask::Answer { waiting, response } => group.reply(waiting, response, None, None, effects),
            Ask::Tell(event) => effects.push(Effect::Event(event)),
        }
    }

    /// Judges a few confirmed requests of operators.
    pub(crate) fn ask_confirmed(&mut self, group: &mut ShardGroup, state: &mut dyn State, effects: &mut Effects) {
        group.complete_map();
        for _ in 0..CONFIRMED_PER_TURN {
            match group
                .requests
                .next_confirmed(group.shards.replicas.get(&DIRECTORY_SHARD), group.clock.now)
            {
                None => return,
                Some(Next::Dismiss(waiting)) => {
                    reached(Mark::OperatorDismissed);
                    let error = WireError::new(
                        Code::Busy,
                        "the directory's leader did not get to the request; nothing was done",
                    );
                    group.reply(waiting, Response::Error(error), None, None, effects);
                }
                Some(Next::Judge(read)) => {
                    self.operator_asked(group, read.waiting, &read.by, read.request, state, effects);
                    group.settle_replicas(state, effects);
                }
            }
        }
        group.requests.answered.leave_waiting();
    }

    /// A request about operations, nodes or settings, at the directory's leader.
    fn operator_asked(
        &mut self,
        group: &mut ShardGroup,
        waiting: Waiting,
        by: &str,
        request: Request,
        state: &dyn State,
        effects: &mut Effects,
    ) {
        let digest = RequestDigest::of(&request);
        match self.judge_operator(group, waiting, by, request) {
            Ok(None) => {}
            Ok(Some(Verdict::Try(command))) => match Directory::try_out(&command, group.clock.wall_ms, state) {
                Ok(response) => group.reply(waiting, response, None, None, effects),
                Err(error) => group.unreadable(DIRECTORY_SHARD, waiting, &error, effects),
            },
            Ok(Some(Verdict::Propose(command))) => {
                if let Some(directory) = group.shards.replicas.get(&DIRECTORY_SHARD) {
                    group.requests.ordered(directory);
                }
                let directory = group.cluster.directory.as_ref();
                let command = match digest {
                    Some(digest)
                        if directory.is_some_and(|known| known.apply_level().remembers_operator_requests()) =>
                    {
                        Command::Requested(digest, command)
                    }
                    _ => Command::Directory(command),
                };
                group.shards.propose(DIRECTORY_SHARD, command, waiting);
            }
            Ok(Some(Verdict::Answer(mut response))) => {
                // The conductor does not see the usage.
                if let Response::Told(told) = &mut response
                    && let Told::Quotas(status) = &mut **told
                {
                    status.used.clone_from(&group.cluster.quotas.status().used);
                    status.history.clone_from(&group.cluster.quotas.status().history);
                }
                group.reply(waiting, response, None, None, effects)
            }
            Err(error) => group.reply(waiting, Response::Error(error), None, None, effects),
        }
    }

    /// Returns the outcome, or nothing if it depends on the answer to another request.
    fn judge_operator(
        &mut self,
        group: &mut ShardGroup,
        waiting: Waiting,
        by: &str,
        request: Request,
    ) -> Result<Option<Verdict>, WireError> {
        let (map, shards, peers) = (&group.cluster.map, &group.shards, &group.cluster.peers);
        // What is planned before the founders and first shards are written down is outdated a moment later.
        let Some(directory) = group
            .cluster
            .directory
            .as_ref()
            .filter(|known| !known.map.nodes.is_empty())
        else {
            let mut error = WireError::new(Code::NotServing, NOT_FOUNDED);
            error.retry_after_ms = map.policy.router.retry_ms as u32;
            return Err(error);
        };
        if directory.level() < group.cluster.levels.served() {
            let mut error = WireError::new(
                Code::NotServing,
                "the directory is raising its feature level; nothing was done",
            );
            error.retry_after_ms = map.policy.router.retry_ms as u32;
            return Err(error);
        }
        if let Request::Order { order, .. } = &request
            && let Order::SkipEntry(entry) = order
            && !map.policy.skips.contains(entry)
        {
            blocked::check_skip(*entry, map, shards, peers, group.config.node, group.clock.now)?;
        }
        if let Request::Order { order, .. } = &request
            && let Order::Finalize { level } = *order
        {
            group
                .cluster
                .levels
                .check_finalize(level, directory, peers, (group.config.node, group.clock.now))?;
            if !request.is_dry_run() {
                group.cluster.levels.fence(level);
                group.cluster.clockwork.report_at_once();
            }
            return Ok(Some(Verdict::Answer(Response::Asked)));
        }
        let see = Seen::new(
            group.clock,
            &group.config,
            map,
            directory,
            shards,
            peers,
            &group.cluster.disks,
        );
        self.conductor.operator_asked(&see, waiting, by, request)
    }
}
