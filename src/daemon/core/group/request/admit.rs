//! Checks of a request before a shard is asked: who may ask it, whether its service exists, whether what it names and brings
//! is well formed. What only the shard can know is not looked at here.
use crate::config::NodeConfig;
use isx_protocol::activity::{self, Body};
use isx_protocol::change::{CHANGE_RANGES_MAX, Since};
use isx_protocol::change::{CHANGES_MAX, CHANGES_WAIT_MS_MAX};
use isx_protocol::commit::{Commit, ITEMS_MAX};
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::{self, wire::HistoryQuery};
use isx_protocol::inbox::{self, InboxQuery, InboxWrite, Outcome, Pull};
use isx_protocol::job::Edit;
use isx_protocol::job::{self, Task, Work};
use isx_protocol::key::{self, Position};
use isx_protocol::message::{Principal, Role};
use isx_protocol::request::{ACTIVITY_ITEMS_MAX, Change, LIST_ITEMS_MAX, Request, STALE_ENTRIES_MAX, Write};
use isx_protocol::routes;
use isx_protocol::schema::{Schema, index};
use isx_protocol::shard_map::ShardMap;
use isx_protocol::timer::{CRON_BYTES_MAX, Schedule, TIMERS_MAX};
use isx_protocol::{tentative, text};
use isx_state::cron;
use isx_state::limits::{ENTRY_BYTES_MAX, OUTBOX_ENTITY_MAX};

/// Whether a principal may ask this.
pub(crate) fn allowed(principal: &Principal, request: &Request) -> Result<(), WireError> {
    let needs = request.role();
    // A node's rights are above an operator's only for the steps that operations are made of.
    let is_fit = match principal.role {
        Role::Node => request.is_made_by_nodes(),
        role => role >= needs,
    };
    if is_fit {
        return Ok(());
    }
    if needs == Role::Node {
        let text = format!(
            "`{}` is {:?}, and {} is a step that only nodes take, within an operation that was checked as a whole: begin the \
             operation instead",
            principal.name,
            principal.role,
            request.call().name
        );
        return Err(WireError::new(Code::Forbidden, text));
    }
    let text = format!(
        "`{}` is {:?} and this needs {needs:?}; nothing was changed",
        principal.name, principal.role
    );
    Err(WireError::new(Code::Forbidden, text))
}

/// Checks what a caller asks, and puts limits that are too high at the highest there are. What a peer hands on, the peer has
/// checked.
pub(crate) fn check(request: &mut Request, map: &ShardMap, config: &NodeConfig) -> Result<(), WireError> {
    check_content(request, Services { map, config })?;
    text::check(request)
}

/// Checks the cron expressions and time zones of a request. Apply cannot, because nodes may know different zones.
pub(crate) fn check_schedules(request: &Request, now_ms: u64) -> Result<(), WireError> {
    match request {
        Request::Write { write, .. } if let Change::Commit(commit) = &write.change => check_timers(commit, now_ms),
        Request::Write { write, .. } if let Change::Reinstate(saved) = &write.change => {
            let checked = saved
                .extras
                .timers
                .iter()
                .try_for_each(|saved| cron::check(&saved.timer.schedule, now_ms));
            checked.map_err(|why| WireError::new(Code::BadRequest, format!("timers: {why}")))
        }
        Request::Job(job) if let Some(Work::Change(_, Edit::Commit(commit))) = job.work() => {
            check_timers(commit, now_ms)
        }
        // Only an admin gets here. The directory reports a text that does not parse.
        Request::SetSchemas { schemas, .. } => {
            let mut scheduled = schemas
                .iter()
                .filter(|new| new.text.contains("cron"))
                .filter_map(|new| Schema::parse(&new.text).ok());
            let checked = scheduled.try_for_each(|schema| cron::check_schema(&schema, now_ms));
            checked.map_err(|why| WireError::new(Code::BadSchema, why))
        }
        _ => Ok(()),
    }
}

/// Respells the schedules of a write. [`check_timers`] refuses those that have no right spelling.
pub(crate) fn standardize_schedules(change: &mut Change) {
    let commits = match change {
        Change::Commit(commit) => vec![commit],
        Change::Inbox(change) => {
            let (InboxWrite::Results { results, .. } | InboxWrite::EarlyResults { results, .. }) = &mut **change else {
                return;
            };
            let results = results.iter_mut().take(inbox::BATCH_MAX as usize);
            Vec::from_iter(results.filter_map(|result| match &mut result.outcome {
                Outcome::Done { commit, .. } => Some(commit),
                _ => None,
            }))
        }
        _ => return,
    };
    commits.into_iter().for_each(standardize_timers);
}

