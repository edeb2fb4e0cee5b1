//! The directory: what the scale-aware layer knows, kept by shard `s-0` like any other shard's rows.
//!
//! The data path needs it only for the routes that a partial map lacks. A shard's own log is the truth about
//! its range and members. The directory gives out ids, remembers nodes, and is where one asks first.
mod access;
pub mod audit;
mod backup_health;
mod backups;
pub mod birth;
pub mod catalog;
pub mod changes;
mod check;
mod command;
mod destinations;
pub mod dropping;
mod edits;
mod erasures;
mod follower;
pub(crate) mod given_up;
pub mod history;
mod http_tokens;
pub mod jobs;
mod journal;
mod lanes;
pub mod ledger;
mod level;
mod nodes;
mod operations;
mod past;
mod policy;
mod quotas;
mod rebuilds;
mod recovery;
mod replacements;
mod requests;
mod retention;
mod rows;
mod shards;
mod standby;
mod tokens;
mod users;

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::audit::Audit;
use self::birth::NewService;
use self::catalog::{Catalog, CatalogCommand};
pub use self::command::DirectoryCommand;
use self::history::History;
use self::journal::Journal;
use self::ledger::{Ledger, LedgerCommand};
use self::past::Past;
pub use self::requests::RequestDigest;
use self::rows::put;
use crate::rows::{State, StateError};
use crate::sketch::Sketch;
use isx_protocol::access_list::AccessList;
use isx_protocol::audit::AUDIT_REPORT_MAX;
use isx_protocol::audit::Report;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::events::{ClusterEvent, EventKind};
use isx_protocol::key::{KeyRange, Position};
use isx_protocol::op::{NodeChange, OP_BYTES_MAX};
use isx_protocol::operator::Order;
use isx_protocol::released::ApplyLevel;
use isx_protocol::request::Response;
use isx_protocol::schema::rebuild::Derived;
use isx_protocol::shard_map::ShardSizes;
use isx_protocol::shard_map::{MAP_BASE_BYTES_MAX, MapView, SCHEMAS_BYTES_MAX, ShardMap};
use isx_protocol::text;
use isx_protocol::token::{TokenHash, TokenView};
use isx_protocol::user::User;

/// First id that the directory gives out, unless there are more founding shards: see [`Directory::ids_to_skip`].
pub const FIRST_ALLOCATED_ID: u64 = 1_000;

/// The first moments of a new cluster.
pub const NOT_FOUNDED: &str = "the directory has not written down its first nodes yet; nothing was changed";

/// The directory in memory: what its rows say, on every replica of `s-0`.
#[derive(Debug, Default)]
pub struct Directory {
    /// Nodes, services, shards; `map.version` counts changes.
    pub map: ShardMap,
    /// Operations, tasks, settings.
    pub ledger: Ledger,
    /// Versions of schemas.
    pub catalog: Catalog,
    /// The configuration's epoch and its latest changes.
    pub history: History,
    /// What happened to shards.
    pub past: Past,
    /// Findings, and changes of nodes and settings.
    journal: Journal,
    /// Who did what: the latest entries.
    pub audit: Audit,
    /// Principals that operators made, by name.
    users: BTreeMap<String, User>,
    /// Join tokens, by the hashes of their secrets.
    tokens: BTreeMap<TokenHash, TokenView>,
    next_id: u64,
    /// The feature level, once one was recorded.
    level: Option<u32>,
    backups: backups::Backups,
    backup_health: backup_health::BackupHealth,
    follower: isx_protocol::journal::Follower,
    standby: Option<isx_protocol::standby::StandbyState>,
    recovery: isx_protocol::recovery::RecoveryState,
    /// The bearer tokens that the latest restore has taken from its source.
    restored_tokens: Vec<TokenHash>,
    /// The rebuilds that the latest recovery in place has begun, except those of data from level 1.
    rechecks: Vec<Derived>,
    pub access: AccessList,
    pub retention: isx_protocol::reclaim::Retention,
    pub quotas: isx_protocol::quota::Quotas,
    replacements: replacements::Replacements,
    requests: requests::Requests,
    pub jobs: jobs::Jobs,
    erasures: erasures::Erasures,
    destinations: destinations::Destinations,
    /// The derived data that is being rebuilt, by name.
    pub rebuilds: BTreeMap<Derived, rebuilds::Rebuild>,
    changes: changes::Changes,
    /// The wall clock of the entry that is being applied. Unit: ms since 1970.
    wall_ms: u64,
    /// The level of that entry, when it began.
    entry_level: ApplyLevel,
}

