//! Import: entities from JSON lines, `{"key": ..., "document": {...}}`, as an export writes them.
//!
//! Each line is put, or rejected with its reason; only what would meet every line ends the import. Lines are sent at the same time,
//! and two with one key one after the other.
mod ending;
mod lines;
mod mark;
mod record;
mod rejects;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::Receiver;
use tokio::task::JoinSet;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::files::is_one_file;
use crate::render::shell::Typed;
use crate::render::text::now_ms;
use crate::screen::Progress;
use crate::{exit, journal};
use ending::Tally;
use isx_client::{Client, ClientError};
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, Proof, without_claims};
use isx_protocol::id::RequestId;
use isx_protocol::request::{Change, Condition, Write, Written};
use isx_protocol::schema::Pool;
use lines::{Line, Lines, Place, ReadError};
use mark::{Mark, Reached};
use rejects::{Reject, Rejects};

/// How often the place reached is written down.
const MARK_EVERY: Duration = Duration::from_secs(1);

/// After Ctrl-C, answers are waited for this long.
const DRAIN: Duration = Duration::from_secs(1);

/// Pause before a line is sent again.
const AGAIN_AFTER: Duration = Duration::from_millis(200);

/// What to import, and how.
pub(crate) struct Plan {
    /// The command line, for commands that go on.
    pub(crate) typed: Typed,
    pub(crate) service: String,
    /// `-` is standard input.
    pub(crate) file: PathBuf,
    pub(crate) key_field: Option<String>,
    pub(crate) parallel: usize,
    /// Lines per second.
    pub(crate) rate: Option<u32>,
    pub(crate) resume: bool,
    pub(crate) from_line: u64,
    /// How long a line is sent again and again while the cluster does not answer.
    pub(crate) patience: Duration,
    pub(crate) rejects: Option<PathBuf>,
    /// Each line is judged and none is put.
    pub(crate) is_dry: bool,
}

/// What became of a line.
enum Fate {
    Done(Written),
    Rejected(String),
    /// It may have been taken; no answer says so.
    Unknown(RequestId, String),
    /// Not this line's fault: the import can't go on.
    Stop(ClientError),
}

/// A line that can be put.
struct Ready {
    line: Source,
    key: String,
    change: Change,
}

/// Where an entity comes from.
struct Source {
    number: u64,
    start: Arc<Place>,
    bytes: u64,
    text: String,
}

/// A line that has an outcome.
struct Sent {
    line: Source,
    key: String,
    fate: Fate,
}

pub(crate) async fn import(env: &Environment, mut plan: Plan) -> Ended {
    let mut lines = Lines::open(&plan.file)?;
    let client = env.connect().await?;
    let mark = Mark::new(&plan.file, &plan.service, &client.cluster().to_string());
    let known = mark.as_ref().and_then(Mark::read);
    // An import that was interrupted can go on after a dry run as before it.
    let mark = mark.filter(|_| !plan.is_dry);
    let mut earlier = plan.rejects.clone();
    if plan.resume {
        match &known {
            Some(reached) => {
                go_on(&mut lines, &plan, reached)?;
                plan.from_line = reached.line;
                let told_before = reached.rejects.clone().filter(|_| !plan.is_dry);
                plan.rejects = plan.rejects.or(told_before);
                let draft = reached.draft.clone().filter(|draft| draft.exists());
                earlier = draft.or_else(|| reached.rejects.clone());
            }
            None => env.say("no interrupted import of this file is known: beginning at its first line"),
        }
    }
    let rejects = match &plan.rejects {
        // The command line was checked; where an interrupted import wrote them was not.
        Some(path) if is_one_file(path, &plan.file) => {
            let text = format!(
                "`{}` is the file to be imported; rejected lines can't go there",
                path.display()
            );
            return Err(CtlError::new(exit::USAGE, text));
        }
        Some(path) => Rejects::to_file(path, earlier.as_deref(), plan.from_line)?,
        None => Rejects::default(),
    };
    let bar = env.progress(lines.bytes, if lines.bytes.is_some() { BAR } else { BAR_ENDLESS });
    bar.set_message("import");
    let mut lines = lines.read_ahead();
    let mut flow = Flow::new(&client, &plan, bar, rejects);
    // An import does not depend on the directory.
    if let Ok(Ok(schema)) = tokio::time::timeout(
        Duration::from_secs(2),
        super::children::schema_of(&client, &plan.service),
    )
    .await
    {
        flow.pools = Some(schema.map(|schema| schema.pools).unwrap_or_default());
    }
    flow.skip(&mut lines).await?;
    flow.run(&mut lines, mark.as_ref()).await?;
    flow.bar.finish_and_clear();
    let ended = flow.end(mark.as_ref())?;
    // What a part that was killed left beside the file of rejects is in that file now.
    if let Some(draft) = known.and_then(|known| known.draft).filter(|_| !plan.is_dry) {
        let _ = std::fs::remove_file(draft);
    }
    client.close().await;
    // Only what could be noted can be gone on with.
    let can_resume = mark.as_ref().and_then(Mark::read).is_some();
    ended.tell(env, &plan, can_resume)
}

