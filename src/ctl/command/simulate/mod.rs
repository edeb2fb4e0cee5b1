//! `isxctl simulate`: what the planner would do if something happened to a cluster, in numbers.
//!
//! It calls the planner of the daemon itself, on the metadata of the operator's cluster or on one made up from a seed: the answer to
//! "what if" is the answer of the code that would have to do it. Nothing is changed anywhere.
mod own;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use serde_json::{Value, json};

use crate::args::size_within;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::json::named;
use crate::render::text;
use crate::render::text::size;
use isx_placement::apply::Applier;
use isx_placement::check::{self, Tolerance};
use isx_placement::plan::{BlockCode, Blocker, Goals, Plan, Range, Spread, plan};
use isx_placement::rules;
use isx_placement::rules::RuleReport;
use isx_placement::synthetic::Synthetic;
use isx_placement::view::{ClusterView, Health, Intent, NodeView, Pace, ShardView};
use isx_protocol::id::NodeId;

/// What happens, and to which cluster.
#[derive(Debug, Clone, Args)]
pub struct SimulateArgs {
    /// Simulate the permanent loss of these nodes
    #[arg(long, value_delimiter = ',', value_name = "NODES")]
    pub lose: Vec<String>,
    /// Simulate draining these nodes
    #[arg(long, value_delimiter = ',', value_name = "NODES")]
    pub drain: Vec<String>,
    /// Simulate adding empty nodes, such as 2@c for two in zone c (repeatable)
    #[arg(long, value_name = "COUNT@ZONE", value_parser = growth)]
    pub add: Vec<(u32, String)>,
    /// Multiply the load by this factor, such as x2
    #[arg(long, value_name = "xN", value_parser = factor)]
    pub load: Option<u64>,
    /// Rate limit for replica moves
    #[arg(long, default_value = "normal", value_parser = pace)]
    pub pace: Pace,
    /// Also simulate this plan file
    #[arg(long, value_name = "FILE", conflicts_with = "MadeUp")]
    pub plan: Option<PathBuf>,
    /// Print this many of the first planned steps
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub steps: usize,
    /// With any of these, no cluster is asked.
    #[command(flatten)]
    pub made_up: Option<MadeUp>,
}

/// A cluster that is made up.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Synthetic cluster (instead of the current one)")]
pub struct MadeUp {
    /// Number of nodes (n1, n2, ...), spread across the zones
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=20_000))]
    pub nodes: u32,
    /// Number of zones (zone-a, zone-b, ...)
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub zones: u32,
    /// Number of shards
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=20_000_000))]
    pub shards: u32,
    /// Replicas per shard
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=7))]
    pub replicas: u32,
    /// Minimum number of zones that a shard's replicas span
    #[arg(long, default_value_t = 1, value_name = "ZONES", value_parser = clap::value_parser!(u32).range(1..=7))]
    pub rule_zones: u32,
    /// Mean shard size; sizes range from 0.25 to 1.75 times this
    #[arg(long, default_value = "64MiB", value_name = "SIZE", value_parser = size_within(1 << 20..=64 << 30))]
    pub shard_size: u64,
    /// Size of each disk
    #[arg(long, default_value = "1TiB", value_name = "SIZE", value_parser = size_within(1 << 30..=1 << 50))]
    pub disk_size: u64,
    /// Mean requests per second per shard
    #[arg(long, default_value_t = 20, value_name = "PER_S", value_parser = clap::value_parser!(u64).range(0..=1_000_000))]
    pub shard_load: u64,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Start from an unbalanced placement
    #[arg(long)]
    pub scattered: bool,
}

/// The cluster before anything happens to it.
struct Now {
    /// Nodes, zones, shards, and the most copies of a shard.
    counts: [u64; 4],
    /// The fewest replicas of a shard.
    fewest_replicas: u64,
    /// Of all copies. Unit: bytes.
    bytes: u64,
    tolerance: Tolerance,
}

