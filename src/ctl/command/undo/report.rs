//! Counts and lists what an undo plans, does and skips.
use std::collections::BTreeMap;

use serde_json::{Value, json};

use isx_protocol::history::json::name_of;
use isx_protocol::key::Position;
use isx_protocol::request::Written;

use super::select::{Finding, Verdict};
use crate::render::visible;

/// How many entities of each kind of write a document lists. It lists all that are skipped.
const WRITES_LISTED: usize = 1_000;
/// How many writes and how many skips of each kind a text lists.
const LINES: (usize, usize) = (3, 20);
/// The name of each verdict, and what a plan and a run say about it.
const VERDICTS: [(Verdict, &str, [&str; 2]); 13] = [
    (Verdict::Revert, "revert", ["to revert", "reverted"]),
    (Verdict::Delete, "delete", ["to delete", "deleted"]),
    (Verdict::Create, "create", ["to create again", "created again"]),
    (Verdict::Same, "same", ["already as before"; 2]),
    (
        Verdict::ChangedSince,
        "changedSince",
        ["skipped: changed again since"; 2],
    ),
    (
        Verdict::SideEffects,
        "sideEffects",
        ["skipped: sent messages, reserved, or had other effects"; 2],
    ),
    (Verdict::Expired, "expired", ["skipped: past their time to live"; 2]),
    (Verdict::Incomplete, "incomplete", ["skipped: history incomplete"; 2]),
    (Verdict::Refused, "refused", ["skipped: cannot be written"; 2]),
    (
        Verdict::Pending,
        "pending",
        ["unfinished: messages to children have not arrived; repeat the command later"; 2],
    ),
    (
        Verdict::TimerLost,
        "timerLost",
        ["unfinished: a timer had fired, and the delete removed its message before a handler took it"; 2],
    ),
    (
        Verdict::PoolLost,
        "poolLost",
        ["unfinished: the schema no longer declares a pool that had a confirmed amount"; 2],
    ),
    (
        Verdict::Unsettled,
        "unsettled",
        ["unfinished: its actions need a check"; 2],
    ),
];

#[derive(Default)]
pub(super) struct Report {
    /// The count, and the listed entities with their details.
    verdicts: BTreeMap<Verdict, (u64, Vec<(String, String)>)>,
    /// What the schemas send because of the writes.
    messages: usize,
    /// The times of the first and the last write. Unit: ms since 1970.
    pub(super) written: Option<(u64, u64)>,
    /// Writes that were sent and have no definite answer.
    pub(super) unanswered: usize,
    /// The version that the first write made.
    pub(super) version: Option<u64>,
}

impl Report {
    pub(super) fn add(&mut self, entity: &Position, finding: &Finding) {
        if finding.verdict.is_skip() {
            return self.skip(entity, finding.verdict, &finding.detail);
        }
        if finding.has_lost_timer {
            self.skip(entity, Verdict::TimerLost, "send the message again if it still matters");
        }
        if !finding.lost_pools.is_empty() {
            let pools = Vec::from_iter(
                finding
                    .lost_pools
                    .iter()
                    .map(|(name, sum)| format!("`{name}` to {sum}")),
            );
            let detail = format!("if the pool returns without that amount, reset {}", pools.join(", "));
            self.skip(entity, Verdict::PoolLost, &detail);
        }
        if let Some(why) = &finding.unsettled {
            self.skip(entity, Verdict::Unsettled, why);
        }
        let (count, listed) = self.verdicts.entry(finding.verdict).or_default();
        *count += 1;
        if finding.verdict != Verdict::Same && listed.len() < WRITES_LISTED {
            let detail = (finding.target.exists).then(|| format!("to version {}", finding.target.version));
            listed.push((name_of(entity), detail.unwrap_or_default()));
        }
    }

    pub(super) fn skip(&mut self, entity: &Position, verdict: Verdict, detail: &str) {
        let (count, listed) = self.verdicts.entry(verdict).or_default();
        *count += 1;
        listed.push((name_of(entity), detail.to_owned()));
    }

    pub(super) fn wrote(&mut self, written: &Written) {
        let (first, last) = self.written.unwrap_or((u64::MAX, 0));
        self.written = Some((first.min(written.updated_ms), last.max(written.updated_ms)));
        self.messages += written.sent.len();
        self.version.get_or_insert(written.version);
    }

    pub(super) fn count(&self, is_wanted: impl Fn(Verdict) -> bool) -> u64 {
        let wanted = self.verdicts.iter().filter(|(verdict, _)| is_wanted(**verdict));
        wanted.map(|(_, (count, _))| count).sum()
    }

    /// Why this entity was skipped, if it was.
    pub(super) fn skip_of(&self, entity: &str) -> Option<(Verdict, &str)> {
        let mut skips = (self.verdicts.iter()).filter(|(verdict, _)| verdict.is_skip() && **verdict < Verdict::Pending);
        skips.find_map(|(&verdict, (_, listed))| {
            Some((verdict, listed.iter().find(|(name, _)| name == entity)?.1.as_str()))
        })
    }

    fn listed(&self, verdict: Verdict) -> Vec<&(String, String)> {
        let mut listed = Vec::from_iter(self.verdicts.get(&verdict).into_iter().flat_map(|(_, listed)| listed));
        listed.sort();
        listed
    }

    pub(super) fn text(&self, is_done: bool) -> String {
        let mut text = String::new();
        for (verdict, _, words) in VERDICTS
            .into_iter()
            .filter(|(verdict, ..)| self.verdicts.contains_key(verdict))
        {
            let (count, listed) = (self.count(|known| known == verdict), self.listed(verdict));
            text += &format!("{count:>8} {}\n", words[usize::from(is_done)]);
            let shown = match verdict.is_skip() {
                true => LINES.1,
                false => LINES.0 * usize::from(!is_done),
            };
            for (entity, detail) in listed.iter().take(shown) {
                text += format!("{:11}{}   {}", "", visible::cell(entity), visible::cell(detail)).trim_end();
                text += "\n";
            }
            if let more @ 1.. = count.saturating_sub(shown as u64)
                && shown > 0
                && !listed.is_empty()
            {
                let hint = if verdict.is_skip() { "; `-o json` lists all" } else { "" };
                text += &format!("{:11}and {more} more{hint}\n", "");
            }
        }
        if self.messages > 0 {
            let verb = if is_done { "sent" } else { "to be sent" };
            text += &format!("{:>8} {verb} as messages by the schemas\n", self.messages);
        }
        text
    }

    pub(super) fn json(&self, schema: &str, is_done: bool, notes: &[String]) -> Value {
        let (mut counts, mut items) = (json!({}), Vec::new());
        for (verdict, name, _) in VERDICTS {
            counts[name] = self.count(|known| known == verdict).into();
            let listed = self.listed(verdict).into_iter();
            items.extend(listed.map(|(entity, detail)| json!({"entity": entity, "state": name, "detail": detail})));
        }
        json!({"schema": schema, "done": is_done, "counts": counts, "messages": self.messages, "notes": notes, "items": items})
    }
}
