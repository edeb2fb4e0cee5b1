//! How an import ends: counts on standard output, and an error where not all went well.
use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::{Value, json};

use super::Plan;
use super::rejects::Rejects;
use crate::environment::{Ended, Environment};
use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::shell::{command, word};
use isx_client::ClientError;
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::request::Written;

/// From this many lines on, all in one shard, a hint about splitting is worth a line.
const HINT_FROM: u64 = 1_000;

/// What became of the lines.
#[derive(Default)]
pub(super) struct Tally {
    done: u64,
    /// Lines whose entities have ended by now: they were not put.
    pub(super) expired: u64,
    pub(super) rejects: Rejects,
    unknown: Vec<(u64, RequestId)>,
    /// What ended the import before the end of the file.
    pub(super) stop: Option<CtlError>,
    shards: BTreeSet<ShardId>,
    /// Lines that were sent and whose answers were not waited for.
    pub(super) given_up: usize,
    pub(super) took: Duration,
    pub(super) interrupted: bool,
    /// The first line that has no outcome.
    pub(super) next: u64,
}

impl Plan {
    /// The command that does the same from another place in the file on.
    pub(super) fn again(&self, from: &[&str]) -> String {
        self.typed.again(&["--resume", "--resume-from="], from)
    }

    /// The same command for all of another file, with everything that shaped this one. Rejected lines of that file would replace those of
    /// this one, so they are not kept in the same place.
    fn of_file(&self, other: &str, with: &[&str]) -> String {
        let file = self.file.to_string_lossy();
        let typed = self.typed.replaced(&file, other);
        typed.again(&["--resume", "--resume-from=", "--rejects="], with)
    }

    /// The error for a file that has other contents than JSON lines; `command` makes them, and `key_field` may have their keys.
    pub(super) fn foreign(&self, what: &str, command: &str, key_field: Option<&str>) -> CtlError {
        let file = self.file.display();
        let text = format!("`{file}` is {what}; an import takes one JSON object on each line");
        let error = CtlError::new(exit::INVALID, text);
        let file = match self.file.as_os_str() == "-" {
            true => "FILE".to_owned(),
            false => word(&self.file.display()),
        };
        match command {
            "" => error,
            command => {
                let key_field = key_field.filter(|_| self.key_field.is_none());
                let with = key_field.map_or_else(Vec::new, |name| vec!["--key-field", name]);
                error.next(format!("{command} {file} | {}", self.of_file("-", &with)))
            }
        }
    }
}

impl Tally {
    pub(super) fn done(&mut self, written: &Written) {
        self.done += 1;
        self.shards.insert(written.shard);
    }

    pub(super) fn unknown(&mut self, service: &str, line: u64, key: String, id: RequestId, why: String) {
        self.unknown.push((line, id));
        let error = || {
            CtlError::from(ClientError::Unknown {
                id,
                service: service.to_owned(),
                key,
                last: why,
            })
        };
        self.stop.get_or_insert_with(error);
    }

    /// Prints the counts; an error where not all went well.
    pub(super) fn tell(self, env: &Environment, plan: &Plan, can_resume: bool) -> Ended {
        let seconds = self.took.as_secs_f64();
        let rate = self.done as f64 / seconds.max(1e-9);
        let is_whole = !self.interrupted && self.stop.is_none();
        if env.wants_document() {
            let unknown: Vec<Value> = self
                .unknown
                .iter()
                .map(|(line, id)| json!({"line": line, "requestId": id.to_string()}))
                .collect();
            env.print_json(&json!({
                "schema": "isx.import/1", "service": plan.service, "dryRun": plan.is_dry, "done": self.done, "rejected": self.rejects.count,
                "expired": self.expired, "unknown": unknown, "nextLine": if is_whole { Value::Null } else { json!(self.next) },
                "seconds": seconds, "perSecond": rate,
            }))?;
        } else {
            let counted = |count: usize, what: &str| match count {
                0 => String::new(),
                count => format!(", {count} {what}"),
            };
            let put = if plan.is_dry { "would be put" } else { "put" };
            env.print(&format!(
                "{} {put}, {} rejected{}{}, in {seconds:.1} s ({rate:.0}/s)\n",
                self.done,
                self.rejects.count,
                counted(self.expired as usize, "expired before now"),
                counted(self.unknown.len(), "unknown"),
            ))?;
        }
        if let (true, Some(shard)) = (self.shards.len() == 1 && self.done >= HINT_FROM, self.shards.first()) {
            let split = command!("isxctl shard split {} --into 3", shard);
            env.say(&format!("all went to {shard}; to spread them: {split}"));
        }
        self.fault(plan, can_resume).map_or(Ok(exit::OK), Err)
    }

