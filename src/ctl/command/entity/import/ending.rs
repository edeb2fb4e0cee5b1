//! How an import ends: counts on standard output, and an error where not all went well.
use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::Plan;
use super::affected::Affected;
use super::rejects::Rejects;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::shell::command;
use crate::render::text::counted;
use crate::render::visible::cell;
use isx_client::ClientError;
use isx_formats::{Detected, Place};
use isx_protocol::error::Code;
use isx_protocol::id::{RequestId, ShardId};

/// From this many lines on, all in one shard, a hint about splitting is worth a line.
const HINT_FROM: u64 = 1_000;
const REPEATS_NAMED: usize = 10;
const PREVIEW_CHARS: usize = 1_000;

/// What became of the lines.
#[derive(Default)]
pub(super) struct Tally {
    pub(super) done: u64,
    pub(super) created: u64,
    pub(super) replaced: u64,
    /// Stored records whose key an earlier record has too.
    pub(super) repeated: u64,
    pub(super) repeated_keys: BTreeSet<String>,
    /// Records before the start of a resumed run. Known at the end of the file.
    pub(super) skipped: Option<u64>,
    pub(super) detected: Detected,
    pub(super) preview: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) removed: Affected,
    pub(super) retyped: Affected,
    pub(super) moved: Affected,
    /// A stored record has carried children.
    pub(super) has_children: bool,
    pub(super) can_resume: bool,
    /// Lines whose entities have ended by now: they were not put.
    pub(super) expired: u64,
    pub(super) rejects: Rejects,
    pub(super) unknown: Vec<(u64, RequestId)>,
    /// What ended the import before the end of the file.
    pub(super) stop: Option<CtlError>,
    /// The offset of the record that `stop` is about.
    pub(super) stop_offset: u64,
    pub(super) shards: BTreeSet<ShardId>,
    /// Lines that were sent and whose answers were not waited for.
    pub(super) given_up: usize,
    pub(super) took: Duration,
    pub(super) interrupted: bool,
    /// The first line that has no outcome.
    pub(super) next: u64,
}

impl Tally {
    pub(super) fn stored(&mut self, shard: ShardId, is_new: bool, repeated_key: Option<String>) {
        self.done += 1;
        self.created += u64::from(is_new);
        self.replaced += u64::from(!is_new);
        self.repeated += u64::from(repeated_key.is_some());
        self.repeated_keys
            .extend(repeated_key.filter(|_| self.repeated_keys.len() < REPEATS_NAMED));
        self.shards.insert(shard);
    }

    /// Keeps the error of the earliest record, because the message names the first line without an outcome.
    pub(super) fn stop_at(&mut self, offset: u64, error: CtlError) {
        if self.stop.is_none() || offset < self.stop_offset {
            (self.stop, self.stop_offset) = (Some(error), offset);
        }
    }

    pub(super) fn unknown(&mut self, service: &str, place: Place, key: String, id: RequestId, why: String) {
        self.unknown.push((place.line, id));
        let error = ClientError::Unknown {
            id,
            service: service.to_owned(),
            key,
            last: why,
        };
        self.stop_at(place.offset, error.into());
    }

