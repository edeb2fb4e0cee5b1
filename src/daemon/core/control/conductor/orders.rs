//! What operators ask and order beyond operations: plans, rules, marks, the router, who is let in.
use std::collections::BTreeMap;

use super::plans::check_copies;
use super::view::Assumed;
use super::{Conductor, Seen, refused, told};
use isx_placement::plan::{self, BlockCode, Blocker, Goals};
use isx_placement::restart;
use isx_placement::rules::{self, Rule, RuleReport};
use isx_protocol::access_list::AccessChange;
use isx_protocol::edit::EDITS_MAX;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::RequestId;
use isx_protocol::message::Role;
use isx_protocol::operator::{MarkChange, Order, PlacementRule, Policy, Question, RuleView, Told};
use isx_protocol::quota::QuotaStatus;
use isx_protocol::request::Response;
use isx_protocol::shard_map::ReplicaRole;
use isx_protocol::units::{MARK, MUTE, RETENTION};

impl Conductor {
    pub(super) fn answer_question(&self, see: &Seen<'_>, question: Question, by: &str) -> Response {
        let told = match question {
            Question::Plan { goal, pace, at } => {
                if let Some(error) = at.and_then(|at| see.directory.stale(at)) {
                    return Response::Error(error);
                }
                let mut op = self.new_op(see, goal, by, "", RequestId(0));
                op.pace = pace.unwrap_or(op.pace);
                self.plan_view(see, &op).map(|plan| Told::Plan(Box::new(plan)))
            }
            Question::Audit { limit } => Ok(Told::Audit(see.directory.audit.latest(limit as usize))),
            Question::Users { name } => Ok(Told::Users(see.directory.users(name.as_deref()))),
            Question::Retention => Ok(Told::Retention(see.directory.retention.clone())),
            Question::Quotas => {
                let mut status = QuotaStatus::default();
                status.quotas = see.directory.quotas.clone();
                Ok(Told::Quotas(status))
            }
            Question::Access => Ok(Told::Access(see.directory.access.clone())),
            Question::Rules => {
                let view = self.cluster_view(see, None);
                Ok(Told::Rules {
                    rules: see.told_rules(&rules::check(&view), &view.rules, &see.map.policy),
                    blockers: Vec::new(),
                })
            }
            Question::CheckRule(rule) => self.check_rule(see, &rule).map(|(rules, blockers)| Told::Rules {
                rules,
                blockers: blockers.iter().map(told).collect(),
            }),
            Question::RestartOrder { max_parallel } => restart::order(&self.view_for_stopping(see), max_parallel)
                .map(Told::Batches)
                .map_err(|blockers| refused("the nodes can't be restarted one after another now", &blockers)),
            Question::ShardHistory(shard) => see.directory.past.of_shard(shard, see.map),
            Question::Events(filter) => Ok(Told::Events(see.directory.events(&filter))),
            Question::HttpTokens => Ok(Told::HttpTokens(see.directory.http_tokens(see.clock.wall_ms))),
            Question::Tokens => Ok(Told::Tokens(see.directory.token_views(see.clock.wall_ms))),
        };
        told.map_or_else(Response::Error, |told| Response::Told(Box::new(told)))
    }