/// Brings the lines to where an import was interrupted, if the file is the same up to there.
fn go_on(lines: &mut Lines, plan: &Plan, reached: &Reached) -> Result<(), CtlError> {
    let file = plan.file.display();
    let is_same = lines
        .resume(reached.line, reached.offset, &reached.sha256)
        .map_err(|error| CtlError::new(exit::UNEXPECTED, format!("cannot read `{file}`: {error}")))?;
    if is_same {
        return Ok(());
    }
    let line = reached.line;
    let text = format!(
        "`{file}` is not the file whose import was interrupted: the {} bytes before line {line} differ",
        reached.offset
    );
    Err(CtlError::new(exit::CONFLICT, text)
        .next(format!("{}   imports all of it", plan.again(&[])))
        .next(format!(
            "{}   if it is meant all the same",
            plan.again(&["--resume-from", &line.to_string()])
        )))
}

/// An import under way.
struct Flow<'a> {
    client: &'a Client,
    plan: &'a Plan,
    bar: Progress,

    /// The pools that the service declares, if its schema could be read.
    pools: Option<Vec<Pool>>,
    rejects: Rejects,
    tally: Tally,
    under_way: JoinSet<Sent>,
    /// Lines without an outcome, with their places. One that has none at the end stays: an import that goes on must send it again.
    open: BTreeMap<u64, Arc<Place>>,
    /// Keys of the lines under way: a second line with one of them waits for the first.
    keys: BTreeSet<String>,
    waiting: Option<Ready>,
    /// The line read last, and the place behind it.
    read: (u64, Option<Arc<Place>>),
    /// The first line that is not empty was looked at.
    is_judged: bool,
    at_end: bool,
    began: Instant,
    sent: u64,
    /// After Ctrl-C: how long answers to what is under way are still waited for.
    until: Option<Instant>,
}

impl<'a> Flow<'a> {
    fn new(client: &'a Client, plan: &'a Plan, bar: Progress, rejects: Rejects) -> Self {
        Self {
            client,
            plan,
            pools: None,
            bar,
            rejects,
            tally: Tally::default(),
            under_way: JoinSet::new(),
            open: BTreeMap::new(),
            keys: BTreeSet::new(),
            waiting: None,
            read: (0, None),
            is_judged: false,
            at_end: false,
            began: Instant::now(),
            sent: 0,
            until: None,
        }
    }

