//! `isxctl upgrade run` and `isxctl node restart`. A node stays drained until it has passed its checks, so the drain records where a run
//! stopped.
use std::path::PathBuf;
use std::time::Instant;

use super::baseline::{Baseline, RESTART, UPGRADE, problems};
use super::plan::{Plan, Step};
use super::progress::Progress;
use super::restart::Restarter;
use super::survey::{CatchUp, DrainedBy, Survey, check_access};
use super::version::Version;
use super::wait::until_clear;
use super::{RestartArgs, RolloutArgs, RunArgs, blocker, refuse, status};
use crate::command::node::restart::check_configurations;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::journal::state_directory;
use crate::link::{Cluster, ask};
use crate::operation::start::{Begin, start_op};
use crate::render::shell::command;
use crate::render::text::counted;
use crate::screen::waiting;
use isx_client::Client;
use isx_protocol::id::RequestId;
use isx_protocol::op::NodeChange;
use isx_protocol::request::Request;
use isx_protocol::shard_map::NodeInfo;

pub(super) async fn upgrade(env: &Environment, args: &RunArgs) -> Ended {
    let (client, survey) = connect(env).await?;
    let plan = Plan::new(&survey, &args.selection)?;
    roll_out(env, &client, &survey, plan, &args.rollout, None).await
}

pub(crate) async fn restart(env: &Environment, args: &RestartArgs) -> Ended {
    let (client, survey) = connect(env).await?;
    let arguments = [&args.rollout.restart_with].into_iter().chain(&args.nodes).cloned();
    let mut progress = Progress::load(&folder(&client), arguments.collect());
    if args.again {
        progress.done.clear();
    } else if !progress.done.is_empty() {
        let names = Vec::from_iter(progress.done.iter().map(|&node| survey.cluster.node_name(node)));
        env.say_even_if_quiet(&format!(
            "skipping {}, which an unfinished run has restarted; --again restarts every node",
            names.join(", ")
        ));
    }
    let plan = Plan::restart(&survey, &args.nodes, &progress.done)?;
    let restarted = plan.steps.iter().filter(|step| step.needs_restart);
    check_configurations(&survey.cluster, &Vec::from_iter(restarted.map(|step| step.node.id)))?;
    roll_out(env, &client, &survey, plan, &args.rollout, Some(progress)).await
}

async fn connect(env: &Environment) -> Result<(Client, Survey), CtlError> {
    let client = env.connect().await?;
    let survey = Survey::take(env, &client).await?;
    check_access(&client, &survey.cluster).await?;
    Ok((client, survey))
}

fn folder(client: &Client) -> PathBuf {
    state_directory(|name| std::env::var(name).ok()).join(format!("upgrade/{}", client.cluster()))
}

async fn roll_out(
    env: &Environment,
    client: &Client,
    survey: &Survey,
    plan: Plan,
    args: &RolloutArgs,
    progress: Option<Progress>,
) -> Ended {
    plan.check_drains(client, survey).await?;
    if !args.allow_downtime {
        check_availability(env, &plan)?;
    }
    if env.global.dry_run {
        return plan.print(env, &survey.cluster);
    }
    if plan.steps.is_empty() && progress.is_none() {
        env.say(&plan.nothing_to_do());
        return status::print(env, &survey.cluster);
    }
    let restarter = Restarter::lock(folder(client))?;
    let version = plan.target.map(|target| format!(" on version {target}"));
    env.consent(&format!(
        "restart {}{}",
        counted(plan.steps.len(), "node"),
        version.unwrap_or_default()
    ))?;
    let stored = plan.resumed().and_then(|node| survey.baseline(node));
    let baseline = stored.unwrap_or_else(|| Baseline::of(&problems(&survey.cluster)));
    let overview = plan.target.map_or("isxctl node list", |_| "isxctl upgrade status");
    let rollout = Rollout {
        env,
        client,
        args,
        plan,
        baseline,
        restarter,
    };
    let resume = env.again(&["--again"], &[]);
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => {
            env.say(&format!("interrupted; a restart command that has started continues\nresume  {resume}"));
            Ok(exit::INTERRUPTED)
        }
        ended = rollout.run(progress) => ended.map_err(|error| error.next(overview).next(resume)),
    }
}

