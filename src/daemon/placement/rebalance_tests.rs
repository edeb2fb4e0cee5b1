//! A requested rebalancing, run in rounds as the conductor runs it: it ends even, or reports why not.
use super::apply::Applier;
use super::plan::{Goals, Limits, Step, StepKind, describe, next_steps_for, plan_requested};
use super::synthetic::{Synthetic, zone_name};
use super::view::{ClusterView, Health, Intent, ServiceView, ShardView};
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};

fn goals() -> Goals {
    Goals {
        split: false,
        merge: false,
        ..Goals::all()
    }
}

struct Model {
    view: ClusterView,
    /// The true load of each shard. The planner sees samples of it.
    loads: Vec<u64>,
    rng: fastrand::Rng,
}

impl Model {
    /// The directory, and the other shards in `services` equal parts.
    fn new(made: &Synthetic, services: usize) -> Self {
        let mut view = made.build();
        let count = view.shards.len();
        view.services = (0..=services).map(|n| ServiceView::named(&format!("s{n}"))).collect();
        view.shards[0].id = DIRECTORY_SHARD;
        for (at, shard) in view.shards[1..].iter_mut().enumerate() {
            shard.service = (1 + at * services / (count - 1)) as u16;
        }
        Self {
            view,
            loads: vec![0; count],
            rng: fastrand::Rng::with_seed(made.seed),
        }
    }

    /// Three idle nodes and 31 shards, all led by n1.
    fn lopsided() -> Self {
        let mut model = Self::new(
            &Synthetic {
                nodes: 3,
                shards: 31,
                ..Synthetic::default()
            },
            1,
        );
        model
            .view
            .shards
            .iter_mut()
            .for_each(|shard| shard.leader = Some(NodeId(1)));
        model
    }

    /// A second passes. Samples are off by up to 15 % and two requests, and operators keep the directory busy.
    fn sample(&mut self) {
        self.view.now_ms += 1_000;
        for (shard, &load) in self.view.shards.iter_mut().zip(&self.loads) {
            let noise = load * 15 / 100 + load.min(2);
            shard.load = self.rng.u64(load - noise..=load + noise);
        }
        self.view.shards[0].load = self.rng.u64(0..30);
    }

    /// Runs until the planner has no step. Steps take varying time, and a displaced leader picks its own successor.
    fn run(&mut self, goals: &Goals, is_requested: bool) {
        let requested_ms = is_requested.then_some(self.view.now_ms + 1);
        let (mut running, mut applier) = (Vec::<Step>::new(), Applier::new(&self.view));
        for _ in 0..2_000 {
            self.sample();
            running.extend(next_steps_for(
                &self.view,
                goals,
                &running,
                &Limits::of(&self.view),
                requested_ms,
            ));
            if running.is_empty() {
                return;
            }
            running.retain_mut(|step| {
                if let StepKind::SwapReplica { from, lead, .. } = &mut step.kind {
                    let shard = self
                        .view
                        .shards
                        .iter()
                        .find(|shard| shard.id == step.shard)
                        .expect("known");
                    *lead = shard
                        .replicas
                        .iter()
                        .map(|replica| replica.node)
                        .find(|node| node != from);
                }
                self.rng.u8(0..4) == 0 || !applier.apply(&mut self.view, step)
            });
        }
        panic!("it does not end: {running:?}");
    }

    /// Rebalances, and returns the verdict on the leaders.
    fn rebalance(&mut self) -> String {
        self.run(&goals(), true);
        describe(&self.view, &goals(), Some(self.view.now_ms)).remove(0).text
    }

    fn per_node(&self, figure: impl Fn(&ShardView) -> u64) -> Vec<u64> {
        let led = |id| self.view.shards.iter().filter(move |shard| shard.leader == Some(id));
        self.view
            .nodes
            .iter()
            .map(|node| led(node.id).map(&figure).sum())
            .collect()
    }
}