pub(crate) fn standardize_timers(commit: &mut Commit) {
    for timer in commit.timers_mut().take(TIMERS_MAX) {
        if let Schedule::Cron { expression, .. } = &mut timer.schedule
            && expression.len() <= CRON_BYTES_MAX
            && let Ok(standard) = cron::standardize(expression)
        {
            *expression = standard;
        }
    }
}

pub(crate) fn check_timers(commit: &Commit, now_ms: u64) -> Result<(), WireError> {
    // A restored schedule keeps its spelling, and so its meaning.
    let new = commit.timers().map(|timer| (timer, true));
    let crons = (commit.restored_timers()).filter(|timer| matches!(timer.schedule, Schedule::Cron { .. }));
    let timers = new.chain(crons.map(|timer| (timer, false)));
    timers.enumerate().try_for_each(|(at, (timer, is_strict))| {
        let checked = match (at, &timer.schedule) {
            (..TIMERS_MAX, Schedule::Cron { expression, .. }) if is_strict => {
                cron::standardize(expression).and_then(|_| cron::check(&timer.schedule, now_ms))
            }
            (..TIMERS_MAX, schedule) => cron::check(schedule, now_ms),
            _ => Err(format!("an entity has at most {TIMERS_MAX} timers")),
        };
        checked.map_err(|why| WireError::new(Code::BadRequest, format!("timers[{at}]: {why}")))
    })
}

pub(crate) fn check_receivers(commit: &Commit, map: &ShardMap, config: &NodeConfig) -> Result<(), WireError> {
    commit
        .receivers()
        .try_for_each(|to| Services { map, config }.check(to.parts().0))
}

/// The services that this node has heard of.
#[derive(Clone, Copy)]
struct Services<'a> {
    map: &'a ShardMap,
    config: &'a NodeConfig,
}

impl Services<'_> {
    /// Refuses the name of a service that does not exist. An index is read like another service.
    fn check(self, service: &str) -> Result<(), WireError> {
        key::check_service(index::parts(service).map_or(service, |(of, _)| of)).map_err(bad_key)?;
        if self.map.services.contains_key(service)
            || self.map.find(&Position::new(service, "")).is_some()
            || (self.config.services.iter().any(|known| known.name == service)
                && !self.map.dropped.contains_key(service))
        {
            return Ok(());
        }
        Err(WireError::new(
            Code::NoService,
            format!("there is no service `{service}`; nothing was changed"),
        ))
    }

    /// Refuses an entity that can't exist.
    fn check_entity(self, service: &str, key: &str) -> Result<(), WireError> {
        self.check(service)?;
        check_key(service, key)
    }

    /// Refuses a range that nothing can be in.
    fn check_range(self, from: &Position, to: &Position) -> Result<(), WireError> {
        if from.0.is_empty() || from > to {
            return Err(empty_range());
        }
        self.check(from.parts().0)
    }
}

