//! What the driver keeps an eye on for operators: what waits, how busy the node is, and which findings come and go.
use std::collections::{BTreeMap, BTreeSet};

use rustix::time::{ClockId, clock_gettime};

use super::Driver;
use crate::metrics::resident_bytes;
use crate::shell::lanes::fold;
use crate::shell::telemetry;
use crate::shell::telemetry::host;
use isx_core::input::Input;
use isx_core::waits::Ages;
use isx_protocol::id::NodeId;
use isx_protocol::inspection::{Inspected, NodeLoad, Topic};
use isx_protocol::request::Response;
use isx_protocol::units::span_text;
use isx_protocol::waits::{Object, Wait, WaitCode, some_of};
use isx_state::time::{Clock, Span, Time};

/// What earlier looks have seen.
#[derive(Default)]
pub(super) struct Watched {
    ages: Ages,
    /// Findings that were recorded and have not ended: since when, and what they are about.
    findings: BTreeMap<(WaitCode, Option<NodeId>), (Time, Vec<Object>)>,
    /// At the last look: its time, the thread's CPU time and the log's sync time. Unit: us.
    used: (Time, u64, u64),
    load: NodeLoad,
}

impl Driver {
    /// Everything that waits, and whether this node records what all nodes see.
    pub(super) fn waits(&mut self) -> (Vec<Wait>, bool) {
        let mut reasons = self.node.reasons();
        for (name, why) in self.shared.accounts.throttled() {
            reasons.add(WaitCode::Throttled, Object::Caller(name)).detail(why);
        }
        let is_first = reasons.is_first();
        (fold::waits(self.watched.ages.of(reasons)), is_first)
    }

    /// How busy the node is.
    pub(super) fn load(&self) -> NodeLoad {
        let p99_us = |of_writes| self.measured.samples.as_ref()?.p99_us(of_writes, self.measured.now);
        NodeLoad {
            memory_bytes: resident_bytes().unwrap_or(0),
            read_p99_us: p99_us(false),
            write_p99_us: p99_us(true),
            ..self.watched.load
        }
    }

    /// Every few seconds.
    pub(super) fn look_around(&mut self, clock: Clock) {
        if let Some(samples) = &mut self.measured.samples {
            samples.turn(clock.now);
        }
        let cpu = clock_gettime(ClockId::ThreadCPUTime);
        let cpu_us = cpu.tv_sec as u64 * 1_000_000 + cpu.tv_nsec as u64 / 1_000;
        self.measure_utilization(clock.now, cpu_us);
        let sync_us = self.shared.counters.log_sync.sum_us();
        let (then, cpu_before, sync_before) = std::mem::replace(&mut self.watched.used, (clock.now, cpu_us, sync_us));
        let percent = |us: u64| (us * 100_000 / clock.now.since(then).0.max(1)).min(100) as u32;
        self.watched.load.core_percent = percent(cpu_us.saturating_sub(cpu_before));
        self.watched.load.disk_percent = percent(sync_us - sync_before);
        for (code, what) in self.changed_findings(clock.now) {
            tracing::info!(event = "finding", "{code} {what}");
            let code = code.to_string();
            self.step(clock, Input::Finding { code, what });
        }
    }

    /// A line for each finding that has begun or ended. Shards with the same reason share one.
    fn changed_findings(&mut self, now: Time) -> Vec<(WaitCode, String)> {
        use WaitCode::*;
        let (waits, is_first) = self.waits();
        let all_see_it = |code| matches!(code, NodeSilent | NodeRefused | NoQuorum | LeaderSilent | Election);
        // To a node that is cut off, all others are silent.
        let host = self.shared.node.host();
        let observer = |code| match all_see_it(code) {
            true => format!(", as seen by {host}"),
            false => String::new(),
        };
        let mut overdue: BTreeMap<(WaitCode, Option<NodeId>), Vec<&Wait>> = BTreeMap::new();
        for wait in waits.iter().filter(|wait| wait.is_overdue()) {
            let node = if let Object::Node(node) = wait.of {
                Some(node)
            } else {
                None
            };
            overdue.entry((wait.code, node)).or_default().push(wait);
        }
        let led = self.node.replicas().filter(|replica| replica.is_leader());
        let (led, known) = (
            led.map(|replica| Object::Shard(replica.shard.id)),
            &mut self.watched.findings,
        );
        let mut lines = Vec::new();
        let ended: Vec<_> = known.extract_if(.., |key, _| !overdue.contains_key(key)).collect();
        let led: BTreeSet<Object> = if ended.is_empty() {
            BTreeSet::new()
        } else {
            led.collect()
        };
        for ((code, _), (since, mut of)) in ended {
            // Only leaders see these. If the lead has moved, the new leader knows whether it is over.
            of.retain(|shard| {
                !matches!(code, Frozen | Joint | FollowerBehind | Messages | Parked) || led.contains(shard)
            });
            if !of.is_empty() {
                let lasted = span_text(now.since(since).as_millis().div_ceil(1_000) * 1_000);
                lines.push((code, format!("ended after {lasted}: {}{}", some_of(of), observer(code))));
            }
        }
        for (key @ (code, _), waits) in overdue {
            if !known.contains_key(&key) && (is_first || !all_see_it(code)) {
                let of: Vec<Object> = waits.iter().map(|wait| wait.of.clone()).collect();
                lines.push((
                    code,
                    format!("began: {} {}{}", some_of(&of), code.what(), observer(code)),
                ));
                known.insert(key, (now - Span::millis(waits[0].for_ms), of));
            }
        }
        lines
    }

    /// The answer to `Request::Inspect`.
    pub(super) fn inspect(&self, topic: Topic, clock: Clock) -> Response {
        let samples = self.measured.samples.as_ref();
        let shard_of = |position: &_| self.node.map().find(position).map(|shard| shard.id);
        Response::Inspected(Box::new(match topic {
            Topic::Traffic { last_s } => Inspected::Traffic(
                samples.map(|samples| samples.traffic(Span::secs(last_s.into()), clock.now, shard_of)),
            ),
            Topic::Slow => Inspected::Slow(samples.map(|_| self.measured.slow.all())),
            Topic::Host => Inspected::Host(host::report(&self.shared)),
            Topic::FileSystem => Inspected::FileSystem(host::file_system(&self.shared.config.data_dir)),
            Topic::Config => Inspected::Config(self.shared.config.settings()),
            Topic::Log => Inspected::Log(telemetry::latest_lines()),
        }))
    }
}