    /// What did not go well.
    fn fault(self, plan: &Plan, can_resume: bool) -> Option<CtlError> {
        let is_open = !plan.is_dry && (self.given_up > 0 || !self.unknown.is_empty());
        let done = if plan.is_dry { 0 } else { self.done };
        // An error tells of one line at most.
        let of_all = |error: CtlError| match (is_open, done) {
            (true, _) => error.with_committed(Committed::Unknown),
            (false, 0) => error,
            (false, _) => error.with_committed(Committed::Yes),
        };
        let next = self.next;
        let go_on = match can_resume {
            true => plan.again(&["--resume"]),
            false => plan.again(&["--resume-from", &next.to_string()]),
        };
        if self.interrupted {
            let message = format!("interrupted before line {next}; every line before it has its outcome");
            return Some(of_all(CtlError::new(exit::INTERRUPTED, message)).next(go_on));
        }
        if let Some(mut error) = self.stop {
            error.message = format!("stopped before line {next}: {}", error.message);
            if !self.unknown.is_empty() {
                // Resuming sends these lines again, so the user need not look up their outcomes first.
                error.next.clear();
            }
            return Some(of_all(error).next(go_on));
        }
        let rejects = self.rejects;
        let mut error = CtlError::new(
            exit::PARTLY,
            match rejects.count {
                0 => return None,
                1 if plan.is_dry => "1 line would not be taken".to_owned(),
                1 => "1 line was not taken".to_owned(),
                count if plan.is_dry => format!("{count} lines would not be taken"),
                count => format!("{count} lines were not taken"),
            },
        );
        let more = rejects.count - rejects.told.len() as u64;
        error.causes = rejects.told;
        if more > 0 {
            error.causes.push(format!("and {more} more"));
        }
        Some(advise(of_all(error), plan, rejects.count, rejects.textless))
    }
}

/// Where rejected lines go to be mended.
const MENDED: &str = "mended.jsonl";

/// How the rejected lines are mended: as text from the file of rejects, and at their place in the input where there is no text.
fn advise(error: CtlError, plan: &Plan, count: u64, textless: u64) -> CtlError {
    let Some(rejects) = &plan.rejects else {
        let again = plan.again(&["--rejects", "rejected.jsonl"]);
        return error.next(format!(
            "{again}   keeps them; importing the same lines again is harmless"
        ));
    };
    let rejects = word(&rejects.display());
    let mended = match plan.file.as_os_str() == MENDED {
        true => "mended-again.jsonl",
        false => MENDED,
    };
    let error = match count - textless {
        0 => error,
        _ => error
            .next(format!(
                "jq -r '.text // empty' {rejects} > {mended}   gives the lines as they were, to be mended there"
            ))
            .next(format!("{}   once they are mended", plan.of_file(mended, &[]))),
    };
    match textless {
        0 => error,
        count => error.next(format!(
            "jq -c 'select(.text == null)' {rejects}   names {count} that can't be given as text, each with its offset and bytes: mend \
             them in the input"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::super::rejects::Reject;
    use super::*;
    use crate::render::shell::Typed;
    use isx_protocol::error::{Code, WireError};

    fn plan() -> Plan {
        Plan {
            typed: Typed::default(),
            service: "campaign".into(),
            file: "in 1.jsonl".into(),
            key_field: None,
            parallel: 1,
            rate: None,
            resume: false,
            from_line: 1,
            patience: Duration::ZERO,
            rejects: None,
            is_dry: false,
        }
    }

    fn rejects(texts: &[Option<&str>]) -> Rejects {
        let mut rejects = Rejects::default();
        for (at, text) in texts.iter().enumerate() {
            let reject = Reject {
                offset: 0,
                bytes: 1,
                why: "no object; nothing was changed (ISX-1301)".to_owned(),
                text: text.map(str::to_owned),
            };
            rejects.add(at as u64 + 1, reject);
        }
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
                    rejects: rejects(&[Some("text"); 1][..rejected]),
                    unknown: vec![(7, RequestId(1)); unknown],
                    stop: is_stopped.then(|| stop().into()),
                    given_up,
                    interrupted,
                    next: 501,
                    ..Tally::default()
                };
                let error = tally.fault(&plan(), false).expect("it did not go well");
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

    /// The advice covers each reject: by its text, or by its place in the input.
    #[test]
    fn the_advice_covers_every_reject() {
        let plan = Plan {
            rejects: Some("it's.rej".into()),
            ..plan()
        };
        let texts: [(&[Option<&str>], bool, bool); 3] = [
            (&[Some("a")], true, false),
            (&[None], false, true),
            (&[None, Some("")], true, true),
        ];
        for (texts, has_text, has_other) in texts {
            let tally = Tally {
                rejects: rejects(texts),
                ..Tally::default()
            };
            let text = tally.fault(&plan, true).expect("rejects").text();
            assert_eq!(text.contains(".text // empty"), has_text, "{text}");
            assert_eq!(text.contains("offset"), has_other, "{text}");
            assert!(text.contains(r"'it'\''s.rej'"), "{text}");
        }
    }
}
