//! Dropping services: what is in the way, and closing their shards one after the other; the protocol is told in
//! `core::dropping`.
use std::collections::BTreeMap;

use super::focus::of_service;
use super::{AskedKind, Asks, Conductor, RETRY_AFTER, Seen};
use crate::cluster::clockwork::is_due;
use crate::waiting::Waiting;
use crate::waiting::step_id;
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::{DIRECTORY_SHARD, Epoch, OpId, ShardId};
use isx_protocol::key::Position;
use isx_protocol::request::{ListContent, Request, Response};
use isx_protocol::shard_map::{ShardDescriptor, ShardMap};
use isx_state::directory::dropping::{closed_for, epoch_of, is_closed_for};
use isx_state::directory::{Directory, DirectoryCommand};
use isx_state::time::{Span, Time};

/// A request to drop a service. It applies only to the service with this number.
pub(crate) struct WantedDrop {
    pub(crate) waiting: Waiting,
    pub(crate) name: String,
    pub(crate) number: u64,
    /// Only tell whether it could go.
    pub(crate) dry_run: bool,
}

/// A caller who waits to hear what is in the way.
#[derive(Debug)]
pub(super) struct DropCheck {
    pub(super) waiting: Waiting,
    pub(super) name: String,
    number: u64,
    dry_run: bool,
    pub(super) since: Time,
    /// Shards that are still to be asked, and from where on: before it there is nothing.
    pub(super) wanted: BTreeMap<ShardId, Position>,
    /// Questions to shards, by token, and from where on they ask.
    pub(super) open: BTreeMap<u64, (ShardId, Position)>,
    /// Shards with entities, each with a key.
    pub(super) full: BTreeMap<ShardId, String>,
}

impl Conductor {
    /// Handles a request to drop a service, or its dry run. Returns the answer, unless a check must run first.
    pub(crate) fn ask_drop(
        &mut self,
        now: Time,
        map: &ShardMap,
        directory: &Directory,
        wanted: WantedDrop,
    ) -> Option<Response> {
        let WantedDrop {
            waiting,
            name,
            number,
            dry_run,
        } = wanted;
        let known = directory.map.services.get(&name);
        let Some(known) = known.filter(|known| known.number == number) else {
            let text = format!("the service `{name}` that was meant is no more; nothing was changed");
            return Some(Response::Error(WireError::new(Code::NoService, text)));
        };
        if known.dropping.is_some() {
            return Some(Response::Asked);
        }
        if self.drop_checks.len() >= DROP_CHECKS_MAX {
            let mut error = WireError::new(Code::Busy, "several drops are being looked at; nothing was changed");
            error.retry_after_ms = 500;
            return Some(Response::Error(error));
        }
        let of_name = of_service(map, &name);
        let wanted = of_name.map(|shard| (shard.id, shard.range.start.clone())).collect();
        self.drop_checks.push(DropCheck {
            waiting,
            name,
            number,
            dry_run,
            since: now,
            wanted,
            open: BTreeMap::new(),
            full: BTreeMap::new(),
        });
        None
    }

    /// Forgets those who wait to hear what is in the way of a drop, and returns them.
    pub(super) fn dismiss_drop_checks(&mut self) -> Vec<Waiting> {
        let checks = std::mem::take(&mut self.drop_checks);
        checks.into_iter().map(|check| check.waiting).collect()
    }

    pub(super) fn tend_drops(&mut self, see: &Seen<'_>, out: &mut Asks) {
        self.tend_drop_checks(see, out);
        let services = see.directory.map.services.values();
        let under_way: Vec<(String, u64)> = services
            .filter_map(|service| Some((service.name.clone(), service.dropping?)))
            .collect();
        self.drops
            .retain(|drop, _| under_way.iter().any(|(_, known)| known == drop));
        for (name, drop) in under_way {
            self.tend_drop(see, name, drop, out);
        }
        self.open_again(see, out);
    }

    /// Closes what is open, then lets the service go.
    fn tend_drop(&mut self, see: &Seen<'_>, name: String, drop: u64, out: &mut Asks) {
        let now = see.now();
        let since = self.drops.entry(drop).or_insert((now, None));
        let (is_late, refusal) = (now.since(since.0) > DROP_FOR, since.1.clone());
        let of_name = of_service(see.map, &name);
        let open: Vec<&ShardDescriptor> = of_name.filter(|shard| !is_closed_for(shard, drop)).collect();
        // That is refused where the directory does not know of all of them.
        if open.is_empty() && !is_late {
            return out.propose_once(FINISH_TOPIC | drop, DirectoryCommand::FinishDrop { name, drop });
        }
        let trouble = |shard: &ShardDescriptor| {
            let known = self.trouble.get(&shard.id);
            let why = known.map_or_else(|| "it did not answer".to_owned(), |trouble| trouble.text.clone());
            format!(
                "{} could not be closed for {} s: {why}",
                shard.id,
                DROP_FOR.as_millis() / 1_000
            )
        };
        let late = || {
            open.first()
                .map_or_else(|| NOT_ALL_KNOWN.to_owned(), |shard| trouble(shard))
        };
        if let Some(because) = refusal.or_else(|| is_late.then(late)) {
            let command = DirectoryCommand::CancelDrop { name, drop, because };
            return out.propose_once(CANCEL_TOPIC | drop, command);
        }
        for shard in open {
            if self.had_trouble(shard.id, RETRY_AFTER, now) || self.is_asked(shard.id) {
                continue;
            }
            let request = Request::FreezeShard {
                shard: shard.id,
                epoch: shard.epoch,
                into: DIRECTORY_SHARD,
                left_epoch: epoch_of(drop),
                id: step_id(OpId(drop), shard.id, shard.epoch),
            };
            self.ask(now, shard.id, AskedKind::Close, request, out);
        }
    }