fn check_availability(env: &Environment, plan: &Plan) -> Result<(), CtlError> {
    let blockers = plan.steps.iter().filter(|step| step.unavailable > 0).map(|step| {
        let (name, shards) = (&step.node.name, counted(step.unavailable, "shard"));
        let text = format!("{shards} would have no quorum while {name} restarts");
        blocker("QUORUM", name, text, env.again(&[], &["--allow-downtime"]))
    });
    refuse(exit::REFUSED, "some shards have fewer than three replicas", blockers)
}

struct Rollout<'a> {
    env: &'a Environment,
    client: &'a Client,
    args: &'a RolloutArgs,
    plan: Plan,
    baseline: Baseline,
    restarter: Restarter,
}

impl Rollout<'_> {
    async fn run(&self, mut progress: Option<Progress>) -> Ended {
        progress.as_mut().map_or(Ok(()), Progress::save)?;
        for (number, step) in (1..).zip(&self.plan.steps) {
            let (node, total) = (&step.node, self.plan.steps.len());
            let report = |text: &str| self.env.say(&format!("[{number}/{total}] {}: {text}", node.name));
            if step.needs_restart {
                if step.drained_by != DrainedBy::Upgrade {
                    self.catch_up().await?;
                }
                if step.unavailable == 0 {
                    report("draining");
                    self.drain(step).await?;
                }
            }
            let checked = async {
                if step.needs_restart {
                    report("restarting");
                    self.restart(node).await?;
                }
                report("catching up");
                self.catch_up().await?;
                self.check_findings(node).await
            };
            let is_drained = step.drained_by == DrainedBy::Upgrade || step.needs_restart && step.needs_drain();
            checked.await.inspect_err(|_| {
                if is_drained {
                    report("stays drained until this command has resumed and finished it");
                }
            })?;
            self.undrain(node).await?;
            if let Some(progress) = &mut progress {
                progress.done.insert(node.id);
                progress.save()?;
            }
            report(
                &self
                    .plan
                    .target
                    .map_or("restarted".to_owned(), |target| format!("runs {target}")),
            );
        }
        progress.as_ref().map_or(Ok(()), Progress::remove)?;
        let cluster = self.survey().await?.cluster;
        match progress {
            Some(_) => self.plan.print(self.env, &cluster),
            None => status::print(self.env, &cluster),
        }
    }

    async fn survey(&self) -> Result<Survey, CtlError> {
        let mut survey = None;
        self.wait(async || {
            survey = Some(Survey::take(self.env, self.client).await?);
            Ok(None)
        })
        .await?;
        Ok(survey.expect("the wait ends with a survey"))
    }

    async fn poll(&self) -> Result<Cluster, CtlError> {
        Cluster::poll(self.env, self.client).await
    }

    async fn wait(&self, obstacle: impl AsyncFnMut() -> Result<Option<String>, CtlError>) -> Result<(), CtlError> {
        until_clear(self.env, self.args.step_timeout, obstacle).await
    }

    async fn catch_up(&self) -> Result<(), CtlError> {
        let mut progress = CatchUp::default();
        self.wait(async || Ok(progress.obstacle(&self.poll().await?))).await
    }

    /// Returns once the node leads nothing, and every shard has a quorum without it.
    async fn drain(&self, step: &Step) -> Result<(), CtlError> {
        let (node, name) = (step.node.id, &step.node.name);
        let reason = self.baseline.reason(self.plan.target.map_or(RESTART, |_| UPGRADE));
        let begin = Begin {
            id: Some(RequestId::random()),
            ..Begin::default()
        };
        self.wait(async || {
            let survey = Survey::take(self.env, self.client).await?;
            let drain = survey.drain(node);
            if survey.drained_by(node) == DrainedBy::None {
                if drain.is_some_and(|op| Some(op.request) == begin.id && op.state.is_over()) {
                    return Err(CtlError::new(
                        exit::CONFLICT,
                        format!("the drain of {name} was cancelled"),
                    ));
                }
                let op = start_op(self.client, step.drain_goal(), None, &reason, begin).await?;
                return Ok(Some(format!("{op} has not drained {name}")));
            }
            if let Some(op) = drain.filter(|op| !op.state.is_over()) {
                return Ok(Some(format!("{} has not drained {name}", op.id)));
            }
            // A drained node can win elections again, for example while the other disks are slow.
            let mut replicas = survey
                .cluster
                .answered
                .get(&node)
                .into_iter()
                .flat_map(|status| &status.replicas);
            if let Some(led) = replicas.find(|replica| replica.leader == Some(node)) {
                return Ok(Some(format!("{name} still leads {}", led.shard.id)));
            }
            // The directory needs a few seconds to notice that a node is down.
            if let Some(&other) = survey.cluster.silent.keys().find(|&&other| other != node) {
                return Ok(Some(format!("{} does not answer", survey.cluster.node_name(other))));
            }
            ask(self.client, Request::MayStop { nodes: vec![node] })
                .await
                .map(|_| None)
        })
        .await
    }

    /// The command may exit before the node has stopped, so only a new process on the wrong version is an error.
    async fn restart(&self, node: &NodeInfo) -> Result<(), CtlError> {
        let (name, target, began) = (&node.name, self.plan.target, Instant::now());
        self.env.changes_here();
        waiting::wait_for("waiting for the restart command");
        self.restarter
            .restart(&self.args.restart_with, node, self.args.step_timeout)
            .await?;
        self.wait(async || {
            let elapsed_ms = began.elapsed().as_millis() as u64;
            match (self.poll().await?.answered.get(&node.id), target) {
                (None, _) => Ok(Some(format!("{name} does not answer"))),
                (Some(status), Some(target)) if Version::of(status) == Some(target) => Ok(None),
                (Some(status), _) if status.uptime_ms >= elapsed_ms => Ok(Some(format!("{name} has not restarted"))),
                (Some(_), None) => Ok(None),
                (Some(status), Some(target)) => {
                    let message = format!("{name} restarted on version {}, not {target}", status.version);
                    Err(CtlError::new(exit::SKEW, message)
                        .with_committed(Committed::Yes)
                        .next(format!("install isxd {target} on {name}")))
                }
            }
        })
        .await
    }

    async fn check_findings(&self, node: &NodeInfo) -> Result<(), CtlError> {
        let mut findings = Vec::new();
        let waited = until_clear(self.env, self.args.grace, async || {
            findings = self.baseline.new_findings(&self.poll().await?);
            Ok(findings.first().map(|finding| finding.what.clone()))
        })
        .await;
        let blockers = findings.into_iter().map(|finding| {
            let next = command!(
                "isxctl health {0}\nisxctl health --mute {0} --for 1h   accepts the finding",
                finding.code
            );
            blocker(finding.code, "", finding.what, next)
        });
        refuse(
            exit::REFUSED,
            &format!(
                "a new finding stopped the {} at {}",
                self.plan.target.map_or("restart", |_| "upgrade"),
                node.name
            ),
            blockers,
        )
        .and(waited)
    }

    /// An operator may have drained the node since the plan was made, so this checks the owner again.
    async fn undrain(&self, node: &NodeInfo) -> Result<(), CtlError> {
        self.wait(async || {
            if Survey::take(self.env, self.client).await?.drained_by(node.id) == DrainedBy::Upgrade {
                let request = Request::ChangeNode {
                    node: node.id,
                    change: NodeChange::Undrain,
                    id: RequestId::random(),
                    dry_run: false,
                };
                ask(self.client, request).await?;
            }
            Ok(None)
        })
        .await
    }
}
