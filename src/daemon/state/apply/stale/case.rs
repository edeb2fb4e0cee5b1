//! The checks of one command.
//!
//! Every case checks that the command has an effect, and that a second copy succeeds without one. A command on a shard's rows must
//! also change nothing behind a seal, a split or a freeze. Its case adds the newer commands that supersede it, or states an exception.
use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::replica::{Contents, Replica};
use super::shape;
use crate::command::Command;
use crate::history::HistoryCommand;
use isx_protocol::error::Code;
use isx_protocol::request::Response;

pub(super) struct Case {
    name: String,
    start: Replica,
    command: Command,
    is_inert: bool,
    /// Whether the case has replaced the check of the second copy.
    has_own_repeat: bool,
    has_late_check: bool,
    failures: Vec<String>,
}

pub(super) fn case(name: &str, start: &Replica, command: Command) -> Case {
    Case {
        name: name.to_owned(),
        start: start.clone(),
        command,
        is_inert: false,
        has_own_repeat: false,
        has_late_check: false,
        failures: Vec::new(),
    }
}

impl Case {
    /// The command, then newer ones, then a copy that changes nothing. Includes [`Case::replayed_over`].
    pub(super) fn after(self, what: &str, newer: impl Fn(&mut Replica)) -> Self {
        self.late(&format!("after {what}"), |start, command| {
            assert_no_effect(start.with(command.clone()).then(&newer), command);
        })
        .replayed_over(what, newer)
    }

    /// Newer commands, then the first copy, which changes nothing.
    pub(super) fn behind(self, what: &str, newer: impl Fn(&mut Replica)) -> Self {
        self.late(&format!("behind {what}"), |start, command| {
            assert_no_effect(start.then(newer), command);
        })
    }

    /// Both [`Case::after`] and [`Case::behind`].
    pub(super) fn superseded_by(self, what: &str, newer: impl Fn(&mut Replica)) -> Self {
        self.after(what, &newer).behind(what, newer)
    }

    /// Like [`Case::behind`], for a command that records its refusal. `read` returns what must stay.
    pub(super) fn refused_behind<T: PartialEq + Debug>(
        self,
        what: &str,
        newer: impl Fn(&mut Replica),
        read: impl Fn(&Replica) -> T,
    ) -> Self {
        self.late(&format!("behind {what}"), |start, command| {
            assert_ne!(read(&start.with(command.clone())), read(start), "the check is vacuous");
            let mut replica = start.then(newer);
            let before = read(&replica);
            replica.send(command.clone());
            assert_eq!(read(&replica), before);
        })
    }

    /// A restart applies the entry again, with the shard's state from before it, over the later rows of a half that was split off.
    /// Those rows must stay, and the shard's place in history must depend only on the log.
    pub(super) fn replayed_over(self, what: &str, newer: impl Fn(&mut Replica)) -> Self {
        // The directory and a journal's rows stay with their shard.
        if self.start.is_directory() || self.start.state.journal().is_some() {
            return self;
        }
        self.late(&format!("replayed over {what}"), |start, command| {
            let (first, mut replay) = (start.with(command.clone()), start.clone());
            (replay.rows, replay.others.holds_rows) = (first.then(newer).rows, true);
            let before = replay.contents();
            replay.send(command.clone());
            assert_same_rows(&before, &replay.contents());
            assert_eq!(replay.state.history, first.state.history, "the place differs");
        })
    }

    /// An exception: a copy after `newer` takes effect again, and restores the value that `read` returns.
    pub(super) fn last_wins<T: PartialEq + Debug>(
        self,
        why: &str,
        newer: impl Fn(&mut Replica),
        read: impl Fn(&Replica) -> T,
    ) -> Self {
        self.late(why, |start, command| {
            let first = start.with(command.clone());
            let superseded = first.then(newer);
            assert_ne!(read(&superseded), read(&first), "the check is vacuous");
            assert_eq!(read(&superseded.with(command.clone())), read(&first));
        })
    }

    /// An exception: a second copy has an effect. `holds` compares the replica after the first copy and after the second.
    pub(super) fn repeats(mut self, why: &str, holds: impl Fn(&Replica, &Replica) -> bool) -> Self {
        self.has_own_repeat = true;
        self.check(why, |start, command| {
            let first = start.with(command.clone());
            assert!(holds(&first, &first.with(command.clone())), "the condition is false");
        })
    }

    /// The second copy changes nothing, but gets this error.
    pub(super) fn repeat_gets(mut self, code: Code) -> Self {
        self.has_own_repeat = true;
        self.check("twice", |start, command| {
            let answer = assert_no_effect(start.with(command.clone()), command);
            assert!(
                matches!(&answer, Response::Error(error) if error.code == code),
                "{answer:?}"
            );
        })
    }

    /// Not even the first copy changes anything.
    pub(super) fn inert(mut self, why: &str) -> Self {
        (self.is_inert, self.has_own_repeat) = (true, true);
        self.late(why, |start, command| {
            let answer = assert_no_effect(start.clone(), command);
            assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
        })
    }

    /// Any other check of a late copy. It gets the replica from before the command.
    pub(super) fn late(mut self, label: &str, check: impl FnOnce(&Replica, &Command)) -> Self {
        self.has_late_check = true;
        self.check(label, check)
    }

    fn check(mut self, label: &str, check: impl FnOnce(&Replica, &Command)) -> Self {
        if let Err(why) = catch(|| check(&self.start, &self.command)) {
            self.failures.push(format!("{}, {label}: {why}", self.name));
        }
        self
    }

    pub(super) fn command(&self) -> &Command {
        &self.command
    }

    /// Runs the checks that all cases have, and returns the failures.
    pub(super) fn finish(mut self) -> Vec<String> {
        if !self.has_late_check {
            self.failures.push(format!("{} has no check of a late copy", self.name));
        }
        if !self.has_own_repeat {
            self = self.check("twice", |start, command| {
                let answer = assert_no_effect(start.with(command.clone()), command);
                assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
            });
        }
        let is_serving = !self.start.is_directory() && !self.start.state.shard.is_restoring();
        if is_serving && !self.is_inert && !self.command.is_about_shape() {
            let (ignores_split, ignores_freeze) = match &self.command {
                Command::Journal(_) | Command::History(HistoryCommand::Set { .. }) => (true, true),
                Command::Acknowledge(_) | Command::Reclaim { .. } => (false, true),
                _ => (false, false),
            };
            self = self.behind("a seal", |replica| replica.run(shape::seal(replica, 1)));
            if !ignores_split {
                self = self.behind("a split", |replica| replica.run(shape::split(replica, 2)));
            }
            if !ignores_freeze {
                self = self.behind("a freeze", |replica| replica.run(shape::freeze(1_000)));
            }
        }
        self.failures
    }
}

pub(super) fn assert_no_effect(mut replica: Replica, command: &Command) -> Response {
    let before = replica.contents();
    let answer = replica.send(command.clone());
    let after = replica.contents();
    assert_same_rows(&before, &after);
    assert_eq!(after.state, before.state, "the shard's state changed");
    answer
}

fn assert_same_rows(before: &Contents, after: &Contents) {
    let mut keys = before.rows.keys().chain(after.rows.keys());
    if let Some(key) = keys.find(|key| before.rows.get(*key) != after.rows.get(*key)) {
        panic!("the row {key:?} changed");
    }
}

/// Returns the message of a panic, so that one run reports all failures.
pub(super) fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(work)).map_err(|panic| {
        let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
        text.or_else(|| panic.downcast_ref().cloned()).unwrap_or_default()
    })
}
