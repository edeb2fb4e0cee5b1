//! What operators ask: begin, list, control operations; change nodes and settings.
use super::dropping::WantedDrop;
use super::plans::check_copies;
use super::{Conductor, SPLIT_BYTES_MIN, Seen, refused};
use crate::control::reports::{LOADS_WITHIN, has_short_reports};
use crate::waiting::Waiting;
use isx_placement::check;
use isx_placement::settings::check_settings;
use isx_protocol::backup::DirectoryStep;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{OpId, RequestId};
use isx_protocol::job::JobResponse;
use isx_protocol::journal::FollowStep;
use isx_protocol::op::{Goal, NodeChange, Op, OpAction, OpState, Scope};
use isx_protocol::operator::Question;
use isx_protocol::recovery::RecoveryStep;
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::ShardDescriptor;
use isx_protocol::shard_map::ShardSizes;
use isx_protocol::standby::StandbyStep;
use isx_protocol::units::MAINTENANCE;
use isx_state::directory::DirectoryCommand;
use isx_state::directory::birth::NewService;
use isx_state::directory::ledger::LedgerCommand;
use isx_state::limits::HEARS_WITHIN;

/// What comes of something that an operator asks.
pub(crate) enum Verdict {
    Answer(Response),
    /// The directory is to decide: what it says is the answer.
    Propose(DirectoryCommand),
    /// What the directory would say is the answer; it stays as it is.
    Try(DirectoryCommand),
}

impl Conductor {
    /// What comes of a request about services, operations, nodes or settings, at the directory's leader; nothing yet where shards
    /// have to be asked first.
    pub(crate) fn operator_asked(
        &mut self,
        see: &Seen<'_>,
        waiting: Waiting,
        by: &str,
        request: Request,
    ) -> Result<Option<Verdict>, WireError> {
        let is_dry_run = request.is_dry_run();
        let verdict = match request {
            Request::DropService {
                name, number, dry_run, ..
            } => {
                let wanted = WantedDrop {
                    waiting,
                    name,
                    number,
                    dry_run,
                };
                let answer = self.ask_drop(see.now(), see.map, see.directory, wanted);
                return Ok(answer.map(Verdict::Answer));
            }
            Request::CreateService {
                name, replicas, cuts, ..
            } => Verdict::Propose(DirectoryCommand::CreateService(NewService::draft(
                see.map,
                name,
                replicas,
                cuts,
                &|node| see.is_up(node),
            )?)),
            Request::BackupDirectory(step) => match *step {
                DirectoryStep::Catalog => Verdict::Answer(see.directory.answer_catalog(see.clock.wall_ms)),
                DirectoryStep::Erasures { skip } => Verdict::Answer(see.directory.answer_erasures(skip)),
                DirectoryStep::Recovery(RecoveryStep::Show) => Verdict::Answer(see.directory.answer_recovery()),
                DirectoryStep::Follow(FollowStep::Show) => Verdict::Answer(see.directory.answer_follower()),
                DirectoryStep::Standby { ref step, .. } if **step == StandbyStep::Show => {
                    Verdict::Answer(see.directory.answer_standby())
                }
                _ => Verdict::Propose(see.directory.draft_backup_step(step)?),
            },
            Request::Job(request) => match see.directory.judge_job_request(*request, by, see.clock.wall_ms)? {
                Ok(mut response) => {
                    match &mut response {
                        JobResponse::Job(job, _) => self.explain_job(job),
                        JobResponse::Jobs(all) => all.iter_mut().for_each(|job| self.explain_job(job)),
                        _ => {}
                    }
                    Verdict::Answer(response.into())
                }
                Err(command) => Verdict::Propose(DirectoryCommand::Job(command)),
            },
            Request::ShowIndexes { service } => {
                Verdict::Answer(Response::Indexes(Box::new(see.directory.index_state(&service))))
            }
            Request::ShowSchemas { service } => {
                Verdict::Answer(Response::Schemas(see.directory.schema_records(service.as_deref())))
            }
            Request::SetSchemas {
                schemas,
                allow_breaking,
                because,
                ..
            } => {
                let laid_down = (by, because.as_str(), see.clock.wall_ms);
                let command = see
                    .directory
                    .draft_schemas(schemas, allow_breaking, laid_down, see.map)?;
                Verdict::Propose(DirectoryCommand::Catalog(command))
            }
            Request::StartOp {
                goal: Goal::Rebalance,
                id,
                dry_run: false,
                ..
            } => {
                let verdict = self.judge(see, by, request)?;
                self.request_rebalancing(see, id);
                verdict
            }
            request => self.judge(see, by, request)?,
        };
        Ok(Some(match verdict {
            Verdict::Propose(command) if is_dry_run => Verdict::Try(command),
            verdict => verdict,
        }))
    }

