//! Plans: what an operation would do, shown, or kept in a file.
use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::Path;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::operation::start::OpStart;
use crate::render::shell::command;
use crate::render::text::{size, span_between, timestamp};
use isx_client::Client;
use isx_protocol::ask;
use isx_protocol::id::RequestId;
use isx_protocol::op::{Goal, Pace};
use isx_protocol::operator::{PlanTolerance, PlanView};
use isx_security::files::Draft;

/// What is in the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlanFile {
    schema: String,
    /// The cluster it was made for, by its id.
    pub(crate) cluster: String,
    pub(crate) because: String,
    pub(crate) plan: PlanView,
    /// Of everything else in it: a plan that was edited by hand must be made again.
    checksum: String,
}

const SCHEMA: &str = "isx.plan/1";
/// A plan comes in one frame, and is several times as long in JSON.
const PLAN_BYTES_MAX: usize = 32 << 20;

impl PlanFile {
    fn new(cluster: String, because: &str, plan: PlanView) -> Self {
        let mut file = Self {
            schema: SCHEMA.to_owned(),
            cluster,
            because: because.to_owned(),
            plan,
            checksum: String::new(),
        };
        file.checksum = file.sum();
        file
    }

    fn digest(&self) -> ring::digest::Digest {
        let bare = Self {
            checksum: String::new(),
            ..self.clone()
        };
        let text = serde_json::to_vec(&bare).unwrap_or_default();
        ring::digest::digest(&ring::digest::SHA256, &text)
    }

    fn sum(&self) -> String {
        let hex: String = self
            .digest()
            .as_ref()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        format!("sha256:{hex}")
    }

    /// A plan is applied once, however often it is told to.
    pub(crate) fn request(&self) -> RequestId {
        let digest = self.digest();
        RequestId(u128::from_be_bytes(*digest.as_ref().first_chunk().expect("32 bytes")))
    }

    pub(crate) fn read(path: &Path) -> Result<Self, CtlError> {
        let bad = |why: String| {
            let text = format!("`{}` is no plan that can be used: {why}", path.display());
            CtlError::new(exit::INVALID, text).next("make a new one: the command that it came from, with --plan-out")
        };
        let text = crate::files::read_text(path, PLAN_BYTES_MAX)?;
        let value: Value = serde_json::from_str(&text).map_err(|error| bad(error.to_string()))?;
        match value["schema"].as_str() {
            Some(SCHEMA) => {}
            Some(other) => return Err(bad(format!("its schema is {other}, this isxctl reads {SCHEMA}"))),
            None => return Err(bad("it names no schema".to_owned())),
        }
        let file: Self = serde_json::from_value(value).map_err(|error| bad(error.to_string()))?;
        if file.checksum != file.sum() {
            return Err(bad("its checksum does not fit: it was changed or cut short".to_owned()));
        }
        Ok(file)
    }

    fn write(&self, path: &Path) -> Result<(), CtlError> {
        let text = serde_json::to_string_pretty(self).unwrap_or_default() + "\n";
        let write = || {
            let mut draft = Draft::replacing(path)?;
            draft.write_all(text.as_bytes())?;
            draft.finish()
        };
        write().map_err(|error: std::io::Error| {
            let text = format!("cannot write the plan to `{}`: {error}", path.display());
            CtlError::new(exit::USAGE, text)
        })
    }
}

/// Asks the directory's leader for a plan.
pub(crate) async fn make(
    client: &Client,
    goal: Goal,
    pace: Option<Pace>,
    at: Option<u64>,
) -> Result<PlanView, CtlError> {
    let mut plan = client.request(ask::plan(goal, pace, at)).await?;
    plan.notes
        .extend(super::losses::of_goal(&client.cached_map(), &plan.goal));
    Ok(plan)
}

/// Shows a plan instead of carrying it out, or writes it to a file.
pub(crate) fn instead(env: &Environment, client: &Client, plan: &PlanView, start: &OpStart) -> Ended {
    let Some(path) = &start.plan_out else {
        return show(env, plan);
    };
    let epoch = plan.config_epoch;
    PlanFile::new(client.cluster().to_string(), &start.because, plan.clone()).write(path)?;
    let ended = show(env, plan)?;
    env.say(&format!(
        "plan written to {}   (valid while the cluster is at epoch {epoch})",
        path.display()
    ));
    env.say(&command!("apply  isxctl plan apply {}", path.display()));
    Ok(ended)
}

fn plan_json(plan: &PlanView) -> Value {
    let mut value = json!({"schema": "isx.plan.show/1", "made": timestamp(plan.made_ms)});
    if let Ok(Value::Object(fields)) = serde_json::to_value(plan) {
        for (name, field) in fields {
            value[name] = field;
        }
    }
    value
}

/// As a person reads it.
pub(crate) fn show(env: &Environment, plan: &PlanView) -> Ended {
    if env.wants_document() {
        return env.print_json(&plan_json(plan));
    }
    env.print(&env.here(&text(plan)))
}