    /// Passes the lines before the one that the command line names. Those before a mark were passed already.
    async fn skip(&mut self, lines: &mut Receiver<Result<Line, ReadError>>) -> Result<(), CtlError> {
        let first = self.plan.from_line;
        if self.plan.resume {
            self.read.0 = first - 1;
            return Ok(());
        }
        while self.read.0 + 1 < first {
            match lines.recv().await.transpose().map_err(|error| self.unreadable(error))? {
                Some(line) => self.pass(&line),
                None => {
                    let (file, read) = (self.plan.file.display(), self.read.0);
                    let message = format!("`{file}` has {read} lines and no line {first}");
                    return Err(CtlError::new(exit::USAGE, message));
                }
            }
        }
        Ok(())
    }

    fn pass(&mut self, line: &Line) {
        self.read = (line.number, Some(line.end.clone()));
        self.bar.inc(line.end.offset - line.start.offset);
    }

    async fn run(
        &mut self,
        lines: &mut Receiver<Result<Line, ReadError>>,
        mark: Option<&Mark>,
    ) -> Result<(), CtlError> {
        let mut interrupts =
            signal(SignalKind::interrupt()).map_err(|error| CtlError::from_error(exit::UNEXPECTED, &error))?;
        let mut marked = Instant::now();
        loop {
            let due = self.send_waiting();
            let is_stopping = self.is_stopping();
            let is_late = self.until.is_some_and(|until| until <= Instant::now());
            let is_idle = self.under_way.is_empty();
            if is_late || (is_idle && (is_stopping || (self.at_end && self.waiting.is_none()))) {
                return Ok(());
            }
            let wakes = self.until.or(due);
            let pause = async {
                match wakes {
                    Some(at) => tokio::time::sleep_until(at.into()).await,
                    None => std::future::pending().await,
                }
            };
            let may_read = self.waiting.is_none() && !self.at_end && !is_stopping && !self.rejects.is_full();
            tokio::select! {
                line = lines.recv(), if may_read => self.take(line)?,
                ended = self.under_way.join_next(), if !is_idle => {
                    if let Some(sent) = ended {
                        self.count(sent.map_err(|error| CtlError::from_error(exit::UNEXPECTED, &error))?);
                    }
                }
                () = pause => {}
                _ = interrupts.recv() => match self.until {
                    None => self.until = Some(Instant::now() + DRAIN),
                    Some(_) => return Ok(()),
                },
            }
            self.rejects.settle(self.next_line())?;
            if marked.elapsed() > MARK_EVERY {
                marked = Instant::now();
                let draft = self.rejects.sync()?.map(Path::to_owned);
                if let (Some(mark), Some(reached)) = (mark, self.reached(draft)) {
                    mark.write(&reached);
                }
            }
        }
    }

    fn is_stopping(&self) -> bool {
        self.until.is_some() || self.tally.stop.is_some()
    }

    /// Sends the line that waits, if it may go. Says when it may, if only the time is in the way.
    fn send_waiting(&mut self) -> Option<Instant> {
        let has_room = self.under_way.len() < self.plan.parallel && !self.is_stopping();
        let ready = self
            .waiting
            .take_if(|ready| has_room && !self.keys.contains(&ready.key))?;
        let rate = self.plan.rate.map(f64::from);
        let due = rate.map(|rate| self.began + Duration::from_secs_f64(self.sent as f64 / rate));
        if let Some(due) = due.filter(|due| *due > Instant::now()) {
            self.waiting = Some(ready);
            return Some(due);
        }
        let Ready { line, key, change } = ready;
        self.keys.insert(key.clone());
        self.sent += 1;
        let (client, service, patience) = (self.client.clone(), self.plan.service.clone(), self.plan.patience);
        self.under_way.spawn(async move {
            let fate = put(&client, service, key.clone(), change, patience).await;
            Sent { line, key, fate }
        });
        None
    }