impl Now {
    fn of(view: &ClusterView) -> Self {
        let zones: BTreeSet<&str> = view.nodes.iter().map(|node| node.zone.as_str()).collect();
        let copies = view.shards.iter().map(|shard| shard.replicas.len()).max();
        Self {
            counts: [view.nodes.len(), zones.len(), view.shards.len(), copies.unwrap_or(0)].map(|count| count as u64),
            fewest_replicas: view
                .shards
                .iter()
                .map(|shard| shard.replicas.len() as u64)
                .min()
                .unwrap_or(0),
            bytes: view
                .shards
                .iter()
                .map(|shard| shard.bytes * shard.replicas.len() as u64)
                .sum(),
            tolerance: check::tolerance(view),
        }
    }
}

/// What came of it.
struct Answer {
    now: Now,
    plan: Plan,
    rules: Vec<RuleReport>,
    took: Duration,
}

impl Answer {
    fn of(now: Now, view: &ClusterView) -> Self {
        let (start, blocker) = (Instant::now(), lost_directory(view));
        let steps_max = blocker.as_ref().map(|_| 0);
        let mut plan = plan(
            view,
            &Goals {
                steps_max,
                ..Goals::all()
            },
        );
        if let Some(blocker) = blocker {
            plan.refusals = vec![blocker];
            plan.notes.clear();
        }
        Self {
            now,
            plan,
            took: start.elapsed(),
            // A service's own settings can have the name of the rule that overrides them.
            rules: Vec::from_iter(rules::check(view).into_iter().filter(|rule| rule.shards > 0)),
        }
    }
}

/// The planner runs on the directory's leader, so without the directory's majority it takes no step.
fn lost_directory(view: &ClusterView) -> Option<Blocker> {
    let is_directory = |shard: &&ShardView| {
        view.services
            .get(usize::from(shard.service))
            .is_some_and(|service| service.name == "directory")
    };
    let directory = view.shards.iter().find(is_directory)?;
    let voters = Vec::from_iter(directory.replicas.iter().filter(|replica| replica.role.votes()));
    let is_up = |id| {
        view.nodes
            .iter()
            .any(|node| node.id == id && node.health != Health::Down)
    };
    let up = voters.iter().filter(|replica| is_up(replica.node)).count();
    (2 * up <= voters.len()).then(|| Blocker {
        code: BlockCode::Quorum,
        object: directory.id.to_string(),
        shards: view.shards.len() as u64,
        text: format!(
            "nothing heals without the directory's majority: {up} of its {} voters would be up",
            voters.len()
        ),
        next: vec!["isxctl recover --help".to_owned()],
    })
}

/// Takes the cluster or makes one up, lets it happen, plans, reports.
pub(crate) async fn run(env: &Environment, mut args: SimulateArgs) -> Ended {
    let (now, view) = match args.made_up.clone() {
        Some(made_up) => {
            let (now, view, evened) = make_up(&mut args, &made_up)?;
            if evened > 0 {
                env.say(&format!(
                    "evened out first, as a running cluster is: {} steps",
                    grouped(evened)
                ));
            }
            (now, view)
        }
        None => own::view(env, &args).await?,
    };
    let answer = Answer::of(now, &view);
    env.print_either(&document(&args, &answer), &report(&args, &answer))
}

/// A made-up cluster after what happens to it, and how many steps evened it out before.
fn make_up(args: &mut SimulateArgs, made_up: &MadeUp) -> Result<(Now, ClusterView, u64), CtlError> {
    let made = Synthetic {
        nodes: made_up.nodes,
        zones: made_up.zones,
        shards: made_up.shards,
        replicas: made_up.replicas,
        rule_zones: made_up.rule_zones,
        shard_bytes: made_up.shard_size,
        disk_bytes: made_up.disk_size,
        shard_load: made_up.shard_load,
        seed: made_up.seed,
    };
    let mut view = made.build();
    let happens = !(args.lose.is_empty() && args.drain.is_empty() && args.add.is_empty()) || args.load.is_some();
    let evened = if happens && !made_up.scattered {
        even_out(&mut view)
    } else {
        0
    };
    // `c` and `zone-c` are one zone here.
    for (_, zone) in args.add.iter_mut().filter(|(_, zone)| !zone.starts_with("zone-")) {
        zone.insert_str(0, "zone-");
    }
    let find = |name: &str| {
        let found = name
            .parse()
            .ok()
            .filter(|id: &NodeId| (1..=made_up.nodes.into()).contains(&id.0));
        let text = || {
            format!(
                "there is no node {name}: the simulated nodes are n1 to n{}",
                made_up.nodes
            )
        };
        found.ok_or_else(|| CtlError::new(exit::NOT_FOUND, text()))
    };
    let first_new = u64::from(made_up.nodes) + 1;
    let now = Now::of(&view);
    let_happen(&mut view, args, find, first_new)?;
    Ok((now, view, evened))
}