fn lines(plan: &PlanView) -> Vec<(&'static str, String)> {
    let (before, lowest, after) = plan.tolerance;
    let per = |of: fn(&PlanTolerance) -> u32| {
        format!(
            "{} before, {} at the lowest, {} afterwards",
            of(&before),
            of(&lowest),
            of(&after)
        )
    };
    let mut lines = vec![
        ("steps", plan.steps_total.to_string()),
        ("bytes", format!("{} to copy", size(plan.bytes))),
    ];
    for disk in plan.disks.iter().filter(|disk| disk.total > 0) {
        let percent = |used: u64| (u128::from(used) * 100).div_ceil(u128::from(disk.total));
        lines.push((
            "disk",
            format!(
                "{}  {} % at its fullest, {} % afterwards, of {}",
                disk.node,
                percent(disk.peak),
                percent(disk.after),
                size(disk.total)
            ),
        ));
    }
    lines.push(("tolerance", format!("nodes that may be lost: {}", per(|t| t.nodes))));
    lines.push(("", format!("zones that may be lost: {}", per(|t| t.zones))));
    lines.push(("time", span_between(plan.time_s)));
    lines.push(("no return", plan.no_return.clone()));
    lines.push(("undo", plan.undo.clone()));
    lines
}

/// The lines by what they are about: their place in the order, and the node where it is a disk.
pub(crate) fn named(plan: &PlanView) -> BTreeMap<(usize, String), (&'static str, String)> {
    const ORDER: [&str; 7] = ["steps", "bytes", "disk", "tolerance", "", "time", "no return"];
    let lines = lines(plan).into_iter().map(|(name, text)| {
        let place = ORDER.iter().position(|known| *known == name).unwrap_or(ORDER.len());
        let of = match name {
            "disk" => text.split(' ').next().unwrap_or_default().to_owned(),
            _ => String::new(),
        };
        ((place, of), (name, text))
    });
    lines.collect()
}

fn text(plan: &PlanView) -> String {
    let mut text = format!(
        "{}   plan for epoch {}   pace {}   made {}\n",
        plan.goal,
        plan.config_epoch,
        plan.pace,
        timestamp(plan.made_ms)
    );
    for (name, value) in lines(plan) {
        text += &format!("{name:9} {value}\n");
    }
    for step in plan.steps.iter().take(STEPS_SHOWN) {
        text += &format!("step      {step}\n");
    }
    let more = (plan.steps_total as usize).saturating_sub(STEPS_SHOWN.min(plan.steps.len()));
    if more > 0 {
        text += &format!("          and {more} more\n");
    }
    for note in &plan.notes {
        text += &format!("note      {note}\n");
    }
    text
}

const STEPS_SHOWN: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::id::NodeId;
    use isx_protocol::id::ShardId;

    fn plan() -> PlanView {
        PlanView {
            config_epoch: 918,
            made_ms: 0,
            goal: Goal::Move {
                shard: ShardId(17),
                from: NodeId(1),
                to: NodeId(4),
            },
            pace: Pace::Normal,
            steps: vec!["s-17 n1 -> n4  (asked)".into()],
            steps_total: 1,
            bytes: 1 << 20,
            disks: Vec::new(),
            tolerance: Default::default(),
            time_s: (1, 2),
            no_return: "none".into(),
            inverse: None,
            undo: String::new(),
            notes: Vec::new(),
        }
    }

    #[test]
    fn lines_are_compared_with_their_like() {
        let old = plan();
        let mut new = plan();
        for node in [1, 2] {
            new.disks.push(isx_protocol::operator::PlanDisk {
                node: NodeId(node),
                peak: 1,
                after: 1,
                total: 100,
            });
        }
        let (before, after) = (named(&old), named(&new));
        assert_eq!(after.len(), before.len() + 2, "each disk has a line of its own");
        assert_eq!(after.len(), lines(&new).len(), "two lines are about the same");
        for (at, line) in &before {
            assert_eq!(after.get(at), Some(line));
        }
    }

    #[test]
    fn a_plan_comes_back_from_its_file_and_only_as_it_was_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("grow.plan");
        let file = PlanFile::new("c".into(), "why", plan());
        file.write(&path).expect("written");
        assert_eq!(PlanFile::read(&path).expect("read"), file);
        let text = std::fs::read_to_string(&path).expect("text");
        // Ids are texts in it, so that nothing rounds them.
        assert!(text.contains("\"s-17\"") && text.contains("\"isx.plan/1\""), "{text}");
        for (from, to, why) in [
            ("918", "921", "checksum"),
            ("isx.plan/1", "isx.plan/9", "schema"),
            ("{", "", "line"),
        ] {
            std::fs::write(&path, text.replacen(from, to, 1)).expect("written");
            let error = PlanFile::read(&path).expect_err("refused");
            assert_eq!(error.exit, exit::INVALID);
            assert!(error.message.contains(why), "{}", error.message);
        }
    }
}