    /// Prints the counts; an error where not all went well.
    pub(super) fn report(mut self, env: &Environment, plan: &Plan) -> Ended {
        if let Some(fields) = self.moved.text() {
            let took = if plan.is_dry { "would take" } else { "took" };
            let warning = format!("the import {took} children from other parents, in: {fields}");
            env.say_even_if_quiet(&format!("warning: {warning}"));
            self.warnings.push(warning);
        }

        if env.wants_document() && (self.removed.is_full() || self.retyped.is_full()) {
            let warning = "`removedFields` or `retypedFields` is full, so more fields may be affected";
            self.warnings.push(warning.to_owned());
        }
        let seconds = self.took.as_secs_f64();
        let rate = self.done as f64 / seconds.max(1e-9);
        let is_whole = !self.interrupted && self.stop.is_none();
        if env.wants_document() {
            let fields = |affected: &Affected| {
                Vec::from_iter(
                    affected
                        .named()
                        .into_iter()
                        .map(|(path, count)| json!({"path": path, "entities": count})),
                )
            };
            let unknown: Vec<Value> = self
                .unknown
                .iter()
                .map(|(line, id)| json!({"line": line, "requestId": id.to_string()}))
                .collect();
            env.print_json(&json!({
                "schema": "isx.import/1", "service": plan.service, "dryRun": plan.is_dry, "done": self.done, "rejected": self.rejects.count,
                "expired": self.expired, "unknown": unknown, "nextLine": if is_whole { Value::Null } else { json!(self.next) },
                "seconds": seconds, "perSecond": rate, "created": self.created, "replaced": self.replaced, "repeated": self.repeated,
                "repeatedKeys": self.repeated_keys, "skipped": self.skipped, "rejectedEarlier": self.rejects.earlier,
                "detected": Vec::from_iter(self.detected.facts.iter().map(|(name, value)| json!({"name": name, "value": value}))),
                "notes": self.detected.notes, "preview": self.preview, "warnings": self.warnings,
                "removedFields": fields(&self.removed), "retypedFields": fields(&self.retyped),
            }))?;
        } else {
            if plan.is_dry {
                env.print(&self.preview_text())?;
            }
            let unless_zero = |count: usize, what: &str| match count {
                0 => String::new(),
                count => format!(", {count} {what}"),
            };
            let (put, replaced) = match plan.args.options.merge {
                true => ("merged", "updated"),
                false => ("put", "replaced"),
            };
            let put = if plan.is_dry {
                format!("would be {put}")
            } else {
                put.to_owned()
            };
            env.print(&format!(
                "{} {put}, {} rejected{}{}, in {seconds:.1} s ({rate:.0}/s)\n",
                self.done,
                self.rejects.count,
                unless_zero(self.expired as usize, "expired before now"),
                unless_zero(self.unknown.len(), "unknown"),
            ))?;
            let skipped = unless_zero(
                self.skipped.unwrap_or(0) as usize,
                &format!("skipped before line {}", plan.start.line),
            );
            if self.done > 0 || !skipped.is_empty() {
                env.say(&format!("{} new, {} {replaced}{skipped}", self.created, self.replaced));
            }
            if self.skipped == Some(0) && self.done + self.expired + self.rejects.count == 0 && is_whole {
                env.say("warning: the file has no records");
            }
            if let Some(fields) = self.removed.text() {
                env.say_even_if_quiet(&removal_warning(plan, &fields, &self));
            }
            if let Some(fields) = self.retyped.text() {
                let turned = if plan.is_dry { "would turn" } else { "turned" };
                let advice = match self.detected.is_table {
                    true => "\na schema gives the columns their types",
                    false => "",
                };
                env.say_even_if_quiet(&format!(
                    "warning: the import {turned} other values into text: {fields}{advice}"
                ));
            }
            if self.repeated > 0 {
                let (count, keys) = (
                    counted(self.repeated as usize, "record"),
                    Vec::from_iter(self.repeated_keys.iter().cloned()).join(", "),
                );
                env.say_even_if_quiet(&format!(
                    "warning: {count} {replaced} an earlier one with the same key, such as: {keys}"
                ));
            }
        }
        if self.has_children && self.done > 0 && !plan.is_dry {
            env.say(
                "children follow their parents as messages, and may still be refused: isxctl activity list --parked\n\
                 a user whose scope is a prefix adds --of SERVICE/KEY",
            );
        }
        if let (true, Some(shard)) = (self.shards.len() == 1 && self.done >= HINT_FROM, self.shards.first()) {
            let split = command!("isxctl shard split {} --into 3", shard);
            env.say(&format!("all went to {shard}; to spread them: {split}"));
        }
        self.fault(plan).map_or(Ok(exit::OK), Err)
    }

    fn preview_text(&self) -> String {
        let facts = self
            .detected
            .facts
            .iter()
            .map(|(name, value)| format!("{name:12}{value}"));
        let entities = self.preview.iter().map(|line| {
            format!(
                "{line:.PREVIEW_CHARS$}{}",
                line.chars().nth(PREVIEW_CHARS).map_or("", |_| " ...")
            )
        });
        facts.chain(entities).map(|line| format!("{}\n", cell(&line))).collect()
    }

    /// What did not go well.
    fn fault(self, plan: &Plan) -> Option<CtlError> {
        let is_open = !plan.is_dry && (self.given_up > 0 || !self.unknown.is_empty());
        let done = if plan.is_dry { 0 } else { self.done };
        // An error tells of one line at most.
        let of_all = |error: CtlError| match (is_open, done) {
            (true, _) => error.with_committed(Committed::Unknown),
            (false, 0) => error,
            (false, _) => error.with_committed(Committed::Yes),
        };
        let next = self.next;
        let go_on = match self.can_resume {
            true => plan.again(&["--resume"]),
            false => plan.again(&["--resume-from", &next.to_string()]),
        };
        if self.interrupted {
            let message = format!("interrupted before line {next}; every line before it has its outcome");
            return Some(of_all(CtlError::new(exit::INTERRUPTED, message)).next(go_on));
        }
        if let Some(mut error) = self.stop {
            error.message = format!("stopped before line {next}: {}", error.message);
            if error.code == Some(Code::NoService) && error.message.contains(&format!("`{}`", plan.service)) {
                error = error.next(command!("isxctl service create {}", plan.service));
            }
            if !self.unknown.is_empty() {
                // Resuming sends these lines again, so the user need not look up their outcomes first.
                error.next.clear();
            }
            return Some(of_all(error).next(go_on));
        }
        let Rejects {
            count,
            earlier,
            told,
            flags,
            ..
        } = self.rejects;
        let verb = match count + earlier {
            0 => return None,
            _ if plan.is_dry => "would be",
            1 => "was",
            _ => "were",
        };
        let file = plan
            .args
            .rejects
            .as_ref()
            .map(|path| format!("; see `{}`", path.display()))
            .unwrap_or_default();
        let mut error = CtlError::new(
            exit::PARTLY,
            format!(
                "{} {verb} rejected{file}",
                counted((count + earlier) as usize, "record")
            ),
        );
        let more = count - told.len() as u64;
        error.causes = told;
        error.causes.extend((more > 0).then(|| format!("and {more} more")));
        error
            .causes
            .extend((earlier > 0).then(|| format!("{earlier} of them before the import was resumed")));
        let error = plan.suggest(of_all(error), &flags);
        Some(match plan.args.rejects {
            Some(_) => error.next(format!("{}   after you correct them in the input", plan.again(&[]))),
            None => error.next(format!(
                "{}   {}lists them all",
                plan.again(&["--rejects", "rejected.jsonl"]),
                if plan.is_dry { "" } else { "imports again, and " }
            )),
        })
    }
}