    /// Whether an order may be given.
    pub(super) fn check_order(&self, see: &Seen<'_>, order: &Order, by: &str) -> Result<(), WireError> {
        let bad = |text: String| Err(WireError::new(Code::BadRequest, format!("{text}; nothing was changed")));
        match order {
            Order::SetRule { rule, unmet } => {
                let (_, blockers) = self.check_rule(see, rule)?;
                if blockers.is_empty() || *unmet {
                    return Ok(());
                }
                Err(refused(&format!("rule {} can't be met", rule.name), &blockers))
            }
            Order::SetRouter(settings) => settings.check().or_else(bad),
            Order::Set(edits) if edits.len() > EDITS_MAX => bad(format!("one order can have {EDITS_MAX} edits")),
            Order::Set(edits) => {
                see.directory.require_level_4("changing single settings")?;
                edits.iter().try_for_each(|edit| {
                    // A value that is wrong in itself must not pass for a conflict.
                    self.check_values(see, &edit.clone().overwriting(RequestId(0)), by)?;
                    self.check_values(see, &see.directory.merge_edit(edit)?, by)
                })
            }
            Order::Expel { node } => {
                see.directory.require_level_4("expelling a node")?;
                let stopped = isx_placement::check::ok_to_stop(&self.view_for_stopping(see), &[*node]);
                stopped.map_err(|blockers| refused(&format!("{node} can't be expelled now"), &blockers))
            }
            Order::Mark {
                shard,
                change: MarkChange::Pin(pin),
            } => {
                let known = see.map.shard(*shard);
                let copy = known.and_then(|known| known.replica_on_host(pin.node));
                if known.is_some() && copy.is_none_or(|copy| copy.role != ReplicaRole::Voter) {
                    let text = format!("{} is no voter of {shard}; nothing was changed", pin.node);
                    return Err(WireError::new(Code::BadTarget, text));
                }
                MARK.check_until(pin.until_ms, see.clock.wall_ms)
                    .or_else(|why| bad(format!("pin: {why}")))
            }
            Order::Mark {
                change: MarkChange::Sticky(until_ms),
                ..
            } if *until_ms > 0 => MARK
                .check_until(*until_ms, see.clock.wall_ms)
                .or_else(|why| bad(format!("sticky: {why}"))),
            Order::Mute { for_ms: 0, .. } => Ok(()),
            Order::Mute { for_ms, .. } => MUTE.check(*for_ms).or_else(|why| bad(format!("for: {why}"))),
            Order::CreateToken(new) => new.check().or_else(bad),
            Order::Mark { .. } | Order::RemoveRule(_) | Order::Admit { .. } | Order::RevokeToken(_) => Ok(()),
            // The node has checked that before: it knows where each replica stands.
            Order::SkipEntry(_) | Order::Finalize { .. } => Ok(()),
            // The cluster's first admins are in no list. With an entry for a lesser role, their next certificate would have that role.
            Order::CreateUser { name, role } | Order::Access(AccessChange::CreateUser { name, role, .. })
                if name == by && *role != Role::Admin && see.directory.users(Some(name)).is_empty() =>
            {
                let text =
                    format!("{name} is you, an admin: with this role your next certificate would not be an admin's");
                Err(WireError::new(Code::Exists, format!("{text}; nothing was changed")))
            }
            Order::SetRetention { after_ms, .. } => after_ms
                .map_or(Ok(()), |ms| RETENTION.check(ms))
                .or_else(|why| bad(format!("reclaim-after: {why}"))),
            Order::CreateReplacementToken { old, .. } if see.is_up(*old) => {
                let text = format!("{old} is running: stop it first, or add a node and use `isxctl node replace`");
                Err(WireError::new(Code::UnsafeOp, text))
            }
            // Judged where they are applied.
            Order::Access(_)
            | Order::SetQuota(_)
            | Order::CreateReplacementToken { .. }
            | Order::CreateUser { .. }
            | Order::RemoveUser { .. }
            | Order::IndexBuilt { .. }
            | Order::CreateUserToken { .. }
            | Order::CreateHttpToken { .. } => Ok(()),
        }
    }