    /// A shard did not close.
    pub(super) fn close_refused(
        &mut self,
        now: Time,
        map: &ShardMap,
        directory: &Directory,
        shard: ShardId,
        error: WireError,
    ) {
        if error.code == Code::UnsafeOp {
            let name = map.shard(shard).map(|shard| shard.range.service());
            let service = name.and_then(|name| directory.map.services.get(name));
            if let Some(drop) = service.and_then(|service| service.dropping)
                && let Some((_, refusal)) = self.drops.get_mut(&drop)
            {
                refusal.get_or_insert(error.text.clone());
            }
        }
        self.note_trouble(now, shard, error);
    }

    /// Opens shards that are closed for a drop that was given up.
    fn open_again(&mut self, see: &Seen<'_>, out: &mut Asks) {
        if !is_due(
            &mut self.last_reopening,
            see.pause_per_slice(REOPEN_EVERY_PER_THOUSAND),
            see.now(),
        ) {
            return;
        }
        let directory = see.directory;
        let Some(proof) = directory.map.shard(DIRECTORY_SHARD).cloned() else {
            return;
        };
        // Only what this directory knows to be over, also if it is long behind: it has then seen the end of that very drop.
        let is_left = |shard: &ShardDescriptor| {
            let drop = closed_for(shard)?;
            let is_alive = !directory.map.is_dropped(shard);
            let has_given_up = is_alive && directory.has_given_up(shard.range.service(), drop);
            has_given_up.then_some((shard.id, shard.epoch, drop))
        };
        let left: Vec<(ShardId, Epoch, u64)> = see
            .next_slice(&mut self.reopening_from)
            .into_iter()
            .filter_map(is_left)
            .collect();
        let now = see.now();
        for (shard, epoch, drop) in left {
            if self.had_trouble(shard, RETRY_AFTER, now) || self.is_asked(shard) {
                continue;
            }
            let mut proof = Box::new(proof.clone());
            proof.epoch = epoch_of(drop + 1);
            let id = step_id(OpId(drop), shard, epoch);
            let request = Request::ThawShard { shard, proof, id };
            self.ask(now, shard, AskedKind::Task, request, out);
        }
    }

    fn tend_drop_checks(&mut self, see: &Seen<'_>, out: &mut Asks) {
        let now = see.now();
        for mut check in std::mem::take(&mut self.drop_checks) {
            for (shard, from) in std::mem::take(&mut check.wanted) {
                // One that was taken over meanwhile, or has lost to another what is left to look at, is looked at when all are closed.
                let range = see.map.shard(shard).map(|shard| shard.range.clone());
                let Some(range) = range.filter(|range| from < range.end) else {
                    continue;
                };
                check.open.insert(self.next_token, (shard, from.clone()));
                let request = Request::List {
                    from,
                    to: range.end,
                    limit: 1,
                    content: ListContent::Keys,
                };
                self.ask(now, shard, AskedKind::Look, request, out);
            }
            let is_late = now.since(check.since) > LOOK_FOR || now >= check.waiting.deadline;
            if !is_late && !check.open.is_empty() {
                self.drop_checks.push(check);
                continue;
            }
            let blockers = self.blockers_of_drop(see, &check);
            if !blockers.is_empty() {
                let count = blockers.len();
                let noun = if count == 1 { "blocker" } else { "blockers" };
                let text = format!(
                    "service {} can't be dropped: {count} {noun}; nothing was changed",
                    check.name
                );
                let mut error = WireError::new(Code::UnsafeOp, text);
                error.blockers = blockers;
                out.answer(check.waiting, Response::Error(error));
                continue;
            }
            if check.dry_run {
                out.answer(check.waiting, Response::Asked);
                continue;
            }
            let command = DirectoryCommand::BeginDrop {
                name: check.name,
                number: check.number,
                revision: see.directory.catalog.revision(),
            };
            out.propose_for(check.waiting, command);
        }
    }

    /// A shard has said which entity comes first in it, or how far it has looked without finding one.
    pub(super) fn drop_looked(&mut self, now: Time, token: u64, response: Response) {
        for check in &mut self.drop_checks {
            let Some((shard, from)) = check.open.remove(&token) else {
                continue;
            };
            match response {
                Response::Listed { items, next } => match (items.into_iter().next(), next) {
                    (Some(item), _) => {
                        check.full.insert(shard, item.key);
                    }
                    (None, Some(next)) => {
                        check.wanted.insert(shard, next);
                        // The check makes progress: many deleted entities take many answers.
                        check.since = now;
                    }
                    (None, None) => {}
                },
                // It is asked again.
                _ => {
                    check.wanted.insert(shard, from);
                }
            }
            return;
        }
    }
}

/// A shard that can say nothing for so long is in the way itself.
const LOOK_FOR: Span = Span::secs(3);
/// Only a caller that repeats its request would need more.
const DROP_CHECKS_MAX: usize = 16;
/// Shards close within milliseconds where all is well; what is closed serves no requests.
const DROP_FOR: Span = Span::secs(10);
const NOT_ALL_KNOWN: &str = "not all of its shards were known to be closed in time";
const FINISH_TOPIC: u64 = 2 << 40;
const CANCEL_TOPIC: u64 = 3 << 40;
const REOPEN_EVERY_PER_THOUSAND: Span = Span::millis(50);