fn even_out(view: &mut ClusterView) -> u64 {
    let plan = plan(
        view,
        &Goals {
            split: false,
            merge: false,
            ..Goals::all()
        },
    );
    let places: BTreeMap<_, _> = view
        .shards
        .iter()
        .enumerate()
        .map(|(at, shard)| (shard.id, at))
        .collect();
    let mut applier = Applier::new(view);
    for step in &plan.steps {
        applier.apply_at(view, step, places[&step.shard]);
    }
    // That was long ago.
    view.recent.clear();
    plan.steps.len() as u64
}

/// New nodes get ids from `first_new` on, and a disk like the largest.
fn let_happen(
    view: &mut ClusterView,
    args: &SimulateArgs,
    find: impl Fn(&str) -> Result<NodeId, CtlError>,
    first_new: u64,
) -> Result<(), CtlError> {
    let ids = |names: &[String]| names.iter().map(|name| find(name)).collect::<Result<Vec<_>, _>>();
    let (lost, drained) = (ids(&args.lose)?, ids(&args.drain)?);
    view.settings.pace = args.pace;
    for node in &mut view.nodes {
        if lost.contains(&node.id) {
            (node.health, node.down_ms, node.maintenance) = (Health::Down, view.settings.heal_after_ms, false);
        }
        if drained.contains(&node.id) {
            node.intent = Intent::DrainAll;
        }
    }
    let disk_bytes = view.nodes.iter().map(|node| node.disk_total).max().unwrap_or(0);
    let zones = args
        .add
        .iter()
        .flat_map(|(count, zone)| std::iter::repeat_n(zone, *count as usize));
    view.nodes.extend(
        (first_new..)
            .zip(zones)
            .map(|(id, zone)| NodeView::up(NodeId(id), zone, disk_bytes)),
    );
    for shard in &mut view.shards {
        shard.load = shard.load.saturating_mul(args.load.unwrap_or(1));
    }
    Ok(())
}