    /// Whether it is known which copies could take part in a majority. A new leader of the directory has to hear that first.
    fn has_heard_of_copies(&self, see: &Seen<'_>) -> Result<(), WireError> {
        let within = if has_short_reports(see.map) {
            LOADS_WITHIN
        } else {
            HEARS_WITHIN
        };
        let is_new = self.since.is_none_or(|since| see.now().since(since) < within);
        let is_unheard = |shard: &&ShardDescriptor| !self.loads.contains_key(&shard.id);
        let unheard = match &see.focus {
            _ if !is_new => None,
            Some(shards) => shards.iter().copied().find(is_unheard),
            None => see.map.shards().find(is_unheard),
        };
        match unheard {
            Some(shard) => {
                let text = format!(
                    "the directory has a new leader, which has not heard yet how the copies of {} are",
                    shard.id
                );
                Err(WireError::new(Code::LeaderChanged, text))
            }
            None => Ok(()),
        }
    }

    /// A request about operations, nodes or settings. To look changes nothing.
    fn judge(&self, see: &Seen<'_>, by: &str, request: Request) -> Result<Verdict, WireError> {
        let focused = see.focus_on(&request);
        let see = focused.as_ref().unwrap_or(see);
        let is_about_copies = matches!(
            request,
            Request::MayStop { .. }
                | Request::StartOp { .. }
                | Request::Order {
                    order: isx_protocol::operator::Order::Expel { .. },
                    ..
                }
                | Request::Question(Question::Plan { .. } | Question::RestartOrder { .. })
        );
        if is_about_copies {
            self.has_heard_of_copies(see)?;
        }
        let wall_ms = see.clock.wall_ms;
        let command = match request {
            Request::ListOps { all } => return Ok(Verdict::Answer(Response::Ops(self.op_views(see, all)))),
            Request::ShowSettings => {
                let settings = see.directory.ledger.settings.clone();
                return Ok(Verdict::Answer(Response::Settings(settings)));
            }
            Request::MayStop { nodes } => {
                return match check::ok_to_stop(&self.view_for_stopping(see), &nodes) {
                    Ok(()) => Ok(Verdict::Answer(Response::Asked)),
                    Err(blockers) => Err(refused("these nodes can't be stopped now", &blockers)),
                };
            }
            Request::Question(question) => return Ok(Verdict::Answer(self.answer_question(see, question, by))),
            Request::Order { order, .. } => {
                self.check_order(see, &order, by)?;
                let by = by.to_owned();
                DirectoryCommand::Order { order, by }
            }
            Request::StartOp {
                goal,
                pace,
                protect_p99_us,
                because,
                at,
                undoes,
                id,
                ..
            } => {
                let mut op = self.new_op(see, goal, by, &because, id);
                op.pace = pace.unwrap_or(op.pace);
                op.protect_p99_us = protect_p99_us.unwrap_or(0);
                op.undoes = undoes;
                self.check_start(see, &mut op, at)?;
                let op = Box::new(op);
                DirectoryCommand::Ledger(LedgerCommand::Start { op, at })
            }
            Request::ControlOp { op, action, .. } => DirectoryCommand::Ledger(control(op, action, by, wall_ms)),
            Request::ChangeNode { node, change, .. } => {
                if change == NodeChange::Forget && see.is_up(node) {
                    let text = format!("{node} is still running; use `isxctl node leave {node}`");
                    return Err(WireError::new(Code::UnsafeOp, text));
                }
                if let NodeChange::Maintenance(until_ms @ 1..) = change {
                    let checked = MAINTENANCE.check_until(until_ms, wall_ms);
                    checked.map_err(|why| {
                        WireError::new(Code::BadRequest, format!("maintenance: {why}; nothing was changed"))
                    })?;
                }
                DirectoryCommand::ChangeNode { node, change, wall_ms }
            }
            Request::SetSettings { settings, .. } => {
                check_settings(&settings).map_err(|text| WireError::new(Code::BadRequest, text))?;
                let by = by.to_owned();
                DirectoryCommand::SetSettings { settings, by }
            }
            Request::SetService {
                name, replicas, sizes, ..
            } => {
                self.check_service(see, &name, replicas, sizes)?;
                DirectoryCommand::SetService { name, replicas, sizes }
            }
            _ => return Err(WireError::new(Code::BadRequest, "not a question to the directory")),
        };
        Ok(Verdict::Propose(command))
    }

