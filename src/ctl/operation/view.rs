//! How operations are shown.
use serde_json::{Value, json};

use crate::environment::{Ended, Environment};
use crate::error::blocker_json;
use crate::operation::spread;
use crate::render::table::{Cell, Format, Listing};
use crate::render::text::{now_ms, size, span, span_between, timestamp};
use isx_protocol::id::OpId;
use isx_protocol::job::Job;
use isx_protocol::op::{OpBlocker, OpState, OpView};

pub(crate) fn pace_of(shown: &OpView) -> String {
    let mut text = String::new();
    if shown.total_bytes > 0 {
        text += &format!("{} of {}  ", size(shown.done_bytes), size(shown.total_bytes));
    }
    text += &format!("eta {}", eta(shown));
    if let Some(speeds) = speeds(shown) {
        text += &format!("\nspeed     {speeds}");
    }
    if !shown.limited_by.is_empty() {
        text += &format!("\nlimited   {}", shown.limited_by);
    }
    text
}

/// Over the last minute and over the last ten.
fn speeds(shown: &OpView) -> Option<String> {
    let per_min = |steps: u64| tenths(steps * 10 / 60);
    match (shown.speed.bytes_per_s, shown.speed.steps_per_h) {
        ((0, 0), (0, 0)) => None,
        ((0, 0), (minute, ten)) => Some(format!(
            "{} steps/min over 1 min, {} over 10 min",
            per_min(minute),
            per_min(ten)
        )),
        ((minute, ten), _) => Some(format!("{}/s over 1 min, {}/s over 10 min", size(minute), size(ten))),
    }
}

/// Bytes where bytes are copied, steps elsewhere, over the last minute.
pub(crate) fn speed(shown: &OpView) -> Option<String> {
    match (shown.speed.bytes_per_s.0, shown.speed.steps_per_h.0) {
        (0, 0) => None,
        (0, steps) => Some(format!("{}/min", tenths(steps * 10 / 60))),
        (bytes, _) => Some(format!("{}/s", size(bytes))),
    }
}

fn tenths(tenths: u64) -> String {
    format!("{}.{}", tenths / 10, tenths % 10)
}

fn eta(shown: &OpView) -> String {
    if shown.op.state.is_over() {
        return "-".to_owned();
    }
    shown.eta_s.map_or_else(|| "-".to_owned(), span_between)
}

/// For how long something has stood in the way.
pub(crate) fn since(blocker: &OpBlocker) -> String {
    let for_ms = blocker.since_ms.map(|since_ms| now_ms().saturating_sub(since_ms));
    for_ms.map_or_else(String::new, |ms| format!("   for {}", span(ms)))
}

/// Steps done of those that it takes; some operations find that there is nothing to do.
fn done_of(shown: &OpView) -> String {
    match shown.total {
        0 => "-".to_owned(),
        total => format!("{}/{total}", shown.done),
    }
}

/// One line on an operation that is under way.
pub(crate) fn in_short(shown: &OpView) -> String {
    let op = &shown.op;
    let mut text = format!("{}  {}  {}  {}", op.id, op.goal, op.state, done_of(shown));
    if shown.eta_s.is_some() {
        text += &format!(", eta {}", eta(shown));
    }
    if !shown.limited_by.is_empty() {
        text += &format!(", limited by {}", shown.limited_by);
    }
    if !shown.blocked.is_empty() {
        text += &format!(", {} blocked", shown.blocked.len());
    }
    text
}

/// An operation for programs, alone or in a list.
pub(crate) fn view_json(shown: &OpView) -> Value {
    listing().item(shown)
}

