//! Writes records concurrently, but those with one key in order, and tracks the first record without an outcome.
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{self, Receiver};
use tokio::task::JoinSet;

use super::Plan;
use super::affected::SeenLosses;
use super::children::StoredChildren;
use super::ending::Tally;
use super::mark::{Mark, Reached};
use super::put::{Outcome, Put, Writer};
use super::rejects::Rejects;
use super::source::{Item, Origin};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::screen::Progress;
use crate::{exit, journal};
use isx_client::Client;
use isx_protocol::schema::Schema;

const MARK_EVERY: Duration = Duration::from_secs(1);
/// After Ctrl-C, the import ends when no answer has come for so long. A resumed import repeats all records from the first one
/// without an answer on, so slow answers are worth waiting for.
const DRAIN: Duration = Duration::from_secs(2);
const BAR: &str = "import {bar:30} {bytes}/{total_bytes}  {bytes_per_sec}  eta {eta}";
const SPINNER: &str = "import {spinner} line {pos}  {per_sec}";

pub(super) struct Flow<'a> {
    env: &'a Environment,
    plan: &'a Plan,
    writer: Arc<Writer>,
    /// Closed after the first reason for a long retry.
    delays: Receiver<String>,
    mark: Option<Mark>,
    bar: Progress,
    /// The size of an input whose offsets count its own bytes.
    size: Option<u64>,
    tally: Tally,
    seen: SeenLosses,
    in_flight: JoinSet<(Origin, Put, Outcome)>,
    /// The lines of the records without an outcome, by offset.
    open: BTreeMap<u64, u64>,
    /// The keys in flight.
    keys: BTreeSet<String>,
    waiting: Option<(Origin, Put)>,
    /// The end offset and the first line of the last record that was read. Another record may start on that line.
    last: Option<(u64, u64)>,
    at_end: bool,
    began: Instant,
    sent: u64,
    /// Set by Ctrl-C.
    deadline: Option<Instant>,
}

impl<'a> Flow<'a> {
    pub(super) fn new(
        env: &'a Environment,
        client: &Client,
        plan: &'a Plan,
        rejects: Rejects,
        mark: Option<Mark>,
        schema: Option<Schema>,
        stored_children: Option<StoredChildren>,
    ) -> Self {
        let (report_delay, delays) = mpsc::channel(1);
        let writer = Arc::new(Writer {
            client: client.clone(),
            patience: plan.args.patience,
            may_remove: plan.args.replace,
            parents: Default::default(),
            schema,
            stored_children,
            expects_new: true.into(),
            delays: report_delay,
        });
        let size = mark.as_ref().and_then(|mark| mark.size);
        Self {
            env,
            plan,
            writer,
            delays,
            mark,
            size,
            bar: env.progress(size, if size.is_some() { BAR } else { SPINNER }),
            tally: Tally {
                rejects,
                ..Tally::default()
            },
            seen: SeenLosses::default(),
            in_flight: JoinSet::new(),
            open: BTreeMap::new(),
            keys: BTreeSet::new(),
            waiting: None,
            last: None,
            at_end: false,
            began: Instant::now(),
            sent: 0,
            deadline: None,
        }
    }