fn check_content(request: &mut Request, services: Services<'_>) -> Result<(), WireError> {
    match request {
        Request::Reservations { numbers, .. } if numbers.len() > ITEMS_MAX => Err(WireError::new(
            Code::BadRequest,
            format!("at most {ITEMS_MAX} reservations can be named"),
        )),
        Request::Routes(positions) if positions.len() > routes::POSITIONS_MAX => Err(WireError::new(
            Code::BadRequest,
            format!("at most {} routes can be requested", routes::POSITIONS_MAX),
        )),
        Request::Get { service, key }
        | Request::SchemaRevision { service, key }
        | Request::Reservations { service, key, .. }
        | Request::MessageOutcome { service, key, .. }
        | Request::ShowRequest { service, key, .. }
        | Request::ShowPair { service, key, .. }
        | Request::Children { service, key, .. }
        | Request::EraseHistory { service, key, .. }
        | Request::History { service, key } => services.check_entity(service, key),
        Request::Retained { service, key, query } => {
            if let HistoryQuery::Timeline { limit, .. } = query {
                *limit = (*limit).clamp(1, history::ENTRIES_MAX);
            }
            services.check_entity(service, key)
        }
        Request::SearchHistory(search) => services.check_range(&search.from, &search.to),
        Request::Job(job) => job
            .work()
            .and_then(Work::write)
            .map_or(Ok(()), |write| check_change(write, services)),
        Request::JobScan(scan) => {
            scan.limit = scan.limit.clamp(1, LIST_ITEMS_MAX);
            check_task(&scan.task).and_then(|()| services.check_range(&scan.from, &scan.to))
        }
        Request::JobBatch(batch) => {
            if !(1..=job::ITEMS_MAX).contains(&batch.items.len()) {
                return Err(WireError::new(
                    Code::BadRequest,
                    format!("a batch has 1 to {} entities", job::ITEMS_MAX),
                ));
            }
            check_task(&batch.task)?;
            for (service, key) in batch.items.iter().map(|item| item.entity.parts()) {
                services.check_entity(service, key.unwrap_or_default())?;
            }
            match batch.task {
                Task::Change(..) => check_change(batch.sample(), services),
                _ => Ok(()),
            }
        }
        Request::Activities {
            service, key, limit, ..
        } => {
            *limit = (*limit).clamp(1, ACTIVITY_ITEMS_MAX);
            services.check_entity(service, key)
        }
        Request::Pull { pull, .. } => check_pull(pull, services),
        Request::Inbox { service, key, query } => {
            match query {
                InboxQuery::Reply { wait_ms, .. } => *wait_ms = (*wait_ms).min(inbox::WAIT_MS_MAX),
                InboxQuery::Show { limit } => *limit = (*limit).min(inbox::LIST_MAX),
                InboxQuery::Extend { .. }
                | InboxQuery::IsQueued { .. }
                | InboxQuery::Progress { .. }
                | InboxQuery::Journal { .. } => {}
            }
            services.check_entity(service, key)
        }
        Request::ListInboxes { from, to, limit, .. } => {
            *limit = (*limit).clamp(1, inbox::LIST_MAX);
            services.check_range(from, to)
        }
        Request::ListActivities { from, to, limit, .. } => {
            *limit = (*limit).clamp(1, ACTIVITY_ITEMS_MAX);
            services.check_range(from, to)
        }
        Request::Write { write, .. } => check_write(write, services),
        Request::List { limit: 0, .. } | Request::Ledger { limit: 0, .. } => Err(empty_range()),
        Request::List { from, to, limit, .. } => {
            *limit = (*limit).min(LIST_ITEMS_MAX);
            services.check_range(from, to)
        }
        Request::Ledger { from, to, limit, .. } => {
            *limit = (*limit).min(tentative::LEDGER_ITEMS_MAX);
            services.check_range(from, to)
        }
        Request::Changes {
            ranges, limit, wait_ms, ..
        } => {
            *limit = (*limit).clamp(1, CHANGES_MAX);
            *wait_ms = (*wait_ms).min(CHANGES_WAIT_MS_MAX);
            let service = check_ranges(ranges)?;
            // The key of a deleted entry is a value that its entity no longer has.
            if let Some((indexed, _)) = isx_protocol::schema::index::parts(service) {
                let text = format!("{service} is an index, which has no stream of changes; watch {indexed} instead");
                return Err(WireError::new(Code::BadRequest, text));
            }
            services.check(service)
        }
        Request::AllocateIds { count, .. } if *count == 0 || *count > 100_000 => Err(WireError::new(
            Code::BadRequest,
            "between 1 and 100000 ids can be asked for",
        )),
        Request::SplitShard { at, .. } => {
            let (service, key) = at.parts();
            services.check_entity(service, key.unwrap_or(""))
        }
        Request::Join { .. } | Request::SignCertificate { .. } => {
            let text = "this node does not hold the cluster's signing key; ask a node that has `tls.ca_key` set";
            Err(WireError::new(Code::BadRequest, text))
        }
        _ => Ok(()),
    }
}

/// Checks the write that a job makes of each entity. Its key is only a prefix.
fn check_change(write: Write, services: Services<'_>) -> Result<(), WireError> {
    check_write(
        &mut Write {
            key: "*".to_owned(),
            ..write
        },
        services,
    )
}

fn check_task(task: &Task) -> Result<(), WireError> {
    match task {
        Task::Count(matches) | Task::Change(matches, _) if matches.len() > isx_protocol::query::CONDITIONS_MAX => {
            Err(WireError::new(Code::BadRequest, "a job has too many conditions"))
        }
        _ => Ok(()),
    }
}

fn check_pull(pull: &mut Pull, services: Services<'_>) -> Result<(), WireError> {
    if !(1..=inbox::PULL_HANDLERS_MAX).contains(&pull.handlers.len()) {
        return Err(WireError::new(
            Code::BadRequest,
            format!("a pull names 1 to {} handlers", inbox::PULL_HANDLERS_MAX),
        ));
    }
    pull.max_tasks = pull.max_tasks.clamp(1, inbox::TASKS_MAX);
    pull.max_messages = pull.max_messages.clamp(1, inbox::BATCH_MAX);
    (pull.lease_ms, pull.wait_ms) = (pull.lease_ms.max(100), pull.wait_ms.min(inbox::WAIT_MS_MAX));
    pull.handlers.iter().try_for_each(|name| services.check(&name.service))
}

