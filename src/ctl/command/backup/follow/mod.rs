//! `isxctl backup follow`: stores a round every second, takes a base when one is due, and reports to the directory.
mod claim;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::time::Duration;

use clap::Args;
use futures_util::TryStreamExt;
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use isx_protocol::backup::{BackupCommand, RestorePhase};
use isx_protocol::error::{Code, WireError};
use isx_protocol::journal::{FollowStep, JournalStep};
use isx_protocol::units::{SpanRange, millis};
use isx_state::backup::follow::collector::{Collector, Interruption};
use isx_state::backup::follow::round::{Frontier, Round};
use isx_state::backup::follow::{ask_directory, at_every_shard};

use super::create;
use super::report::{last_error, report};
use crate::args::{size_within, within};
use crate::backup::{Chain, Destination, FAILURES, Link, Repository};
use crate::command::standby::patiently;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{now_ms, timestamp};
use crate::signals::Signals;
use isx_state::backup::retirement;

pub(super) use self::claim::unfollow;

const ROUND_EVERY: Duration = Duration::from_secs(1);
/// After a change of the catalog, at most so many rounds follow each other faster.
const HURRIED_ROUNDS: u64 = 5;
/// A collector stops within so many rounds after `backup rekey`.
const ROUNDS_PER_KEY_CHECK: u64 = 8;
const REPORT_EVERY: Duration = Duration::from_secs(5);
/// How often the destination is checked for a recent base, which `backup create` may add and `backup prune` may delete.
const CHECK_BASES_EVERY: Duration = Duration::from_secs(60);
const RETRY_BASE_AFTER: Duration = Duration::from_secs(10);
const POLL_EVERY: Duration = Duration::from_millis(200);
/// Rounds that are dated further ahead than this were made under a wrong clock, and cannot be continued.
const CLOCK_STEP_MS_MAX: u64 = 60_000;

#[derive(Debug, Clone, Args)]
pub struct FollowArgs {
    #[command(flatten)]
    destination: Destination,
    /// Take a full backup when the newest one is this old; a restore replays the changes since then
    #[arg(long, value_name = "SPAN", default_value = "24h", value_parser = within(SpanRange::new(60_000, 365 * 86_400_000)))]
    base_every: Duration,
    /// Most uncompressed data to read from the cluster per second for a full backup
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = size_within(1 << 10..=1 << 40))]
    rate: u64,
    /// Exit as soon as the destination has every write up to the start of this command
    #[arg(long)]
    once: bool,
}

/// What the collector's tasks share.
struct Follower<'a> {
    env: &'a Environment,
    args: &'a FollowArgs,
    link: &'a Link,
    repository: &'a Repository,
    name: &'a str,
    /// The cluster and its ancestors.
    lineage: Vec<String>,
    /// How many of the directory's erasures this process has stored.
    erasures: Cell<u64>,
    /// The chain that is being written, and the frontier of its last stored round.
    stored: RefCell<Option<(Chain, Frontier)>>,
    /// A journal, and the round that must be settled before one of its bases can be restored.
    base_needs: Cell<Option<(u64, u64)>>,
    /// The first and the latest round of that chain that this process stores.
    first_round: Cell<u64>,
    last_round: Cell<u64>,
    round_error: RefCell<Option<CtlError>>,
    base_error: RefCell<Option<CtlError>>,
    erasure_error: RefCell<Option<CtlError>>,
    retirement_error: RefCell<Option<CtlError>>,
}

/// Whether repeating the request is of no use.
fn is_final(error: &WireError) -> bool {
    error.code == Code::OpConflict || [exit::NOT_ALLOWED, exit::SKEW].contains(&exit::of(error.code))
}