    /// Whether an operation may begin that was planned at this epoch of the configuration, if any.
    fn check_start(&self, see: &Seen<'_>, op: &mut Op, at: Option<u64>) -> Result<(), WireError> {
        let ledger = &see.directory.ledger;
        if ledger.same(&op.goal, op.request).is_some() {
            // Attaching to what is under way needs no other check.
            return Ok(());
        }
        if let Some(error) = at.and_then(|at| see.directory.stale(at)) {
            return Err(error);
        }
        let planned = self.plan_op(see, op)?;
        // How much there is to even out was last looked at before there was anything, such as a new node.
        if matches!(op.goal, Goal::Rebalance | Goal::Scatter { .. }) {
            op.total = op.total.max(planned.steps.len() as u64);
        }
        Ok(())
    }

    /// How a service is cut and copied must be possible, and must not cut and merge the same shards in turn.
    /// Checks the values of a request that overwrites settings.
    pub(super) fn check_values(&self, see: &Seen<'_>, request: &Request, by: &str) -> Result<(), WireError> {
        match request {
            Request::SetSettings { settings, .. } => {
                check_settings(settings).map_err(|text| WireError::new(Code::BadRequest, text))
            }
            Request::SetService {
                name, replicas, sizes, ..
            } => self.check_service(see, name, *replicas, *sizes),
            Request::Order { order, .. } => self.check_order(see, order, by),
            _ => Ok(()),
        }
    }

    fn check_service(&self, see: &Seen<'_>, name: &str, replicas: u32, sizes: ShardSizes) -> Result<(), WireError> {
        check_copies(replicas)?;
        let bad = |text: String| Err(WireError::new(Code::BadRequest, format!("{text}; nothing was changed")));
        if sizes.split_bytes < SPLIT_BYTES_MIN {
            return bad(format!(
                "shards are cut at {SPLIT_BYTES_MIN} bytes or more, not at {}",
                sizes.split_bytes
            ));
        }
        if sizes.merge_bytes > sizes.split_bytes / 2 {
            let (merge, split) = (sizes.merge_bytes, sizes.split_bytes);
            return bad(format!(
                "neighbours merged below {merge} bytes would soon be cut again at {split}: at most half of it"
            ));
        }
        if sizes.min_shards == 0 {
            return bad("a service has at least one shard".to_owned());
        }
        if sizes.min_shards == 1 && see.map.is_hashed(name) {
            return bad("a hashed service has at least two shards".to_owned());
        }
        let before = see.map.services.get(name).map(|service| service.replicas);
        if before.is_none_or(|before| before == replicas) {
            return Ok(());
        }
        // More or fewer copies are planned like any other change of them.
        let goal = Goal::SetReplicas {
            of: Scope::Service(name.to_owned()),
            replicas: Some(replicas),
        };
        self.plan_op(see, &self.new_op(see, goal, "", "", RequestId(0)))
            .map(drop)
    }
}

fn control(op: OpId, action: OpAction, by: &str, wall_ms: u64) -> LedgerCommand {
    let turn = |state, result: String| LedgerCommand::Turn {
        op,
        state,
        result,
        wall_ms,
    };
    match action {
        OpAction::Pause => turn(OpState::Paused, String::new()),
        OpAction::Resume => turn(OpState::Running, String::new()),
        OpAction::Cancel => turn(OpState::Cancelled, format!("cancelled by {by}")),
        OpAction::SetPace(pace) => LedgerCommand::SetPace { op, pace },
    }
}