    /// How it would be with a rule, and what stands in its way.
    fn check_rule(&self, see: &Seen<'_>, rule: &PlacementRule) -> Result<(Vec<RuleView>, Vec<Blocker>), WireError> {
        let bad = |text: String| WireError::new(Code::BadRequest, format!("{text}; nothing was changed"));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        if rule.name.is_empty() || rule.name.len() > RULE_NAME_MAX || !rule.name.chars().all(is_name) {
            let text = format!("a rule's name has up to {RULE_NAME_MAX} letters, digits and -_.");
            return Err(bad(text));
        }
        if let Some(replicas) = rule.replicas {
            check_copies(replicas)?;
        }
        if rule.prefix.is_some() && rule.service.is_none() {
            return Err(bad("a prefix is one of a service's keys: name the service".to_owned()));
        }
        if let (Some(service), Some(_)) = (&rule.service, &rule.prefix)
            && see.map.is_hashed(service)
        {
            return Err(bad(format!(
                "{service} is hashed, so the keys with a prefix lie in all of its shards"
            )));
        }
        if let Some(service) = &rule.service
            && !see.map.services.contains_key(service)
        {
            let text = format!("there is no service `{service}`; nothing was changed");
            return Err(WireError::new(Code::NoService, text));
        }
        let mut policy = see.map.policy.clone();
        policy.rules.insert(rule.name.clone(), rule.clone());
        let view = self.view_assuming(
            see,
            &Assumed {
                policy: Some(&policy),
                ..Assumed::default()
            },
        );
        let mut targets: BTreeMap<&str, u32> = BTreeMap::new();
        for node in view.nodes.iter().filter(|node| node.is_target()) {
            *targets.entry(node.zone.as_str()).or_default() += 1;
        }
        let nodes: u32 = targets.values().sum();
        let mut blockers = Vec::new();
        let mut block = |code: BlockCode, object: &str, text: String, next: &str| {
            blockers.push(Blocker {
                code,
                object: object.to_owned(),
                shards: 0,
                text,
                next: vec![next.to_owned()],
            });
        };
        let laid_down = view.rules.iter().skip(1 + see.map.services.len());
        let own = laid_down.filter(|known| stems_from(known, rule));
        let replicas = own.map(|rule| rule.replicas).max().or(rule.replicas).unwrap_or(3);
        if rule.zones > targets.len() as u32 {
            let text = format!(
                "{} zones are wanted; there are {} with nodes that can hold copies",
                rule.zones,
                targets.len()
            );
            block(BlockCode::NoTargetZone, "zones", text, "isxctl node add --zone NAME");
        }
        if rule.zones > replicas {
            let text = format!("{replicas} copies can't be in {} zones", rule.zones);
            // The next odd number.
            let (zones, odd) = (rule.zones, rule.zones | 1);
            let next = match check_copies(odd) {
                Ok(()) => format!("isxctl rule set {} --zones {zones} --replicas {odd}", rule.name),
                Err(_) => format!(
                    "isxctl rule set {} --zones {}",
                    rule.name,
                    replicas.min(targets.len() as u32)
                ),
            };
            block(BlockCode::NoTargetZone, "zones", text, &next);
        }
        if replicas > nodes {
            let text = format!("{replicas} copies need as many nodes; {nodes} can hold one");
            block(BlockCode::NoTargetNode, "nodes", text, "isxctl node add");
        }
        if let Some(zone) = &rule.leader_zone
            && !targets.contains_key(zone.as_str())
        {
            let text = format!("leaders are wanted in zone {zone}, in which no node can hold copies");
            let next = format!("isxctl node add --zone {zone}");
            block(BlockCode::NoTargetZone, zone, text, &next);
        }
        let goals = Goals {
            heal: true,
            zones: true,
            ..Goals::none()
        };
        let known = plan::plan(&self.cluster_view(see, None), &goals).refusals;
        let then = plan::plan(&view, &goals).refusals;
        for blocker in then {
            let is_same =
                |old: &Blocker| (old.code, &old.object, old.shards) == (blocker.code, &blocker.object, blocker.shards);
            if !known.iter().any(is_same) && !blockers.iter().any(|b| b.code == blocker.code) {
                blockers.push(blocker);
            }
        }
        let reports = rules::check(&view);
        let mut told = see.told_rules(&reports, &view.rules, &policy);
        told.retain(|told| told.is_set && told.name == rule.name);
        Ok((told, blockers))
    }
}

impl Seen<'_> {
    pub(super) fn told_rules(&self, reports: &[RuleReport], of: &[Rule], policy: &Policy) -> Vec<RuleView> {
        let mut told: Vec<RuleView> = Vec::new();
        // First come the directory's and the services' own.
        let own = 1 + self.map.services.len();
        for (at, (report, rule)) in reports.iter().zip(of).enumerate() {
            let is_set = at >= own && policy.rules.get(&rule.name).is_some_and(|set| stems_from(rule, set));
            let verdict = |verdict: &rules::Verdict| (verdict.holds, verdict.text.clone());
            let view = RuleView {
                name: report.rule.clone(),
                scope: if report.rule == "directory" && !is_set {
                    "directory".to_owned()
                } else {
                    report.scope.clone()
                },
                replicas: rule.replicas,
                zones: rule.zones,
                leader_zone: rule.leader_zone.clone(),
                shards: report.shards,
                is_set,
                now: verdict(&report.now),
                after_node: verdict(&report.after_node),
                after_zone: verdict(&report.after_zone),
            };
            // A service's own rule that another one stands in front of for all of its shards says nothing.
            if is_set || report.shards > 0 {
                told.push(view);
            }
        }
        // A rule that no shard follows is there all the same.
        for rule in policy
            .rules
            .values()
            .filter(|rule| !of.iter().skip(own).any(|known| stems_from(known, rule)))
        {
            let none = (true, "yes".to_owned());
            told.push(RuleView {
                name: rule.name.clone(),
                scope: rule.scope(),
                replicas: rule.replicas.unwrap_or(0),
                zones: rule.zones,
                leader_zone: rule.leader_zone.clone(),
                shards: 0,
                is_set: true,
                now: none.clone(),
                after_node: none.clone(),
                after_zone: none,
            });
        }
        told.sort_by(|a, b| (a.is_set, &a.name).cmp(&(b.is_set, &b.name)));
        told
    }
}

/// The name alone does not tell, because a service's settings and a shard's own number of replicas appear under the service's name.
fn stems_from(rule: &Rule, set: &PlacementRule) -> bool {
    (&rule.name, &rule.service, &rule.prefix) == (&set.name, &set.service, &set.prefix)
}

const RULE_NAME_MAX: usize = 64;