fn removal_warning(plan: &Plan, fields: &str, tally: &Tally) -> String {
    let did = if plan.is_dry { "would remove" } else { "removed" };
    let warning = format!("warning: the import {did} or reset fields that the file lacks or sets to null: {fields}");
    let may_have_children = tally.has_children || tally.interrupted || tally.stop.is_some();
    match (may_have_children, plan.is_dry) {
        // A merge rejects records with children.
        (true, _) => warning,
        (false, true) => format!("{warning}\nto keep those that it lacks: {}", plan.again(&["--merge"])),
        (false, false) => format!("{warning}\n--merge changes only the file's fields"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::error::WireError;

    #[test]
    fn the_error_names_the_first_record_without_an_outcome() {
        // Even lines have unknown outcomes, and odd lines are refused.
        for (lines, first) in [([4, 2, 6], 2), ([5, 3, 7], 3), ([3, 2, 5], 2), ([4, 3, 6], 3)] {
            let mut tally = Tally::default();
            for line in lines {
                let (key, mut place) = (format!("k{line}"), Place::default());
                (place.line, place.offset) = (line, line * 10);
                match line % 2 {
                    0 => tally.unknown("s", place, key, RequestId::fresh(), String::new()),
                    _ => tally.stop_at(place.offset, CtlError::new(exit::REFUSED, format!("s/{key}"))),
                }
            }
            let message = tally.stop.unwrap().message;
            assert!(message.contains(&format!("s/k{first}")), "{lines:?}: {message}");
        }
    }

    #[test]
    fn only_a_run_that_read_every_record_suggests_a_merge() {
        for (is_stopped, interrupted) in [(false, false), (true, false), (false, true)] {
            let tally = Tally {
                stop: is_stopped.then(|| CtlError::new(exit::REFUSED, "no")),
                interrupted,
                ..Tally::default()
            };
            let warning = removal_warning(&Plan::default(), "`a`", &tally);
            assert_eq!(warning.contains("--merge"), !is_stopped && !interrupted, "{warning}");
        }
    }

    fn rejects(count: usize) -> Rejects {
        let mut rejects = Rejects::default();
        (0..count).for_each(|_| {
            rejects.add(
                Default::default(),
                None,
                "no object; nothing was changed (ISX-1301)".into(),
            )
        });
        rejects.finish().expect("there is no file");
        rejects
    }

    /// However an import ends, its last error does not speak for the lines before it.
    #[test]
    fn what_an_import_did_is_not_denied_by_its_last_line() {
        let stop = || WireError::new(Code::NoService, "there is no such service");
        let ends = [(false, true, 0), (true, false, 0), (false, false, 1)];
        for (done, unknown, given_up) in [(0, 0, 0), (500, 0, 0), (500, 1, 0), (0, 1, 0), (0, 0, 1), (500, 0, 1)] {
            for (is_stopped, interrupted, rejected) in ends {
                let tally = Tally {
                    done,
                    rejects: rejects(rejected),
                    unknown: vec![(7, RequestId(1)); unknown],
                    stop: is_stopped.then(|| stop().into()),
                    given_up,
                    interrupted,
                    next: 501,
                    ..Tally::default()
                };
                let error = tally.fault(&Plan::default()).expect("it did not go well");
                let wanted = match (unknown + given_up, done) {
                    (0, 0) => Committed::No,
                    (0, _) => Committed::Yes,
                    _ => Committed::Unknown,
                };
                assert_eq!(error.committed(), wanted, "{}", error.text());
                let says_no = error.text().contains("nothing was changed");
                assert_eq!(says_no, wanted == Committed::No, "{}", error.text());
                // Going on sends the lines again whose outcome is open.
                let is_going_on = error.next.iter().all(|next| next.contains("--resume"));
                assert!(unknown == 0 || !is_stopped || is_going_on, "{}", error.text());
            }
        }
    }
}