pub(super) async fn run(env: &Environment, args: &FollowArgs) -> Ended {
    let (link, own) = Link::connect(env).await?;
    if own.restore.is_some_and(|restore| restore.phase != RestorePhase::Done) {
        let text = "this cluster is a standby, or has an unfinished restore; nothing was changed";
        return Err(CtlError::new(exit::REFUSED, text).next("isxctl status"));
    }
    let unclaimed = claim::wait_for_turn(env, &link).await?;
    let repository = args.destination.open(env, &link, &own.catalog).await?;
    env.changes_here();
    repository.allow_rounds().await?;
    let name = claim::claim(&link, unclaimed).await?;
    let follower = Follower {
        env,
        args,
        link: &link,
        repository: &repository,
        name: &name,
        lineage: own.catalog.lineage(&link.client.cluster().to_string()),
        erasures: Cell::default(),
        stored: RefCell::default(),
        base_needs: Cell::default(),
        first_round: Cell::default(),
        last_round: Cell::default(),
        round_error: RefCell::default(),
        base_error: RefCell::default(),
        erasure_error: RefCell::default(),
        retirement_error: RefCell::default(),
    };
    let following = async {
        tokio::select! {
            Err(error) = follower.collect() => Err(error),
            Err(error) = follower.keep_reporting() => Err(error),
            ended = follower.catch_up(), if args.once => ended,
            never = follower.watch_for_successor() => match never {},
            never = follower.take_bases() => match never {},
            never = follower.keep_storing_erasures() => match never {},
        }
    };
    let ended = Signals::catch()?.interrupt(following).await;
    let failure = ended.err().filter(|error| args.once || error.exit != exit::INTERRUPTED);
    if let Some(error) = &failure {
        FAILURES.failed("run", &error.message, now_ms());
    }
    // If this report is lost, the claim expires.
    _ = timeout(Duration::from_secs(2), follower.report(true)).await;
    link.client.close().await;
    let time = follower.restorable_ms().map(timestamp);
    let text = match &time {
        Some(time) => format!("{} can restore up to {time}\n", args.destination.to),
        None => "stopped before the first full backup was complete\n".to_owned(),
    };
    failure.map_or_else(
        || env.print_either(&json!({"schema": "isx.backup.follow/1", "restorable": time}), &text),
        Err,
    )
}