#[derive(Serialize, Deserialize)]
struct Counters {
    version: u64,
    next_id: u64,
}

fn too_large(what: &str, bytes: usize, most: usize) -> WireError {
    let text = format!("{what} would take {bytes} bytes, {most} are allowed; nothing was changed");
    WireError::new(Code::TooLarge, text)
}

/// The most that a service is in the map beside its name, while it is not being dropped. Unit: bytes.
const SERVICE_BYTES: usize = 64;

/// The key range of the directory's rows: before every service's.
pub fn range() -> KeyRange {
    KeyRange {
        start: Position(Bytes::from_static(b"\0")),
        end: Position(Bytes::from_static(b"\x01")),
    }
}

impl Directory {
    /// Reads the rows of `s-0`.
    pub fn load(state: &dyn State) -> Result<Self, StateError> {
        let mut view = MapView::default();
        let mut next_id = FIRST_ALLOCATED_ID;
        let mut bad = None;
        let (mut level, mut standby) = (None, None);
        let (mut backups, mut backup_health, mut access, mut retention, mut replacements) = Default::default();
        let (mut rebuilds, mut quotas, mut follower) = (BTreeMap::new(), Default::default(), Default::default());
        let (mut recovery, mut restored_tokens, mut rechecks) = Default::default();
        let mut requests = requests::Requests::default();
        let mut jobs = jobs::Jobs::default();
        let (mut erasures, mut destinations) = (erasures::Erasures::default(), Default::default());
        let mut ledger = Ledger::default();
        let mut catalog = Catalog::default();
        let mut history = History::default();
        let mut past = Past::default();
        let mut journal = Journal::default();
        let mut audit = Audit::default();
        let mut users = BTreeMap::new();
        let mut tokens = BTreeMap::new();
        let range = range();
        state.scan(&range.start.0, &range.end.0, &mut |key, value| {
            let read = match key.get(1) {
                Some(b'c') => codec::decode::<Counters>(value).map(|counters| {
                    view.version = counters.version;
                    next_id = counters.next_id;
                }),
                Some(b'n') => codec::decode(value).map(|node| view.nodes.push(node)),
                Some(b's') => codec::decode(value).map(|shard| view.shards.push(shard)),
                Some(b'h') => codec::decode(value).map(|record| catalog.load(record)),
                Some(b'd') => codec::decode(value).map(|dropped| view.dropped.push(dropped)),
                Some(b'v') => codec::decode(value).map(|service| view.services.push(service)),
                Some(b'f') => codec::decode(value).map(|stored| level = Some(stored)),
                Some(&rebuilds::TABLE) => codec::decode(value).map(|(name, rebuild)| {
                    rebuilds.insert(name, rebuild);
                }),
                Some(&rebuilds::RECHECKS_TABLE) => codec::decode(value).map(|stored| rechecks = stored),
                Some(&backups::TABLE) => codec::decode(value).map(|stored| backups = stored),
                Some(&backup_health::TABLE) => codec::decode(value).map(|stored| backup_health = stored),
                Some(&follower::TABLE) => codec::decode(value).map(|stored| follower = stored),
                Some(&standby::TABLE) => codec::decode(value).map(|stored| standby = stored),
                Some(&recovery::TABLE) => codec::decode(value).map(|stored| recovery = stored),
                Some(&http_tokens::RESTORED_TABLE) => codec::decode(value).map(|stored| restored_tokens = stored),
                Some(&retention::TABLE) => codec::decode(value).map(|stored| retention = stored),
                Some(&quotas::TABLE) => codec::decode(value).map(|stored| quotas = stored),
                Some(&access::TABLE) => AccessList::from_row(value).map(|stored| access = stored),
                Some(&replacements::TABLE) => codec::decode(value).map(|stored| replacements = stored),
                Some(&erasures::TABLE) => erasures.load(value),
                Some(&destinations::TABLE) => codec::decode(value).map(|stored| destinations = stored),
                Some(&requests::TABLE) => requests.load(value),
                Some(&jobs::TABLE) => jobs.load(value),
                Some(b'e') => history.load(value),
                Some(&table @ (b'x' | b'l')) => past.load(table, value),
                Some(b'a') => audit.load(value),
                Some(b'y') => journal.load(value),
                Some(b'u') => codec::decode::<User>(value).map(|user| {
                    users.insert(user.name.clone(), user);
                }),
                Some(b'j') => codec::decode::<(TokenHash, TokenView)>(value).map(|(hash, token)| {
                    tokens.insert(hash, token);
                }),
                Some(&table) => match policy::load(&mut view.policy, table, value) {
                    Ok(false) => ledger.load(table, value).map(drop),
                    other => other.map(drop),
                },
                None => Ok(()),
            };
            match read {
                Ok(()) => std::ops::ControlFlow::Continue(()),
                Err(error) => {
                    bad = Some(StateError::Malformed(format!(
                        "directory row {}: {error}",
                        key.escape_ascii()
                    )));
                    std::ops::ControlFlow::Break(())
                }
            }
        })?;
        if let Some(error) = bad {
            return Err(error);
        }
        let mut map = ShardMap::default();
        catalog.dropped_at = view
            .dropped
            .iter()
            .map(|(_, dropped)| dropped.revision)
            .max()
            .unwrap_or(0);
        view.schemas = catalog.newest().cloned().collect();
        map.learn(&view);
        map.index_by_node();
        let mut this = Self {
            erasures,
            jobs,
            destinations,
            changes: changes::Changes::new(&map),
            users,
            map,
            ledger,
            catalog,
            history,
            past,
            journal,
            audit,
            tokens,
            next_id,
            level,
            rebuilds,
            access,
            retention,
            quotas,
            replacements,
            requests,
            backups,
            backup_health,
            follower,
            standby,
            recovery,
            restored_tokens,
            rechecks,
            wall_ms: 0,
            entry_level: ApplyLevel::CURRENT,
        };
        this.access.users = this.listed_users();
        Ok(this)
    }