fn report(args: &SimulateArgs, answer: &Answer) -> String {
    let plan = &answer.plan;
    let mut text = String::new();
    let mut line = |name: &str, words: &str| {
        let _ = writeln!(text, "{name:<10} {words}");
    };
    let ([nodes, zones, shards, copies], bytes) = (answer.now.counts, size(answer.now.bytes));
    let (nodes, zones, shards) = (counted(nodes, "node"), counted(zones, "zone"), counted(shards, "shard"));
    let copies = match answer.now.fewest_replicas {
        fewest if fewest == copies => text::copies(copies),
        fewest => format!("{fewest} to {copies} copies"),
    };
    let whose = args.made_up.as_ref().map_or_else(
        || "your cluster".to_owned(),
        |made_up| format!("a made-up cluster (seed {})", made_up.seed),
    );
    line(
        "simulated",
        &format!("{whose}: {nodes} in {zones}, {shards}, {copies}, {bytes} in all"),
    );
    line("happens", &happenings(args));
    line(
        "planned",
        &format!(
            "in {:.2} s with {} of memory at most, by the planner that isxd runs",
            answer.took.as_secs_f64(),
            peak_memory().map_or_else(|| "an unknown amount".to_owned(), size)
        ),
    );
    text.push('\n');
    text += &spreads(&plan.before, &plan.after);
    text.push('\n');
    let mut line = |name: &str, words: &str| {
        let _ = writeln!(text, "{name:<10} {words}");
    };
    line("can lose", &format!("now: {}", tolerance(answer.now.tolerance)));
    line(
        "",
        &format!("once it has happened: {}", tolerance(plan.tolerance_before)),
    );
    line("", &format!("lowest on the way: {}", tolerance(plan.tolerance_lowest)));
    line("", &format!("in the end: {}", tolerance(plan.tolerance_after)));
    for rule in &answer.rules {
        line(
            "rule",
            &format!(
                "{} ({}): holds once it has happened: {}; after losing 1 node {}; after losing 1 zone {}",
                rule.rule, rule.scope, rule.now.text, rule.after_node.text, rule.after_zone.text
            ),
        );
    }
    let counts: Vec<String> = plan
        .counts()
        .iter()
        .map(|(why, count)| format!("{why} {}", grouped(*count)))
        .collect();
    let counts = if counts.is_empty() {
        String::new()
    } else {
        format!(": {}", counts.join(", "))
    };
    line("steps", &format!("{}{counts}", grouped(plan.steps.len() as u64)));
    let moves = plan.steps.iter().filter(|step| step.receiver().is_some()).count() as u64;
    line(
        "copies",
        &format!("{} made, {} over the network", grouped(moves), size(plan.bytes)),
    );
    if let Some(fullest) = plan
        .disks
        .iter()
        .max_by_key(|disk| (percent(disk.peak, disk.total), disk.peak))
    {
        line(
            "disk",
            &format!(
                "{} is the fullest on the way: {} % of {}",
                fullest.node,
                percent(fullest.peak, fullest.total),
                size(fullest.total)
            ),
        );
    }
    line(
        "time",
        &format!(
            "{} to {} at pace {} ({}/s per node and direction)",
            text::span(plan.time_ms.0),
            text::span(plan.time_ms.1),
            args.pace,
            size(args.pace.bytes_per_second())
        ),
    );
    for note in &plan.notes {
        line("note", &note.text);
    }
    let refused: u64 = plan.refusals.iter().map(|blocker| blocker.shards).sum();
    line(
        "refused",
        &if plan.refusals.is_empty() {
            "nothing".to_owned()
        } else {
            counted(refused, "shard")
        },
    );
    for Blocker {
        code, text: what, next, ..
    } in &plan.refusals
    {
        let _ = writeln!(text, "  {:<15} {what}", code.to_string());
        for command in next {
            let _ = writeln!(text, "  {:<15} {command}", "try");
        }
    }
    for (number, step) in plan.steps.iter().take(args.steps).enumerate() {
        let _ = writeln!(text, "{:>9}  {step}", number + 1);
    }
    text
}

fn happenings(args: &SimulateArgs) -> String {
    let mut all = Vec::from_iter(
        args.plan
            .iter()
            .map(|path| format!("what {} says, taken as done", path.display())),
    );
    if !args.lose.is_empty() {
        all.push(format!("{} lost", args.lose.join(", ")));
    }
    if !args.drain.is_empty() {
        all.push(format!("{} drained", args.drain.join(", ")));
    }
    for (count, zone) in &args.add {
        all.push(format!("{count} new in {zone}"));
    }
    if let Some(factor) = args.load {
        all.push(format!("load x{factor}"));
    }
    match (all.is_empty(), &args.made_up) {
        (true, Some(_)) => "nothing: shards are where chance put them".to_owned(),
        (true, None) => "nothing".to_owned(),
        (false, _) => all.join("; "),
    }
}