#[test]
#[ignore = "slow"]
fn a_rebalancing_ends_even_after_drains_and_joins_and_a_second_moves_nothing() {
    let mut failures = Vec::new();
    for seed in 0..150 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (nodes, most_shards) = (rng.u32(3..=6), [20, 60, 300][rng.usize(..3)]);
        let made = Synthetic {
            nodes: rng.u32(3..=nodes),
            zones: rng.u32(1..=3),
            shards: rng.u32(11..=most_shards),
            shard_bytes: [0, 64 << 10, 64 << 20][rng.usize(..3)],
            seed,
            ..Synthetic::default()
        };
        let mut model = Model::new(&made, rng.usize(1..=3));
        let (load, busy_services) = ([0, 1, 10, 100, 5_000][rng.usize(..5)], rng.u16(1..=3));
        model.loads = model
            .view
            .shards
            .iter()
            .map(|shard| load * u64::from(shard.service <= busy_services))
            .collect();
        let automatic = if rng.bool() { goals() } else { Goals::needful() };
        for node in made.nodes..nodes {
            made.add(&mut model.view, 1, &zone_name(node % made.zones));
            model.run(&automatic, false);
        }
        for _ in 0..rng.u32(0..=3) {
            let node = rng.usize(..nodes as usize);
            for intent in [[Intent::DrainLeaders, Intent::DrainAll][rng.usize(..2)], Intent::Stay] {
                model.view.nodes[node].intent = intent;
                model.run(&automatic, false);
            }
        }
        let verdict = model.rebalance();
        let counts = model.per_node(|_| 1);
        let (least, most) = (counts.iter().min().expect("nodes"), counts.iter().max().expect("nodes"));
        model.sample();
        let again = plan_requested(&model.view, &goals()).steps;
        // Two groups of nodes that share no shard can end two apart, and the verdict must say so.
        let is_true = (verdict == "leaders are even") == (most - least <= (least / 10).max(1));
        if most - least > (least / 10).max(2) || !is_true || !again.is_empty() {
            let next = again.first().map(ToString::to_string);
            failures.push(format!(
                "seed {seed}, load {load} on {busy_services} of {} services: {counts:?}, {verdict}, then {next:?}",
                model.view.services.len() - 1
            ));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[test]
fn an_uneven_end_is_reported_with_its_reason() {
    let check = |prepare: fn(&mut Model), reason: &str| {
        let mut model = Model::lopsided();
        prepare(&mut model);
        let verdict = model.rebalance();
        assert!(
            verdict.starts_with("leaders are uneven: ") && verdict.contains(reason),
            "{reason}: {verdict}"
        );
    };
    check(
        |model| model.view.nodes[2].intent = Intent::DrainLeaders,
        "n3 is drained",
    );
    check(|model| model.view.nodes[2].health = Health::Down, "n3 is down");
    check(|model| model.view.nodes[2].disk.is_slow = true, "n3 has a slow disk");
    check(
        |model| model.view.rules[0].leader_zone = Some(zone_name(0)),
        "30 kept by a rule's leader zone",
    );
    check(
        |model| {
            model.view.shards[1..21]
                .iter_mut()
                .for_each(|shard| shard.is_pinned = true)
        },
        "20 pinned",
    );
    check(
        |model| model.view.settings.hysteresis_percent = 100,
        "within the hysteresis",
    );
    check(
        |model| {
            model.loads.fill(100);
            model.loads[5] = 9_000;
        },
        "n1 leads the hot shard s-6",
    );
}

#[test]
fn busy_shards_are_exchanged_for_idle_ones() {
    let mut model = Model::lopsided();
    model.rebalance();
    model.view.recent.clear();
    model.loads = model
        .view
        .shards
        .iter()
        .map(|shard| 1_000 * u64::from(shard.leader == Some(NodeId(2))))
        .collect();
    assert_eq!(model.rebalance(), "leaders are even");
    let busy = model.per_node(|shard| u64::from(shard.load > 500));
    assert!(busy.iter().all(|&count| count <= 4), "{busy:?}");
}

#[test]
fn a_rebalancing_ends_when_every_transfer_fails() {
    let mut view = Model::lopsided().view;
    let mut applier = Applier::new(&view);
    let has_ended = (0..100).any(|_| {
        let steps = next_steps_for(&view, &goals(), &[], &Limits::of(&view), Some(0));
        for step in &steps {
            applier.apply(&mut view, step);
        }
        view.shards.iter_mut().for_each(|shard| shard.leader = Some(NodeId(1)));
        steps.is_empty()
    });
    assert!(has_ended);
    let verdict = describe(&view, &goals(), Some(0)).remove(0).text;
    assert!(verdict.contains("30 in cooldown"), "{verdict}");
}