/// Whatever is known of an operation is shown here: a line is a column, and a field of JSON.
fn listing() -> Listing<'static, OpView> {
    Listing::new("isx.op.list/1")
        .column("OP", "op", |shown: &OpView| shown.op.id.to_string())
        .column("KIND", "kind", |shown| shown.op.goal.kind())
        .column("OBJECT", "object", |shown| shown.op.goal.object())
        .column("STATE", "state", |shown| shown.op.state.to_string())
        .column("DONE", "done", |shown| (done_of(shown), shown.done))
        .column("SPEED", "speed", |shown| {
            (speed(shown).unwrap_or_else(|| "-".to_owned()), speed_json(shown))
        })
        .column("ETA", "etaSeconds", |shown| (eta(shown), json!(shown.eta_s)))
        .column("LIMITED BY", "limitedBy", |shown| Cell::or_dash(&shown.limited_by))
        .column("BLOCKED", "blockedCount", |shown| shown.blocked.len())
        .column("BY WHOM", "by", |shown| shown.op.by.clone())
        .wide("BECAUSE", "because", |shown| Cell::or_dash(&shown.op.because))
        .json("schema", |_| "isx.op/1")
        .json("goal", |shown| json!(shown.op.goal))
        .json("pace", |shown| shown.op.pace.to_string())
        .json("created", |shown| timestamp(shown.op.created_ms))
        .json("ended", |shown| {
            (shown.op.ended_ms > 0).then(|| timestamp(shown.op.ended_ms))
        })
        .json("result", |shown| shown.op.result.clone())
        .json("total", |shown| shown.total)
        .json("doneBytes", |shown| shown.done_bytes)
        .json("totalBytes", |shown| shown.total_bytes)
        .json("protectP99Us", |shown| json!(shown.op.protect_p99_us))
        .json("phases", |shown| json!(shown.phases))
        .json("steps", |shown| json!(shown.steps))
        .json("blocked", |shown| {
            shown.blocked.iter().map(blocker_json).collect::<Vec<_>>()
        })
        .json("tolerance", |shown| {
            let (now, lowest, after) = shown.tolerance;
            json!({"now": now, "lowest": lowest, "after": after})
        })
        .json("configEpoch", |shown| json!(shown.op.config_epoch))
        .json("inverse", |shown| json!(shown.op.inverse))
        .json("undoes", |shown| json!(shown.op.undoes))
        .json_order(&[
            "schema",
            "op",
            "kind",
            "object",
            "goal",
            "state",
            "pace",
            "by",
            "because",
            "created",
            "ended",
            "result",
            "done",
            "total",
            "doneBytes",
            "totalBytes",
            "speed",
            "protectP99Us",
            "phases",
            "etaSeconds",
            "limitedBy",
            "steps",
            "blocked",
            "blockedCount",
            "tolerance",
            "configEpoch",
            "inverse",
            "undoes",
        ])
}

fn speed_json(shown: &OpView) -> Value {
    let (bytes, steps) = (shown.speed.bytes_per_s, shown.speed.steps_per_h);
    json!({"bytesPerSecond": {"last1m": bytes.0, "last10m": bytes.1}, "stepsPerHour": {"last1m": steps.0, "last10m": steps.1}})
}

pub(crate) fn list(env: &Environment, ops: &[OpView]) -> Ended {
    env.print_listing(&listing().with(ops))
}