    /// Why new schemas would make the map too large for those who must learn it: by their texts, or by the services of their indexes.
    fn too_many_schemas(&self, command: &CatalogCommand) -> Option<WireError> {
        let CatalogCommand { records, indexes, .. } = command;
        let is_new = |service: &str| records.iter().any(|record| record.schema.service == service);
        let kept = self.map.schemas.values().filter(|schema| !is_new(&schema.service));
        let all = kept.chain(records.iter().map(|record| &record.schema));
        let bytes = all.map(|schema| schema.text.len() + 100).sum();
        if bytes > SCHEMAS_BYTES_MAX {
            return Some(too_large("the schemas of all services", bytes, SCHEMAS_BYTES_MAX));
        }
        let is_there = |new: &NewService| self.map.services.contains_key(&new.name);
        // Its name is also among those of indexes that are not built.
        let added_by = |new: &NewService| 2 * new.name.len() + if is_there(new) { 4 } else { SERVICE_BYTES + 4 };
        let added: usize = indexes.iter().map(|build| added_by(&build.clone().into())).sum();
        if added == 0 {
            return None;
        }
        let bytes = self.map.base_bytes() + added;
        let what = "nodes, services, rules and marks, with a service for each index,";
        (bytes > MAP_BASE_BYTES_MAX).then(|| too_large(what, bytes, MAP_BASE_BYTES_MAX))
    }

    /// Why a change would make the map too large for those who must learn it.
    fn too_much(&self, command: &DirectoryCommand) -> Option<WireError> {
        let refused = |what: &str, bytes: usize, most: usize| Some(too_large(what, bytes, most));
        match command {
            DirectoryCommand::Catalog(command) => self.too_many_schemas(command),
            DirectoryCommand::Ledger(LedgerCommand::Start { op, .. }) if codec::encode(op).len() > OP_BYTES_MAX => {
                refused("the operation", codec::encode(op).len(), OP_BYTES_MAX)
            }
            DirectoryCommand::Join { .. }
            | DirectoryCommand::ChangeNode {
                change: NodeChange::Label(_),
                ..
            }
            | DirectoryCommand::CreateService(_)
            | DirectoryCommand::Ledger(LedgerCommand::Start { .. })
            | DirectoryCommand::Order {
                order: Order::SetRule { .. } | Order::Mark { .. },
                ..
            } => {
                let bytes = self.map.base_bytes() + codec::encode(command).len();
                (bytes > MAP_BASE_BYTES_MAX)
                    .then(|| refused("nodes, services, rules and marks", bytes, MAP_BASE_BYTES_MAX))?
            }
            _ => None,
        }
    }