    pub(super) async fn run(mut self, mut items: Receiver<Item>) -> Result<Tally, CtlError> {
        let unexpected = |error: &dyn std::error::Error| CtlError::from_error(exit::UNEXPECTED, error);
        let mut interrupts = signal(SignalKind::interrupt()).map_err(|error| unexpected(&error))?;
        let mut marked = Instant::now();
        loop {
            let due = self.send_waiting();
            let (is_idle, may_go_on) = (self.in_flight.is_empty(), !self.is_stopping() && !self.at_end);
            if (is_idle && !may_go_on) || self.deadline.is_some_and(|deadline| deadline <= Instant::now()) {
                return self.end();
            }
            let wakes = self.deadline.or(due);
            let pause = async {
                match wakes {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                item = items.recv(), if may_go_on && self.waiting.is_none() && !self.tally.rejects.is_full() => self.take(item)?,
                Some(ended) = self.in_flight.join_next() => self.count(ended.map_err(|error| unexpected(&error))?),
                Some(reason) = self.delays.recv(), if !self.delays.is_closed() => self.report_delay(&reason),
                () = pause => {}
                _ = interrupts.recv() => self.deadline = Some(Instant::now() + self.deadline.map_or(DRAIN, |_| Duration::ZERO)),
            }
            self.tally.rejects.settle(self.next().0)?;
            if marked.elapsed() > MARK_EVERY {
                let draft = self.tally.rejects.sync()?.map(Path::to_owned);
                self.write_mark(self.tally.rejects.settled, draft);
                marked = Instant::now();
            }
        }
    }

    fn report_delay(&mut self, reason: &str) {
        self.delays.close();
        let patience = self.plan.args.patience;
        let note = format!("note: retrying each record for up to {patience:?} (--patience): {reason}");
        self.bar.suspend(|| self.env.say(&note));
    }

    fn is_stopping(&self) -> bool {
        self.deadline.is_some() || self.tally.stop.is_some()
    }

    /// Sends the waiting record if it may go. If only `--rate` holds it back, returns when it is due.
    fn send_waiting(&mut self) -> Option<Instant> {
        let (_, put) = self.waiting.as_ref()?;
        if self.in_flight.len() >= self.plan.args.parallel as usize
            || self.is_stopping()
            || self.keys.contains(&put.write.key)
        {
            return None;
        }
        let due = self
            .plan
            .args
            .rate
            .map(|rate| self.began + Duration::from_secs(self.sent) / rate);
        if due.is_some_and(|due| due > Instant::now()) {
            return due;
        }
        let ((origin, mut put), writer) = (self.waiting.take()?, self.writer.clone());
        self.keys.insert(put.write.key.clone());
        self.sent += 1;
        self.in_flight.spawn(async move {
            // Spawning copies its future several times, and this one has kilobytes.
            let outcome = Box::pin(writer.put(&mut put)).await;
            (origin, put, outcome)
        });
        None
    }

    fn take(&mut self, item: Option<Item>) -> Result<(), CtlError> {
        // A reader that panics must not pass for the end of the file.
        match item.unwrap_or_else(|| Item::End(Err(CtlError::new(exit::UNEXPECTED, "the reader of the file failed")))) {
            Item::Detected(detected) => {
                self.bar.suspend(|| {
                    detected
                        .notes
                        .iter()
                        .for_each(|note| self.env.say(&format!("note: {note}")))
                });
                self.tally.detected = detected;
            }
            Item::Warning(warning) => {
                self.bar
                    .suspend(|| self.env.say_even_if_quiet(&format!("warning: {warning}")));
                self.tally.warnings.push(warning);
            }
            Item::Preview(line) => self.tally.preview.push(line),
            Item::End(Ok(skipped)) => (self.at_end, self.tally.skipped) = (true, Some(skipped)),
            Item::End(Err(error)) if self.last.is_none() => return Err(error),
            // The unreadable part follows every record in flight.
            Item::End(Err(error)) => self.tally.stop_at(u64::MAX, error),
            Item::Record(origin, put) => {
                let place = origin.place;
                self.last = Some((place.offset + place.bytes, place.line));
                self.bar
                    .set_position(if self.size.is_some() { place.offset } else { place.line });
                match put {
                    Ok(None) => self.tally.expired += 1,
                    Ok(Some(put)) => {
                        self.open.insert(place.offset, place.line);
                        self.waiting = Some((origin, *put));
                    }
                    Err(problem) => self.tally.rejects.add(place, origin.text, problem),
                }
            }
        }
        Ok(())
    }

    fn count(&mut self, (origin, put, outcome): (Origin, Put, Outcome)) {
        let key = put.write.key;
        self.keys.remove(&key);
        self.tally.has_children |= put.has_children && !matches!(outcome, Outcome::Rejected(_));
        self.deadline = self.deadline.map(|_| Instant::now() + DRAIN);
        match outcome {
            Outcome::Stored { shard, is_new, losses } => {
                let losses = self.seen.unseen(&key, losses);
                self.tally.removed.add(losses.removed);
                self.tally.retyped.add(losses.retyped);
                self.tally.moved.add(losses.moved);

                self.tally.stored(shard, is_new, put.is_repeat.then_some(key));
            }
            Outcome::Rejected(why) => self.tally.rejects.add(origin.place, origin.text, why.into()),
            Outcome::Unknown(id, why) => {
                journal::note(&self.plan.service, &key, id);
                return self.tally.unknown(&self.plan.service, origin.place, key, id, why);
            }
            Outcome::Stop(error) => return self.tally.stop_at(origin.place.offset, error.into()),
        }
        self.open.remove(&origin.place.offset);
    }

    /// Every record before this offset, and every record before this line, has its outcome.
    fn next(&self) -> (u64, u64) {
        let open = self.open.first_key_value().map(|(&offset, &line)| (offset, line));
        open.or(self.last)
            .unwrap_or((self.plan.start.offset, self.plan.start.line))
    }

    fn write_mark(&mut self, rejected: u64, draft: Option<PathBuf>) -> Option<()> {
        let ((offset, line), mark) = (self.next(), self.mark.as_mut()?);
        let [rejects, draft] = [self.plan.args.rejects.clone(), draft].map(|path| std::path::absolute(path?).ok());
        let reached = Reached {
            line,
            offset,
            sha256: mark.proof(offset)?,
            rejects,
            draft,
            rejected,
            options: Some((self.plan.options(), self.plan.again(&["--resume"]))),
        };
        mark.write(&reached).ok()
    }

    fn end(mut self) -> Result<Tally, CtlError> {
        self.bar.finish_and_clear();
        let settled = self.tally.rejects.settled;
        self.tally.rejects.finish()?;
        match &self.mark {
            Some(mark) if !self.is_stopping() => mark.remove(),
            _ => self.tally.can_resume = self.write_mark(settled, None).is_some(),
        }
        let (_, next) = self.next();
        Ok(Tally {
            next,
            given_up: self.in_flight.len(),
            took: self.began.elapsed(),
            interrupted: self.deadline.is_some(),
            ..self.tally
        })
    }
}