/// Checks a write, and gives a POST its key.
fn check_write(write: &mut Write, services: Services<'_>) -> Result<(), WireError> {
    key::check_service(&write.service).map_err(bad_key)?;
    services.check(&write.service)?;
    if let Change::Post(_) = write.change {
        let made = write.id.entity_key();
        if !write.key.is_empty() && write.key != made {
            let text = "a POST's key is made from its request id; nothing was changed";
            return Err(WireError::new(Code::BadRequest, text));
        }
        write.key = made;
    }
    write.check()?;
    if let Change::Inbox(change) = &mut write.change
        && let Some(wait_ms) = change.wait_ms_mut()
    {
        *wait_ms = (*wait_ms).min(inbox::WAIT_MS_MAX);
    }
    match &write.change {
        Change::Put(_)
        | Change::Post(_)
        | Change::Patch(_)
        | Change::PutUntil { .. }
        | Change::PutFor { .. }
        | Change::Reinstate(_)
        | Change::Delete => Ok(()),
        Change::Inbox(change) => change
            .commits()
            .try_for_each(|commit| check_receivers(commit, services.map, services.config)),
        Change::Tentative(wanted) => {
            let holder = wanted.holder().parts().0;
            key::check_service(holder).map_err(bad_key)?;
            services.check(holder)
        }
        Change::Commit(commit) => check_receivers(commit, services.map, services.config),
        Change::Send { to, body } => check_send(to, body, write.change.size(), services),
        Change::Reindex { stale, .. } => check_stale(stale),
        Change::Activity { with, because, .. } => check_activity(with, because),
    }
}

/// Checks a message to other entities; `bytes` is what it takes with the names of its receivers.
fn check_send(to: &[Position], body: &Body, bytes: usize, services: Services<'_>) -> Result<(), WireError> {
    if to.is_empty() || to.len() as u64 > OUTBOX_ENTITY_MAX {
        let text = format!(
            "{} receivers, 1 to {OUTBOX_ENTITY_MAX} are allowed; nothing was changed",
            to.len()
        );
        return Err(WireError::new(Code::BadRequest, text));
    }
    if bytes > ENTRY_BYTES_MAX {
        let text =
            format!("{bytes} bytes of receivers and message, the limit is {ENTRY_BYTES_MAX}; nothing was changed");
        return Err(WireError::new(Code::TooLarge, text));
    }
    for to in to {
        activity::check_receiver(to)?;
        services.check(to.parts().0)?;
    }
    body.check()
}

/// Checks the entries that an index is to lose.
fn check_stale(stale: &[String]) -> Result<(), WireError> {
    if stale.len() > STALE_ENTRIES_MAX {
        let text = format!("{} entries at once; nothing was changed", stale.len());
        return Err(WireError::new(Code::BadRequest, text));
    }
    stale
        .iter()
        .try_for_each(|entry| key::check_key(entry, index::ENTRY_KEY_BYTES_MAX).map_err(bad_key))
}

/// Checks what an operator does about messages to `with`.
fn check_activity(with: &Position, because: &str) -> Result<(), WireError> {
    if because.len() > activity::REASON_BYTES_MAX {
        let text = format!("a reason of {} bytes; nothing was changed", because.len());
        return Err(WireError::new(Code::BadRequest, text));
    }
    let (service, key) = with.parts();
    match index::parts(service) {
        Some(_) => check_key(service, key.unwrap_or("")),
        None => activity::check_receiver(with),
    }
}

/// Keys of an index are longer than those of entities.
fn check_key(service: &str, key: &str) -> Result<(), WireError> {
    match index::parts(service) {
        Some(_) => key::check_key(key, index::ENTRY_KEY_BYTES_MAX).map_err(bad_key),
        None => key::check_entity_key(key).map_err(bad_key),
    }
}

fn bad_key(error: key::KeyError) -> WireError {
    WireError::new(Code::BadRequest, format!("{error}; nothing was changed"))
}

fn empty_range() -> WireError {
    WireError::new(Code::BadRequest, "an empty or reversed range")
}

/// Refuses ranges that are not adjacent and in order; gives their service.
fn check_ranges(ranges: &[Since]) -> Result<&str, WireError> {
    let is_whole = |since: &Since| since.range.start < since.range.end;
    let follow = |pair: &[Since]| pair[0].range.end == pair[1].range.start;
    let count = ranges.len();
    if count == 0 || count > CHANGE_RANGES_MAX || !ranges.iter().all(is_whole) || !ranges.windows(2).all(follow) {
        let text = format!("between 1 and {CHANGE_RANGES_MAX} ranges can be asked for, adjacent and in order");
        return Err(WireError::new(Code::BadRequest, text));
    }
    Ok(ranges[0].range.service())
}