    /// What a change would be answered now: it is applied to a copy that is then discarded.
    pub fn try_out(command: &DirectoryCommand, wall_ms: u64, state: &dyn State) -> Result<Response, StateError> {
        let mut sketch = Sketch::over(state);
        Ok(Self::load(state)?.apply(command, wall_ms, &mut sketch))
    }

    /// Does the change; the same on every replica. `wall_ms` is the entry's.
    pub fn apply(&mut self, command: &DirectoryCommand, wall_ms: u64, state: &mut dyn State) -> Response {
        self.apply_at(command, wall_ms, self.apply_level(), state)
    }

    /// The same for an entry of this level.
    pub(crate) fn apply_at(
        &mut self,
        command: &DirectoryCommand,
        wall_ms: u64,
        level: ApplyLevel,
        state: &mut dyn State,
    ) -> Response {
        (self.wall_ms, self.entry_level) = (wall_ms, level);
        if self.next_id == 0 {
            self.next_id = FIRST_ALLOCATED_ID;
        }
        if self.map.nodes.is_empty() && !command.may_precede_founding() {
            return Response::Error(WireError::new(Code::NotServing, NOT_FOUNDED));
        }
        // The node that admitted the command may have a bug, and a stored command is permanent.
        if level.checks_directory_commands()
            && command.asked_outside()
            && let Err(error) = text::check(command)
        {
            return Response::Error(error);
        }
        if level.checks_directory_commands()
            && let Some(error) = self.too_much(command)
        {
            return Response::Error(error);
        }
        let response = match command {
            DirectoryCommand::CreateService(_) | DirectoryCommand::BeginDrop { .. } | DirectoryCommand::Catalog(_)
                if self.unfinished_restore().is_some() =>
            {
                Response::Error(WireError::new(
                    Code::OpConflict,
                    "services and schemas cannot change during a restore",
                ))
            }
            DirectoryCommand::CreateService(_)
            | DirectoryCommand::BeginDrop { .. }
            | DirectoryCommand::Catalog(_)
            | DirectoryCommand::ReplaceShards { .. }
            | DirectoryCommand::RestoreService { .. }
                if self.destinations.successor.is_some() =>
            {
                Response::Error(WireError::new(Code::OpConflict, crate::shape::freeze::RETIRED))
            }
            DirectoryCommand::Backup(step) => self.apply_backup_step(step, state).unwrap_or_else(Response::Error),
            DirectoryCommand::RestoreService { restore, new, service } => self
                .restore_service(*restore, new, service, state)
                .unwrap_or_else(Response::Error),
            DirectoryCommand::ReplaceShards { recovery, shards } => self
                .replace_shards(recovery, shards, state)
                .unwrap_or_else(Response::Error),
            DirectoryCommand::Found {
                nodes,
                services,
                shards,
            } => {
                if self.map.nodes.is_empty() {
                    for node in nodes {
                        self.put_node(node.clone(), state);
                    }
                    for service in services {
                        put(state, b'v', service.name.as_bytes(), service);
                        self.map.services.insert(service.name.clone(), service.clone());
                    }
                    self.learn_shards(shards, state);
                    self.changed(state);
                }
                Response::Asked
            }
            DirectoryCommand::AllocateIds { count } => {
                let first = self.next_id;
                self.next_id += u64::from(*count);
                self.changed(state);
                Response::Ids { first }
            }
            DirectoryCommand::Rebuilt { name, number, cursor } => {
                self.advance_rebuild(name, *number, cursor.as_ref(), state);
                Response::Asked
            }
            DirectoryCommand::GiveUp(nodes) => self.give_up(nodes, state),
            DirectoryCommand::Job(command) => self.change_jobs(command, state).unwrap_or_else(Response::Error),
            DirectoryCommand::SetLanes { host, count, lost } => self.set_lanes(*host, *count, lost, state),
            DirectoryCommand::Level { level, fenced } => self.raise_level(*level, fenced, state),
            DirectoryCommand::Register(node) if !level.separates_join_from_registration() && node.id.0 == 0 => {
                self.legacy_join(node, state);
                Response::Asked
            }
            DirectoryCommand::Register(node) => self.register(node, state),
            DirectoryCommand::Join { node, token } => self.join(node, *token, state),
            DirectoryCommand::Ledger(command) => self.change_ledger(command, state),
            DirectoryCommand::ChangeNode { node, change, wall_ms } => self.change_node(*node, change, *wall_ms, state),
            DirectoryCommand::Dismiss { node, op, wall_ms } => self.dismiss(*node, *op, *wall_ms, state),
            DirectoryCommand::CreateService(new) => self.create_service(new, state),
            DirectoryCommand::BeginDrop { name, number, revision } => self.begin_drop(name, *number, *revision, state),
            DirectoryCommand::FinishDrop { name, drop } => self.finish_drop(name, *drop, state),
            DirectoryCommand::CancelDrop { name, drop, because } => self.cancel_drop(name, *drop, because, state),
            DirectoryCommand::Catalog(command) => self.change_catalog(command, state),
            DirectoryCommand::Order { order, by } => self.obey(order, by, state),
            DirectoryCommand::Audit(entries) => {
                for entry in entries.iter().take(AUDIT_REPORT_MAX) {
                    match entry {
                        Report::Finding(change) => self.journal.note_finding(change, self.entry_level, state),
                        Report::Audit(entry) => self.audit.add(std::slice::from_ref(entry), state),
                    }
                }
                Response::Asked
            }
            DirectoryCommand::SetSettings { settings, by } => {
                let rows = (self.ledger.settings.rows(), settings.rows());
                self.journal
                    .note_settings(rows, ("cluster", by, wall_ms), self.entry_level, state);
                self.change_ledger(&LedgerCommand::Set(settings.clone()), state)
            }
            DirectoryCommand::ExpireMarks => {
                self.expire_marks(state);
                self.expire_tokens(state);
                Response::Asked
            }
            DirectoryCommand::SetService { name, replicas, sizes } => self.set_service(name, *replicas, *sizes, state),
            DirectoryCommand::LearnShards(shards) => {
                if self.learn_shards(shards, state) {
                    self.changed(state);
                }
                Response::Asked
            }
            DirectoryCommand::LearnLeaders(leaders) => {
                self.past.forget_leaders(self.changes.take_departed(), &self.map, state);
                self.past.learn_leaders(leaders, &self.map, wall_ms, state);
                Response::Asked
            }
        };
        if level.records_events() {
            self.past.note_orders(command, &response, &self.ledger, wall_ms, state);
        }
        // These are the frequent commands, and none of them changes a node or a service.
        if !matches!(
            command,
            DirectoryCommand::LearnShards(_)
                | DirectoryCommand::LearnLeaders(_)
                | DirectoryCommand::Ledger(LedgerCommand::Begin(_) | LedgerCommand::End { .. })
                | DirectoryCommand::AllocateIds { .. }
                | DirectoryCommand::Audit(_)
                | DirectoryCommand::Job(_)
        ) {
            self.changes.compare_base(&self.map);
        }
        response
    }

