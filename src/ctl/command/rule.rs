//! Rules: where copies and leaders should be, and whether they are.
use clap::{Args, Subcommand};
use serde_json::json;

use crate::command::settings::print_changes;
use crate::command::settings::send_edits;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::{ask, current_map};
use crate::render::table::Listing;
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::edit::Edit;
use isx_protocol::id::RequestId;
use isx_protocol::operator::{Order, PlacementRule, RuleView};
use isx_protocol::request::{Request, Response};
use isx_protocol::shard_map::MapView;

/// Verbs on rules.
#[derive(Debug, Clone, Subcommand)]
pub enum RuleCommand {
    /// List placement rules, including those derived from service settings
    List,
    /// Create or update a placement rule
    #[command(
        before_help = "Examples:\n  isxctl rule set campaign --zones 2\n  isxctl rule set eu --service campaign --prefix eu- --leader-zone eu-1"
    )]
    Set {
        /// What it says.
        #[command(flatten)]
        rule: RuleArgs,
        /// Save the rule even if the cluster cannot satisfy it now
        #[arg(long)]
        even_if_unmet: bool,
        /// Show what would change, without changing it
        #[arg(long)]
        dry_run: bool,
    },
    /// Check whether a rule can be satisfied and preview its effect
    Check {
        /// What it says.
        #[command(flatten)]
        rule: RuleArgs,
    },
    /// Remove a rule; the service's own settings apply again
    Rm {
        /// Rule name
        name: String,
    },
}

/// What a rule says.
#[derive(Debug, Clone, Args)]
pub struct RuleArgs {
    /// Rule name; a rule named after a service applies to that service
    name: String,
    /// Apply only to shards of this service
    #[arg(long, value_name = "SERVICE")]
    service: Option<String>,
    /// Apply only to shards within this key prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<String>,
    /// Replicas per shard; defaults to the service's setting
    #[arg(long, visible_alias = "replicas", value_name = "COUNT")]
    copies: Option<u32>,
    /// Minimum number of zones that a shard's replicas span
    #[arg(long, value_name = "COUNT")]
    zones: Option<u32>,
    /// Preferred zone for leaders; empty for no preference
    #[arg(long, value_name = "ZONE")]
    leader_zone: Option<String>,
}

pub(crate) async fn run(env: &Environment, command: RuleCommand) -> Ended {
    let client = env.connect().await?;
    match command {
        RuleCommand::List => {
            let mut rules = client.request(ask::rules()).await?;
            let set = rules.iter().filter(|rule| rule.is_set);
            let scopes = Vec::from_iter(set.map(|rule| (rule.name.clone(), rule.scope.clone())));
            mark_shadowed(&mut rules, &scopes);
            list(env, &rules)
        }
        RuleCommand::Check { rule } => {
            let map = current_map(env, &client).await?;
            let rule = merged(&map, &rule);
            warn_of_ties(env, &map, &rule);
            check(env, &client, &map, &rule, false).await
        }
        RuleCommand::Set {
            rule,
            even_if_unmet,
            dry_run,
        } => {
            let map = current_map(env, &client).await?;
            let before = map.policy.rules.get(&rule.name).cloned();
            let rule = merged(&map, &rule);
            warn_of_ties(env, &map, &rule);
            if before.as_ref() == Some(&rule) {
                return env.print("nothing to change\n");
            }
            let edits = [Edit::Rule {
                seen: before.clone(),
                wanted: rule.clone(),
                unmet: even_if_unmet,
            }];
            // Tried first: what can't be met is said before the operator is asked.
            let can_be_meant = |error: CtlError| match error.blockers.is_empty() {
                true => error,
                false => error.next("the same with --even-if-unmet"),
            };
            send_edits(&client, &edits).await.map_err(can_be_meant)?;
            if dry_run {
                return check(env, &client, &map, &rule, even_if_unmet).await;
            }
            agree(env, &map, before.as_ref(), Some(&rule))?;
            send_edits(&client, &edits).await.map_err(can_be_meant)?;
            let before = before.as_ref().map_or(none(), words);
            print_changes(env, &rule.name, &before, &words(&rule))
        }
        RuleCommand::Rm { name } => {
            let order = Order::RemoveRule(name.clone());
            order_it(&client, order.clone()).await?;
            let map = current_map(env, &client).await?;
            agree(env, &map, map.policy.rules.get(&name), None)?;
            if env.global.dry_run {
                return env.print(&format!("rule {name} would be removed\n"));
            }
            order_it(&client, order).await?;
            env.print(&format!("rule {name} is removed\n"))
        }
    }
}

/// Consent to a rule that comes, goes or changes. Where shards get fewer copies by it, its name is wanted.
fn agree(
    env: &Environment,
    map: &MapView,
    before: Option<&PlacementRule>,
    after: Option<&PlacementRule>,
) -> Result<(), CtlError> {
    let Some(rule) = after.or(before) else { return Ok(()) };
    let what = match after {
        Some(_) => format!("set rule {}", rule.name),
        None => format!("remove rule {}", rule.name),
    };
    // Without a number a rule leaves it to the service.
    let covered =
        (map.services.iter()).filter(|service| rule.service.as_ref().is_none_or(|name| *name == service.name));
    let of_rule = covered
        .map(|service| [before, after].map(|rule| rule.and_then(|rule| rule.replicas).unwrap_or(service.replicas)));
    // A shard can also pass from one rule to another.
    let mut policy = map.policy.clone();
    policy.rules.remove(&rule.name);
    policy.rules.extend(after.map(|rule| (rule.name.clone(), rule.clone())));
    let of_shards = map.shards.iter().filter_map(|shard| {
        let service = (map.services.iter()).find(|service| service.name == shard.range.service())?;
        Some([&map.policy, &policy].map(|policy| policy.replicas_of(shard).unwrap_or(service.replicas)))
    });
    match of_rule.chain(of_shards).find(|[had, has]| has < had) {
        Some([had, has]) => {
            let left = has.saturating_sub(1) / 2;
            let what = format!(
                "{what}: {has} copies instead of {had}; each of its shards can lose {left} of them without refusing writes"
            );
            env.type_name(&what, &rule.name)
        }
        _ => env.consent(&what),
    }
}