    /// Takes in a line that was read, or the end of the file.
    fn take(&mut self, line: Option<Result<Line, ReadError>>) -> Result<(), CtlError> {
        let line = match line {
            None => {
                self.at_end = true;
                return Ok(());
            }
            Some(Err(error)) if self.read.0 + 1 == self.plan.from_line => return Err(self.unreadable(error)),
            Some(Err(error)) => {
                self.tally.stop = Some(self.unreadable(error));
                return Ok(());
            }
            Some(Ok(line)) => line,
        };
        self.pass(&line);
        let Line {
            number,
            start,
            bytes,
            text,
            ..
        } = line;
        let reject = |why, text| Reject {
            offset: start.offset,
            bytes,
            why,
            text,
        };
        let text = match text {
            Ok(text) => text,
            Err(why) => {
                self.is_judged = true;
                self.rejects.add(number, reject(why, None));
                return Ok(());
            }
        };
        if !self.is_judged && !text.trim().is_empty() {
            self.is_judged = true;
            if let Some(shape) = record::shape(&text) {
                return Err(self
                    .plan
                    .foreign(shape.what, &shape.command, shape.key_field.as_deref()));
            }
        }
        match record::parse(&text, self.plan.key_field.as_deref()) {
            Ok(None) => {}
            Ok(Some(record)) if record.expires_ms.is_some_and(|ends_ms| ends_ms <= now_ms()) => self.tally.expired += 1,
            Ok(Some(record)) => {
                self.open.insert(number, start.clone());
                self.waiting = Some(Ready {
                    change: change(&record, self.pools.as_deref()),
                    key: record.key,
                    line: Source {
                        number,
                        start,
                        bytes,
                        text,
                    },
                });
            }
            Err(why) => self.rejects.add(number, reject(why, Some(text))),
        }
        Ok(())
    }

    /// Takes in what became of a line.
    fn count(&mut self, sent: Sent) {
        let Sent { line, key, fate } = sent;
        self.keys.remove(&key);
        match fate {
            Fate::Done(written) => self.tally.done(&written),
            Fate::Rejected(why) => {
                let reject = Reject {
                    offset: line.start.offset,
                    bytes: line.bytes,
                    why,
                    text: Some(line.text),
                };
                self.rejects.add(line.number, reject);
            }
            Fate::Unknown(id, why) => {
                journal::note(&self.plan.service, &key, id);
                self.tally.unknown(&self.plan.service, line.number, key, id, why);
                return;
            }
            Fate::Stop(error) => {
                self.tally.stop.get_or_insert_with(|| error.into());
                return;
            }
        }
        self.open.remove(&line.number);
    }

    /// The first line that has no outcome.
    fn next_line(&self) -> u64 {
        self.open.first_key_value().map_or(self.read.0 + 1, |(line, _)| *line)
    }

    /// Where an import could go on; nowhere yet if no line was read.
    fn reached(&self, draft: Option<PathBuf>) -> Option<Reached> {
        let place = match self.open.first_key_value() {
            Some((_, place)) => place,
            None => self.read.1.as_ref()?,
        };
        let absolute = |path: &PathBuf| std::path::absolute(path).ok();
        Some(Reached {
            line: self.next_line(),
            offset: place.offset,
            sha256: place.proof(),
            rejects: self.plan.rejects.as_ref().and_then(absolute),
            draft: draft.as_ref().and_then(absolute),
        })
    }

    /// Completes the file of rejects and the mark.
    fn end(mut self, mark: Option<&Mark>) -> Result<Tally, CtlError> {
        self.rejects.finish()?;
        let interrupted = self.until.is_some();
        let is_whole = self.at_end && !interrupted && self.tally.stop.is_none();
        match (mark, self.reached(None)) {
            (Some(mark), _) if is_whole => mark.remove(),
            (Some(mark), Some(reached)) => mark.write(&reached),
            _ => {}
        }
        let next = self.next_line();
        let mut tally = self.tally;
        tally.rejects = self.rejects;
        tally.given_up = self.under_way.len();
        tally.took = self.began.elapsed();
        tally.interrupted = interrupted;
        tally.next = next;
        Ok(tally)
    }

    fn unreadable(&self, error: ReadError) -> CtlError {
        match error {
            ReadError::Foreign(what, command) => self.plan.foreign(what, command, None),
            ReadError::Io(error) => {
                let text = format!("cannot read `{}`: {error}", self.plan.file.display());
                CtlError::new(exit::UNEXPECTED, text)
            }
        }
    }
}