    fn set_service(&mut self, name: &str, replicas: u32, sizes: ShardSizes, state: &mut dyn State) -> Response {
        let Some(service) = self.map.services.get_mut(name) else {
            let text = format!("there is no service `{name}`; nothing was changed");
            return Response::Error(WireError::new(Code::NoService, text));
        };
        if (service.replicas, service.sizes) != (replicas, sizes) {
            let before = service.rows();
            (service.replicas, service.sizes) = (replicas, sizes);
            put(state, b'v', name.as_bytes(), service);
            self.journal.note_settings(
                (before, service.rows()),
                (name, "", self.wall_ms),
                self.entry_level,
                state,
            );
            self.history.add(format!("service {name} was set"), self.wall_ms, state);
            self.changed(state);
        }
        Response::Asked
    }

    /// The latest events that pass the filter, oldest first.
    pub fn events(&self, filter: &isx_protocol::events::EventFilter) -> Vec<ClusterEvent> {
        self.journal.with(
            self.audit.entries(),
            self.ledger.ops.values(),
            self.past.events(),
            filter,
        )
    }

    /// A change of what a plan is about.
    fn configured(&mut self, text: String, state: &mut dyn State) {
        self.journal.note_own(
            ClusterEvent::new(self.wall_ms, EventKind::Setting, "", &text),
            self.entry_level,
            state,
        );
        self.history.add(text, self.wall_ms, state);
        self.changed(state);
    }

    fn changed(&mut self, state: &mut dyn State) {
        self.map.version += 1;
        self.save_counters(state);
    }

    fn save_counters(&self, state: &mut dyn State) {
        put(
            state,
            b'c',
            b"",
            &Counters {
                version: self.map.version,
                next_id: self.next_id,
            },
        );
    }
}