async fn order_it(client: &Client, order: Order) -> Result<Response, CtlError> {
    let id = RequestId::random();
    ask(
        client,
        Request::Order {
            order,
            id,
            dry_run: false,
        },
    )
    .await
}

/// The rule as it is, with what the arguments change.
fn merged(map: &MapView, args: &RuleArgs) -> PlacementRule {
    let is_service = map.services.iter().any(|service| service.name == args.name);
    let mut rule = map.policy.rules.get(&args.name).cloned().unwrap_or(PlacementRule {
        name: args.name.clone(),
        service: is_service.then(|| args.name.clone()),
        zones: 1,
        ..PlacementRule::default()
    });
    let some = |text: &Option<String>, otherwise: Option<String>| match text {
        None => otherwise,
        Some(text) => Some(text.clone()).filter(|text| !text.is_empty()),
    };
    rule.service = some(&args.service, rule.service);
    rule.prefix = some(&args.prefix, rule.prefix);
    rule.leader_zone = some(&args.leader_zone, rule.leader_zone);
    rule.replicas = args.copies.or(rule.replicas);
    rule.zones = args.zones.unwrap_or(rule.zones);
    rule
}

fn words(rule: &PlacementRule) -> Vec<(&'static str, String)> {
    let number = |n: Option<u32>| n.map_or_else(|| "as the service says".to_owned(), |n| n.to_string());
    vec![
        ("scope", rule.scope()),
        ("copies", number(rule.replicas)),
        ("zones", rule.zones.to_string()),
        (
            "leader-zone",
            rule.leader_zone.clone().unwrap_or_else(|| "-".to_owned()),
        ),
    ]
}

fn none() -> Vec<(&'static str, String)> {
    ["scope", "copies", "zones", "leader-zone"]
        .map(|name| (name, "-".to_owned()))
        .to_vec()
}

async fn check(env: &Environment, client: &Client, map: &MapView, rule: &PlacementRule, even_if_unmet: bool) -> Ended {
    let (mut rules, blockers) = client.request(ask::check_rule(rule.clone())).await?;
    if !blockers.is_empty() && !even_if_unmet {
        let mut error = CtlError::new(
            exit::REFUSED,
            format!("rule {} can't be met; nothing was changed", rule.name),
        );
        error.next = blockers
            .iter()
            .flat_map(|b| b.next.lines().map(str::to_owned))
            .collect();
        error.next.push(
            env.again(&["--dry-run"], &["--even-if-unmet"])
                .replacen(" rule check ", " rule set ", 1),
        );
        error.blockers = blockers;
        return Err(error);
    }
    let scopes = Vec::from_iter(map.policy.rules.values().map(|rule| (rule.name.clone(), rule.scope())));
    mark_shadowed(&mut rules, &scopes);
    list(env, &rules)
}

/// Rules are not combined: of those with the same scope, only the first by name applies.
fn warn_of_ties(env: &Environment, map: &MapView, rule: &PlacementRule) {
    let is_tied = |other: &&PlacementRule| {
        other.name != rule.name && (&other.service, &other.prefix) == (&rule.service, &rule.prefix)
    };
    if let Some(other) = map.policy.rules.values().find(is_tied) {
        let (first, last) = ((&other.name).min(&rule.name), (&other.name).max(&rule.name));
        env.warn(&format!(
            "warning: the rules `{first}` and `{last}` have the same scope, so `{last}` has no effect; put all settings in one rule"
        ));
    }
}

/// The directory counts a rule that no shard follows as met. `scopes` has the name and the scope of each rule, in the order of names.
fn mark_shadowed(rules: &mut [RuleView], scopes: &[(String, String)]) {
    for rule in rules.iter_mut().filter(|rule| rule.is_set && rule.shards == 0) {
        if let Some((first, _)) = scopes
            .iter()
            .find(|(name, scope)| *scope == rule.scope && *name < rule.name)
        {
            rule.now = (false, format!("no: the rule {first} applies instead"));
            (rule.after_node, rule.after_zone) = ((false, "no".to_owned()), (false, "no".to_owned()));
        }
    }
}

fn list(env: &Environment, rules: &[RuleView]) -> Ended {
    let verdict = |(holds, text): &(bool, String)| (text.clone(), json!({"holds": holds, "why": text}));
    let listing = Listing::new("isx.rule.list/1")
        .column("RULE", "rule", |rule: &RuleView| rule.name.clone())
        .column("SCOPE", "scope", |rule| rule.scope.clone())
        .column("SATISFIED NOW", "now", |rule| verdict(&rule.now))
        .column("AFTER LOSING 1 NODE", "afterNode", |rule| verdict(&rule.after_node))
        .column("AFTER LOSING 1 ZONE", "afterZone", |rule| verdict(&rule.after_zone))
        .wide("COPIES", "copies", |rule| rule.replicas)
        .wide("ZONES", "zones", |rule| rule.zones)
        .wide("LEADER ZONE", "leaderZone", |rule| rule.leader_zone.clone())
        .wide("SHARDS", "shards", |rule| rule.shards)
        .wide(
            "SOURCE",
            "source",
            |rule| if rule.is_set { "operator" } else { "service" },
        )
        .with(rules);
    env.print_listing(&listing)
}