/// A name, before, after, and how such a number is shown.
type SpreadRow = (&'static str, Range, Range, fn(u64) -> String);

/// Before and after side by side: least, mean and most of each.
fn spreads(before: &Spread, after: &Spread) -> String {
    let mut text = format!(
        "{:<10} {:>36}    {:>36}\n{:<10}",
        "", "ONCE IT HAS HAPPENED", "IN THE END", "PER NODE"
    );
    for _ in 0..2 {
        let _ = write!(text, " {:>12}{:>12}{:>12}   ", "LEAST", "MEAN", "MOST");
    }
    text.truncate(text.trim_end().len());
    text.push('\n');
    let number: fn(u64) -> String = grouped;
    let share: fn(u64) -> String = |permille| format!("{}.{} %", permille / 10, permille % 10);
    let rows: [SpreadRow; 5] = [
        ("copies", before.replicas, after.replicas, number),
        ("bytes", before.bytes, after.bytes, size),
        ("leaders", before.leaders, after.leaders, number),
        ("requests/s", before.load, after.load, number),
        ("disk", before.disk_permille, after.disk_permille, share),
    ];
    for (name, before, after, show) in rows {
        let mut row = format!("{name:<10}");
        for range in [before, after] {
            let _ = write!(
                row,
                " {:>12}{:>12}{:>12}   ",
                show(range.min),
                show(range.mean),
                show(range.max)
            );
        }
        let _ = writeln!(text, "{}", row.trim_end());
    }
    text
}

fn tolerance(tolerance: Tolerance) -> String {
    let plural = |count: u32, word: &str| format!("{count} {word}{}", if count == 1 { "" } else { "s" });
    let text = format!(
        "{} and {}",
        plural(tolerance.nodes, "node"),
        plural(tolerance.zones, "zone")
    );
    match tolerance.without_quorum {
        0 => text + ", whichever they are",
        1 => text + "; 1 shard refuses writes",
        count => format!("{text}; {} shards refuse writes", grouped(count)),
    }
}

fn document(args: &SimulateArgs, answer: &Answer) -> Value {
    let plan = &answer.plan;
    let counts: BTreeMap<String, u64> = plan.counts().iter().map(|(why, n)| (why.to_string(), *n)).collect();
    let verdict = |verdict: &rules::Verdict| json!({"holds": verdict.holds, "text": verdict.text});
    let rules: Vec<Value> = answer
        .rules
        .iter()
        .map(|rule| {
            json!({
                "rule": rule.rule, "scope": rule.scope, "shards": rule.shards, "now": verdict(&rule.now),
                "afterNode": verdict(&rule.after_node), "afterZone": verdict(&rule.after_zone),
            })
        })
        .collect();
    let fullest = plan
        .disks
        .iter()
        .max_by_key(|disk| (percent(disk.peak, disk.total), disk.peak));
    let next: Vec<&String> = plan.refusals.iter().flat_map(|blocker| &blocker.next).collect();
    let [nodes, zones, shards, replicas] = answer.now.counts;
    json!({
        "schema": "isx.simulate/1",
        "nodes": nodes, "zones": zones, "shards": shards, "replicas": replicas,
        "seed": args.made_up.as_ref().map(|made_up| made_up.seed),
        "happens": happenings(args),
        "planMs": answer.took.as_millis() as u64, "peakMemoryBytes": peak_memory(),
        "before": named(&plan.before), "after": named(&plan.after),
        "toleranceNow": named(&answer.now.tolerance), "toleranceBefore": named(&plan.tolerance_before),
        "toleranceLowest": named(&plan.tolerance_lowest),
        "toleranceAfter": named(&plan.tolerance_after),
        "steps": plan.steps.len(), "stepsByReason": counts,
        "firstSteps": named(&&plan.steps[..args.steps.min(plan.steps.len())]),
        "bytes": plan.bytes, "timeMs": {"from": plan.time_ms.0, "to": plan.time_ms.1, "pace": args.pace},
        "fullestDisk": named(&fullest), "rules": rules, "notes": plan.notes, "refusals": named(&plan.refusals), "next": next,
    })
}

fn percent(part: u64, whole: u64) -> u64 {
    (u128::from(part) * 100).div_ceil(u128::from(whole.max(1))) as u64
}

fn counted(count: u64, word: &str) -> String {
    format!("{} {word}{}", grouped(count), if count == 1 { "" } else { "s" })
}

/// With commas between thousands.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// The most memory this process has used, as the kernel counts it. Unit: bytes.
fn peak_memory() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

fn growth(text: &str) -> Result<(u32, String), String> {
    let bad = || "how many and where, such as 2@zone-c".to_owned();
    let (count, zone) = text.split_once('@').ok_or_else(bad)?;
    let zone = zone.strip_prefix("zone=").unwrap_or(zone);
    let count = count
        .parse()
        .ok()
        .filter(|count| (1..=10_000).contains(count))
        .ok_or_else(bad)?;
    if zone.is_empty() {
        Err(bad())
    } else {
        Ok((count, zone.to_owned()))
    }
}

fn factor(text: &str) -> Result<u64, String> {
    let number = text.strip_prefix('x').unwrap_or(text);
    number
        .parse()
        .ok()
        .filter(|factor| (1..=10_000).contains(factor))
        .ok_or_else(|| "a whole factor, such as x2".to_owned())
}

fn pace(text: &str) -> Result<Pace, String> {
    match text {
        "gentle" => Ok(Pace::Gentle),
        "normal" => Ok(Pace::Normal),
        "fast" => Ok(Pace::Fast),
        _ => Err("gentle, normal or fast".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: SimulateArgs,
    }

    fn args(line: &str) -> SimulateArgs {
        Line::try_parse_from(std::iter::once("simulate").chain(line.split_whitespace()))
            .expect("a command line")
            .args
    }

    fn answer(args: &SimulateArgs) -> Result<Answer, CtlError> {
        let made_up = args.made_up.as_ref().expect("a made-up cluster");
        make_up(&mut args.clone(), made_up).map(|(now, view, _)| Answer::of(now, &view))
    }

    #[test]
    fn what_happens_is_read_in_several_spellings() {
        for spelling in ["2@zone-c", "2@zone=c", "2@c", "2@zone=zone-c"] {
            let mut args = args(&format!("--nodes 2 --shards 1 --replicas 1 --add {spelling}"));
            let made_up = args.made_up.clone().expect("a made-up cluster");
            let (_, view, _) = make_up(&mut args, &made_up).expect("a cluster");
            assert_eq!(
                view.nodes.iter().filter(|node| node.zone == "zone-c").count(),
                2,
                "{spelling}"
            );
        }
        assert!(args("--lose n1").made_up.is_none());
        assert!(growth("2").is_err() && growth("0@c").is_err() && growth("2@").is_err());
        assert_eq!((factor("x2"), factor("3")), (Ok(2), Ok(3)));
        assert!(factor("x0").is_err() && factor("x1.5").is_err());
        assert_eq!(grouped(1_234_567), "1,234,567");
        assert_eq!([grouped(0), grouped(999), grouped(1000)], ["0", "999", "1,000"]);
    }

    #[test]
    fn a_loss_is_reported_with_what_it_takes_to_heal() {
        let args = args("--nodes 9 --shards 300 --lose n3 --add 1@zone-c --steps 2");
        let answer = answer(&args).expect("a cluster");
        let text = report(&args, &answer);
        for part in [
            "happens    n3 lost; 1 new in zone-c",
            "now: 1 node and 1 zone",
            "happened: 0 nodes and 0 zones, whichever they are",
            "in the end: 1 node and 1 zone, whichever they are",
            "refused    nothing",
            "(heal)",
        ] {
            assert!(text.contains(part), "no `{part}` in\n{text}");
        }
        let json = document(&args, &answer);
        assert_eq!(json["toleranceAfter"]["nodes"], 1);
        assert_eq!(json["firstSteps"].as_array().map(Vec::len), Some(2));
        assert!(json["stepsByReason"]["heal"].as_u64() > Some(50), "{json}");
    }

    #[test]
    fn what_cannot_be_healed_is_refused_with_a_code_and_a_command() {
        let args = args("--nodes 3 --shards 20 --lose n3");
        let text = report(&args, &answer(&args).expect("a cluster"));
        assert!(
            text.contains("NO_TARGET_NODE") && text.contains("isxctl token create"),
            "{text}"
        );
        let missing = answer(&self::args("--nodes 3 --lose n9")).err().expect("no such node");
        assert_eq!(missing.exit, exit::NOT_FOUND);
    }

    #[test]
    fn a_count_of_one_is_singular() {
        let args = args("--nodes 1 --zones 1 --shards 1 --replicas 1 --lose n1");
        let text = report(&args, &answer(&args).expect("a cluster"));
        for part in [
            "1 node in 1 zone, 1 shard, 1 copy,",
            "1 shard refuses writes",
            "refused    1 shard\n",
        ] {
            assert!(text.contains(part), "no `{part}` in\n{text}");
        }
    }
}