impl Follower<'_> {
    fn restorable_ms(&self) -> Option<u64> {
        let (stored, (journal, needs)) = (self.stored.borrow(), self.base_needs.get()?);
        let (chain, frontier) = stored.as_ref()?;
        (chain.journal == journal && frontier.settled >= needs).then_some(frontier.time_ms)
    }

    /// For `--once`, which does not retry for ever.
    async fn catch_up(&self) -> Result<(), CtlError> {
        let (mut wanted_ms, mut worked) = (None, Instant::now());
        loop {
            // The times of earlier rounds may be ahead of this machine's clock.
            let is_current =
                |(_, frontier): &(Chain, Frontier)| frontier.is_cut && frontier.settled >= self.first_round.get();
            // The listed spans begin and end at whole seconds.
            if let Some(time_ms) = self.restorable_ms()
                && time_ms >= *wanted_ms.get_or_insert(now_ms().next_multiple_of(1_000))
                && self.stored.borrow().as_ref().is_some_and(is_current)
            {
                return self.store_erasures().await;
            }
            match self.error() {
                Some(error) if worked.elapsed() > self.link.patience => return Err(error),
                Some(_) => {}
                None => worked = Instant::now(),
            }
            sleep(POLL_EVERY).await;
        }
    }

    fn error(&self) -> Option<CtlError> {
        [
            &self.round_error,
            &self.base_error,
            &self.erasure_error,
            &self.retirement_error,
        ]
        .iter()
        .find_map(|slot| slot.borrow().clone())
    }

    /// Prints the first of a series of failures, and the end of the series.
    fn note(&self, slot: &RefCell<Option<CtlError>>, what: &str, error: Option<CtlError>) {
        match &error {
            Some(error) => FAILURES.failed(what, &error.message, now_ms()),
            None => FAILURES.succeeded(what),
        };
        match (slot.replace(error.clone()), error) {
            (None, Some(error)) => self
                .env
                .say_in_any_format(&format!("warning: {what} failed, retrying: {}", error.message)),
            (Some(_), None) => self.env.say(&format!("{what} succeeded again")),
            _ => {}
        }
    }

    /// Returns `None` after a failure that a later attempt can overcome.
    async fn tolerate<T>(&self, result: Result<T, WireError>) -> Result<Option<T>, CtlError> {
        match result {
            Ok(value) => Ok(Some(value)),
            Err(error) if is_final(&error) => Err(error.into()),
            Err(error) => {
                self.note(&self.round_error, "collecting changes", Some(error.into()));
                sleep(POLL_EVERY).await;
                Ok(None)
            }
        }
    }

    async fn collect(&self) -> Result<Infallible, CtlError> {
        let mut resumed = self.resume().await?;
        loop {
            let collector = match resumed.take() {
                Some(collector) => collector,
                None => self.begin().await?,
            };
            let gap = self.store_rounds(collector).await?;
            // This fails if an operator or another collector has ended the journal.
            self.tolerate(self.report(false).await).await?;
            self.warn_of_gap(&gap);
        }
    }

    fn warn_of_gap(&self, why: &str) {
        let text = format!("warning: the continuous backup has a gap, and begins again with a full backup: {why}");
        self.env.say_in_any_format(&text);
    }

    fn chain(&self, journal: u64) -> Chain {
        let cluster = self.link.client.cluster().to_string();
        Chain { cluster, journal }
    }

    /// Continues the cluster's journal, if the destination has its rounds.
    async fn resume(&self) -> Result<Option<Collector>, CtlError> {
        let chain = self.chain(ask_directory(self.link, FollowStep::Show).await?.0.journal);
        let Some(last) = self.repository.last_round(&chain).await? else {
            return Ok(None);
        };
        let resumed = async {
            self.repository.check_unbroken(&chain).await?;
            let first = self.repository.round(&chain, last).await?.header.frontier.first_pending;
            let (mut collector, mut rounds) = (
                Collector::new(chain.journal),
                self.repository.rounds(&chain, first..=last),
            );
            while let Some(round) = rounds.try_next().await? {
                collector.resume(&round).map_err(crate::backup::invalid)?;
            }
            Ok::<_, CtlError>(collector)
        };
        match resumed.await {
            Err(error) if error.exit == exit::INVALID => {
                self.warn_of_gap(&error.message);
                Ok(None)
            }
            resumed => resumed.map(Some),
        }
    }

    async fn begin(&self) -> Result<Collector, CtlError> {
        self.stored.take();
        let issue = async || {
            let previous = ask_directory(self.link, FollowStep::Show).await?.0.journal;
            let collector = self.name.to_owned();
            ask_directory(self.link, FollowStep::Begin { collector, previous }).await
        };
        let journal = loop {
            if let Some((follower, _)) = self.tolerate(issue().await).await? {
                break follower.journal;
            }
        };
        let start = async || at_every_shard(self.link, JournalStep::Start { journal }).await;
        while self.tolerate(start().await).await?.is_none() {}
        Ok(Collector::new(journal))
    }

    /// Returns the reason why the journal cannot be continued.
    async fn store_rounds(&self, mut collector: Collector) -> Result<String, CtlError> {
        let (chain, mut was_restorable) = (self.chain(collector.last().journal), false);
        self.first_round.set(collector.last().number + 1);
        loop {
            if collector.last().ended_ms > now_ms() + CLOCK_STEP_MS_MAX {
                let time = timestamp(collector.last().ended_ms);
                return Ok(format!(
                    "its last round is dated {time}, which is in the future by this machine's clock"
                ));
            }
            let began = Instant::now();
            let round = match collector
                .collect(self.link, now_ms, self.args.once || !was_restorable)
                .await
            {
                Ok(round) => round,
                Err(gap @ Interruption::Gap(..)) => return Ok(gap.to_string()),
                Err(Interruption::Cluster(error)) => {
                    self.tolerate::<()>(Err(error)).await?;
                    continue;
                }
            };
            if let Some(round) = &round {
                if round.header.number.is_multiple_of(ROUNDS_PER_KEY_CHECK) {
                    self.repository.check_key().await?;
                }
                if let Some(gap) = self.put_round(&chain, round).await? {
                    return Ok(gap);
                }
                self.last_round.set(round.header.number);
                self.stored
                    .replace(Some((chain.clone(), round.header.frontier.clone())));
            }
            self.note(&self.round_error, "collecting changes", None);
            if !was_restorable && !self.args.once && self.restorable_ms().is_some() {
                self.tolerate(self.report(false).await).await?;
                self.env.say(&format!(
                    "following; {} can restore to any second from now on",
                    self.args.destination.to
                ));
                was_restorable = true;
            }
            if round.is_none_or(|round| round.header.unread.is_none()) {
                // A cut needs some rounds without a change of the catalog, and a deployment makes its changes a second apart.
                let last = collector.last();
                let is_hurried = !last.frontier.is_cut && last.number - last.restructured_in < HURRIED_ROUNDS;
                sleep_until(began + if is_hurried { POLL_EVERY } else { ROUND_EVERY }).await;
            }
        }
    }

    /// Waits while the destination's volume is absent. The shards keep their changes meanwhile. Returns the reason for a gap, if the
    /// destination has lost the previous round.
    async fn put_round(&self, chain: &Chain, round: &Round) -> Result<Option<String>, CtlError> {
        let number = round.header.number;
        let check = async || self.repository.find_loss(chain, number - 1).await;
        let mut was_written = false;
        loop {
            match check().await {
                Ok(None) => {}
                Ok(gap) => return Ok(gap),
                Err(error) => {
                    self.note(&self.round_error, "collecting changes", Some(error));
                    sleep(ROUND_EVERY).await;
                    continue;
                }
            }
            if was_written
                && self.repository.has_round(chain, number).await?
                && self.repository.round(chain, number).await? == *round
            {
                return Ok(None);
            }
            let result = self.repository.put_round(chain, round).await;
            // Otherwise the round may have gone into the mount point.
            if let Ok(None) = check().await {
                return result.map(|()| None);
            }
            was_written = true;
        }
    }

    async fn store_erasures(&self) -> Result<(), CtlError> {
        let skip = self.erasures.get();
        let new = self.link.erasures(skip).await?;
        if let count @ 1.. = new.len() as u64 {
            self.repository.check_mounted().await?;
            self.repository.add_erasures(&self.lineage, new).await?;
            self.repository.check_mounted().await?;
            self.erasures.set(skip + count);
        }
        Ok(())
    }

    async fn keep_storing_erasures(&self) -> Infallible {
        loop {
            sleep(ROUND_EVERY).await;
            self.note(
                &self.erasure_error,
                "storing erasures",
                self.store_erasures().await.err(),
            );
        }
    }

    /// Retires the cluster if a standby was promoted that could not reach it.
    async fn watch_for_successor(&self) -> Infallible {
        let mut retired_for = None;
        loop {
            let checked = async {
                let successor = self.repository.successor(&self.lineage[0]).await?;
                if let Some(new) = successor.as_ref().filter(|_| successor != retired_for) {
                    patiently(self.link, async || retirement::retire(self.link, new).await).await?;
                    self.env.say_in_any_format(&format!(
                        "warning: cluster {new} was promoted, so this cluster is retired"
                    ));
                }
                retired_for = successor;
                Ok(())
            };
            self.note(&self.retirement_error, "looking for a successor", checked.await.err());
            sleep(REPORT_EVERY).await;
        }
    }

    async fn take_bases(&self) -> Infallible {
        let mut checked: Option<(u64, Instant)> = None;
        loop {
            sleep(POLL_EVERY).await;
            let Some(chain) = self.stored.borrow().as_ref().map(|(chain, _)| chain.clone()) else {
                continue;
            };
            if checked.is_some_and(|(journal, next)| journal == chain.journal && Instant::now() < next) {
                continue;
            }
            let result = self.take_base_if_due(&chain).await;
            let pause = if result.is_ok() {
                CHECK_BASES_EVERY
            } else {
                RETRY_BASE_AFTER
            };
            checked = Some((chain.journal, Instant::now() + pause));
            self.note(&self.base_error, "the full backup", result.err());
        }
    }

    async fn take_base_if_due(&self, chain: &Chain) -> Result<(), CtlError> {
        if let Some(gap) = self.repository.find_loss(chain, self.last_round.get()).await? {
            return Err(crate::backup::invalid(gap));
        }
        let newest_ms = self.look_at_bases(chain).await?;
        if newest_ms.is_some_and(|time_ms| now_ms().abs_diff(time_ms) < millis(self.args.base_every)) {
            return Ok(());
        }
        self.link.is_exhausted.set(false);
        let taken = create::take(self.env, self.link, self.repository, self.args.rate).await;
        let ended = taken.as_ref().map(|_| exit::OK).map_err(Clone::clone);
        report(self.env, BackupCommand::Create, &self.args.destination.to, &ended).await;
        let (manifest, _) = taken?;
        self.env.say(&format!("took full backup {}", manifest.id));
        self.look_at_bases(chain).await?;
        Ok(create::record(self.link, &manifest, None).await?)
    }

    /// Notes from which round on the chain can be restored. Returns the time of its newest base.
    async fn look_at_bases(&self, chain: &Chain) -> Result<Option<u64>, CtlError> {
        let mut bases = self.repository.bases().await?;
        bases.retain(|(_, stored)| stored.chain() == *chain);
        let needs = bases.iter().map(|(_, stored)| stored.anchor.needs()).min();
        self.base_needs.set(needs.map(|needs| (chain.journal, needs)));
        Ok(bases.first().map(|(_, stored)| stored.time_ms))
    }

    async fn report(&self, is_leaving: bool) -> Result<(), WireError> {
        let step = FollowStep::Report {
            collector: self.name.to_owned(),
            lag_ms: self.restorable_ms().map(|time_ms| now_ms().saturating_sub(time_ms)),
            error: last_error(),
            is_leaving,
        };
        ask_directory(self.link, step).await.map(drop)
    }

    /// Fails when an operator or another collector has taken the claim away.
    async fn keep_reporting(&self) -> Result<Infallible, CtlError> {
        loop {
            sleep(REPORT_EVERY).await;
            // A report that waited for longer would understate the lag.
            if let Ok(Err(error)) = timeout(REPORT_EVERY, self.report(false)).await
                && is_final(&error)
            {
                return Err(error.into());
            }
        }
    }
}