pub(crate) fn show(env: &Environment, shown: &OpView) -> Ended {
    if env.wants_document() {
        return env.print_json(&view_json(shown));
    }
    if env.format() == Format::Name {
        return env.print_name(&shown.op.id.to_string());
    }
    let op = &shown.op;
    let mut text = format!(
        "{}   {}   {}   pace {}   by {} at {}   config epoch {}\n",
        op.id,
        op.goal,
        op.state,
        op.pace,
        op.by,
        timestamp(op.created_ms),
        op.config_epoch
    );
    if !op.because.is_empty() {
        text += &format!("because   {}\n", op.because);
    }
    // The directory's leader measures once a second, and its successor does not have the figure.
    let bound = match op.state {
        OpState::Cancelled | OpState::Failed => "at least ",
        _ => "",
    };
    text += &format!("done      {bound}{} of {} steps", shown.done, shown.total);
    if shown.total_bytes > 0 {
        text += &format!(", {} of {}", size(shown.done_bytes), size(shown.total_bytes));
    }
    text += &format!("   eta {}\n", eta(shown));
    for (at, phase) in shown.phases.iter().enumerate() {
        let state = match phase {
            phase if phase.done == phase.total && (phase.total > 0 || op.state == OpState::Done) => "done".to_owned(),
            phase if phase.total == 0 => "-".to_owned(),
            phase => format!("{} of {}", phase.done, phase.total),
        };
        text += &format!("  {} {:22} {state}\n", at + 1, phase.name);
    }
    if let Some(speeds) = speeds(shown) {
        text += &format!("speed     {speeds}\n");
    }
    if !op.state.is_over() {
        let (now, lowest, after) = shown.tolerance;
        text += &format!("tolerance nodes that may be lost: {now} now, {lowest} at the lowest, {after} afterwards\n");
    }
    if !shown.limited_by.is_empty() {
        text += &format!("limited   {}\n", shown.limited_by);
    }
    for step in &shown.steps {
        text += &format!("step      {step}\n");
    }
    for blocker in &shown.blocked {
        text += &format!(
            "blocked   {}  {}  {}{}\n",
            blocker.code,
            blocker.object,
            blocker.text,
            since(blocker)
        );
        for next in blocker.next.lines() {
            text += &env.here(&format!("          try  {next}\n"));
        }
    }
    if op.state.is_over() {
        text += &format!(
            "ended     {}: {}\n",
            timestamp(op.ended_ms),
            spread::lines(&op.goal, &op.result)
        );
    }
    env.print(&text)
}

/// Operations and jobs in one table, by their numbers.
pub(crate) fn list_with_jobs(env: &Environment, ops: Vec<OpView>, jobs: Vec<Job>) -> Ended {
    let of_op = |shown: &OpView| {
        let op = &shown.op;
        let cells = [
            op.goal.kind().to_owned(),
            op.goal.object(),
            op.state.to_string(),
            done_of(shown),
            op.by.clone(),
        ];
        (op.id, cells, view_json(shown))
    };
    let of_job = |job: &Job| {
        let done = format!("{}/{}", job.tally.scanned, job.expected.max(job.tally.scanned));
        (
            job.id,
            [
                job.kind.clone(),
                job.object.clone(),
                job.state.to_string(),
                done,
                job.by.clone(),
            ],
            job_json(job),
        )
    };
    let mut rows = Vec::from_iter(ops.iter().map(of_op).chain(jobs.iter().map(of_job)));
    rows.sort_by_key(|(id, ..)| *id);
    let mut listing =
        Listing::new("isx.op.list/1").column("OP", "op", |row: &(OpId, [String; 5], Value)| row.0.to_string());
    for (at, (heading, member)) in [
        ("KIND", "kind"),
        ("OBJECT", "object"),
        ("STATE", "state"),
        ("DONE", "done"),
        ("BY WHOM", "by"),
    ]
    .into_iter()
    .enumerate()
    {
        listing = listing.column(heading, member, move |row| row.1[at].clone());
    }
    env.print_listing(&listing.whole(|row| row.2.clone()).with(&rows))
}

/// A job with the members of an operation, as a list has it.
fn job_json(job: &Job) -> Value {
    json!({
        "schema": "isx.op/1", "op": job.id, "kind": job.kind, "object": job.object, "goal": null, "state": job.state, "pace": null,
        "by": job.by, "because": "", "created": timestamp(job.started_ms), "ended": job.state.is_over().then(|| timestamp(job.ended_ms)),
        "result": job.detail, "done": job.tally.scanned, "total": job.expected.max(job.tally.scanned), "doneBytes": 0, "totalBytes": 0,
        "speed": null, "protectP99Us": null, "phases": [], "etaSeconds": null, "limitedBy": null, "steps": [], "blocked": [],
        "blockedCount": 0, "tolerance": null, "configEpoch": null, "inverse": null, "undoes": null,
    })
}