/// Sums of pools that the service does not declare have no meaning there, and are left out.
fn change(record: &record::Record, pools: Option<&[Pool]>) -> Change {
    let document = record.document.clone();
    let sums = record
        .confirmed
        .iter()
        .filter(|(name, _)| pools.is_none_or(|pools| pools.iter().any(|pool| pool.field == **name)));
    let commit = sums.fold(Commit::new(), |commit, (pool, &confirmed)| {
        commit.reset(pool, confirmed)
    });
    match (commit.parts().is_empty(), record.expires_ms) {
        (true, Some(ends_ms)) => Change::PutUntil { document, ends_ms },
        (true, None) => Change::Put(document),
        (false, Some(ends_ms)) => Change::Commit(commit.put(document).expire_at_ms(ends_ms)),
        (false, None) => Change::Commit(commit.put(document)),
    }
}

/// Whom a refusal of a line concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Concern {
    /// This line: it is rejected, and the others are not.
    Line,
    /// Whatever is sent at the moment: the line is sent again for a while.
    Moment,
    /// Every line.
    All,
}

fn concern(code: Code) -> Concern {
    match code {
        // Nothing but patience helps, and nothing is wrong with the line.
        Code::DiskFull | Code::ShardOutboxFull | Code::Busy => Concern::Moment,
        // Its key, or when it ends.
        Code::BadRequest => Concern::Line,
        // Judged by the entity and by what the line says.
        code if code.proof() == Proof::Never => Concern::Line,
        _ => Concern::All,
    }
}

/// Puts one document; sends it again under the same request id until there is an answer or patience ends.
async fn put(client: &Client, service: String, key: String, change: Change, patience: Duration) -> Fate {
    let id = RequestId::random();
    let write = Write {
        service,
        key,
        id,
        condition: Condition::Always,
        change,
    };
    let until = Instant::now() + patience;
    let mut was_unknown = false;
    loop {
        let error = match client.write(write.clone()).await {
            Ok(written) => return Fate::Done(written),
            Err(error) => error,
        };
        was_unknown |= error.is_unknown();
        let concern = match &error {
            ClientError::Refused(wire) => concern(wire.code),
            ClientError::Encode(_) => Concern::Line,
            ClientError::Unknown { .. } | ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => {
                Concern::Moment
            }
            _ => Concern::All,
        };
        match concern {
            // Of this line: others may have been put.
            Concern::Line => return Fate::Rejected(without_claims(error.to_string())),
            Concern::Moment if Instant::now() < until => tokio::time::sleep(AGAIN_AFTER).await,
            _ if was_unknown => {
                let why = match error {
                    ClientError::Unknown { last, .. } => last,
                    other => other.to_string(),
                };
                return Fate::Unknown(id, why);
            }
            _ => return Fate::Stop(error),
        }
    }
}

const BAR: &str = "{msg} {bar:30} {bytes}/{total_bytes}  {bytes_per_sec}  eta {eta}";

const BAR_ENDLESS: &str = "{msg} {spinner} {bytes}  {bytes_per_sec}";

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::error::Class;

    /// A refusal that the content of a line or its entity alone earns never ends an import; what every line would meet always does.
    #[test]
    fn a_refusal_of_one_line_is_a_reject() {
        for &code in Code::ALL {
            let is_of_line = code.proof() == Proof::Never || code == Code::BadRequest;
            assert_eq!(concern(code) == Concern::Line, is_of_line, "{code}");
            if code.class() != Class::Refused {
                assert_ne!(concern(code), Concern::Line, "{code}");
            }
        }
        for code in [Code::NoService, Code::Forbidden, Code::Internal] {
            assert_eq!(concern(code), Concern::All, "{code}");
        }
        assert_eq!(concern(Code::AgainstSchema), Concern::Line);
    }
}
