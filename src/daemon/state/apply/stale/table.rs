//! One row for each variant of a log command. A new variant does not compile until it names a function that has a case of it.
use super::case::Case;
use super::{backups, cluster, handlers, jobs, messages, nodes, operations, orders, requests, restores};
use super::{retention, services, shape, timers, writes};
use crate::command::Command;
use crate::directory::DirectoryCommand;
use crate::directory::jobs::JobCommand;
use crate::directory::ledger::LedgerCommand;
use crate::entity::messages::message::Known;
use crate::history::HistoryCommand;
use crate::journal::JournalCommand;
use isx_protocol::access_list::AccessChange;
use isx_protocol::activity::ActivityAction;
use isx_protocol::backup::DirectoryStep;
use isx_protocol::inbox::{InboxWrite, Outcome};
use isx_protocol::journal::FollowStep;
use isx_protocol::op::{NodeChange, TaskStep};
use isx_protocol::operator::{MarkChange, Order};
use isx_protocol::parcel::Content;
use isx_protocol::quota::QuotaChange;
use isx_protocol::recovery::RecoveryStep;
use isx_protocol::request::{Change, ReplicaChange};
use isx_protocol::sample::names_of;
use isx_protocol::standby::StandbyStep;
use isx_protocol::tentative::Tentative;
use isx_protocol::workflow::Then;

pub(super) struct Row {
    pub(super) variant: &'static str,
    pub(super) function: &'static str,
    pub(super) cases: fn() -> Vec<Case>,
}

trait Variant {
    fn name(&self) -> &'static str;
}

/// Only a `#[non_exhaustive]` enum of another crate may end in `_`. For those, [`unlisted`] finds a missing row.
macro_rules! table {
    ($($of:ident { $($($variant:ident)|+ => $cases:path,)+ } $(| $other:pat,)?)+) => {
        $(impl Variant for $of {
            fn name(&self) -> &'static str {
                match self {
                    $($(Self::$variant { .. } => concat!(stringify!($of), "::", stringify!($variant)),)+)+
                    $($other => "",)?
                }
            }
        })+

        pub(super) fn rows() -> Vec<Row> {
            vec![$($($(Row {
                variant: concat!(stringify!($of), "::", stringify!($variant)),
                function: stringify!($cases),
                cases: $cases,
            },)+)+)+]
        }

        /// The variants without a row.
        pub(super) fn unlisted() -> Vec<String> {
            let (rows, mut all) = (rows(), Vec::new());
            $(all.extend(names_of::<$of>().iter().map(|variant| format!("{}::{variant}", stringify!($of))));)+
            // The log has several forms of `Command::Write`, and `writes::forms` has a case of each.
            all.retain(|variant| !(variant.starts_with("Command::") && variant.ends_with("Write")));
            all.retain(|variant| rows.iter().all(|row| row.variant != variant));
            all
        }
    };
}

table! {
    Command {
        Write => writes::forms,
        Split | Seal | Merge | Unseal | Close => shape::ranges,
        ChangeReplicas | LeaveJoint | Quarantine => shape::members,
        Freeze | SetRetired | BumpEpoch | Schema | SetRelinking | Level | Verify | Legacy => shape::settings,
        Deliver => messages::parcels,
        Acknowledge => messages::acknowledgements,
        Due => timers::shard_clock,
        Tick => timers::wall_clock,
        Reclaim => retention::reclaiming,
        History => retention::history,
        Journal => retention::journal,
        Load | Open | ApplyCut => restores::shards,
        Directory => cluster::map,
        Requested => requests::operators,
        Job => jobs::batches,
    }
    Change {
        Put | Post | Patch | Delete | PutFor | PutUntil | Commit | Send | Reindex | Reinstate => writes::documents,
        Tentative => writes::reservations,
        Activity => writes::activities,
        Inbox => handlers::calls,
    }
    Tentative { Reserve | Confirm | Cancel => writes::reservations, }
    ActivityAction { Retry | Park | Unpark | Cancel | Skip | SendAgain | Drop | SkipApplied => writes::activities, }
    InboxWrite {
        Call | CallWithDeadline | Cancel | Retry | Skip | Clear => handlers::calls,
        Results | EarlyResults => handlers::results,
        Turn | ReportingTurn | ToRun => handlers::runs,
    }
    Outcome { Done | Refused | Failed => handlers::results, }
    Then { Continue | Suspend | Complete | Fail | Cancelled | Restart | Park => handlers::runs, }
    Content {
        Letters | Close => messages::parcels,
        Finish | Update => messages::index_parcels,
    }
    Known {
        Applied | Idle | Forgotten | Planted => messages::acknowledgements,
        Superseded => messages::index_acknowledgements,
    }
    ReplicaChange { AddLearner | Promote | Demote | Remove => shape::members, }
    HistoryCommand { Set | Trim | Erase | Erasure => retention::history, }
    JournalCommand { Start | Trim => retention::journal, }
    DirectoryCommand {
        Found | AllocateIds | LearnShards | LearnLeaders | Level | Audit => cluster::map,
        Join | Register | SetLanes | GiveUp => nodes::membership,
        ChangeNode | Dismiss => nodes::changes,
        Ledger => operations::operations,
        CreateService | BeginDrop | FinishDrop | CancelDrop => services::services,
        Catalog | Rebuilt => services::schemas,
        Order | SetService | SetSettings | ExpireMarks => orders::settings,
        Backup | RestoreService => restores::directory,
        ReplaceShards => restores::recovery,
        Job => jobs::directory,
    }
    JobCommand { Start | Control | Advance => jobs::directory, }
    NodeChange { Undrain | Stay | Label | Maintenance | Forget => nodes::changes, }
    LedgerCommand {
        Start | Turn | SetPace => operations::operations,
        Begin | End => operations::tasks,
        Set => orders::settings,
    }
    TaskStep { Swap | Merge => operations::tasks, }
    Order {
        SetRule | RemoveRule | Mark | SetRouter | Mute | SetRetention | SetQuota | SkipEntry | Finalize => orders::settings,
        Set | Expel => orders::edits,
        CreateUser | RemoveUser | Access => orders::users,
        CreateToken | CreateHttpToken | CreateUserToken | CreateReplacementToken | RevokeToken => orders::tokens,
        Admit => nodes::membership,
        IndexBuilt => services::schemas,
    }
    MarkChange { Pin | Unpin | Sticky => orders::settings, }
    QuotaChange { Bytes | Rate | History => orders::settings, } | _,
    AccessChange { CreateUser | SetScope | Revoke => orders::users, } | _,
    DirectoryStep {
        Catalog | Record | Report | FollowerFailed | SetMaxAge => backups::records,
        Follow => backups::collector,
        Standby => backups::standby,
        Begin | AddService | SetSchemas | SetTokens | Advance => restores::directory,
        Erasures | AddErasures | SetAncestors | AddDestination | ForgetDestination | Retire | Reinstate => restores::identity,
        Recovery => restores::recovery,
    }
    FollowStep { Show | Claim | Begin | Report | Stop => backups::collector, }
    StandbyStep { Show | Attach | Aim | Catalog | Reach | Promote | Open => backups::standby, }
    RecoveryStep { Show | Fence | Replace | Finish => restores::recovery, }
}

/// The variants that a command consists of.
pub(super) fn variants(command: &Command) -> Vec<&'static str> {
    let inner = match command {
        _ if let Some(write) = command.as_write() => of_change(&write.change),
        Command::Deliver(parcels) => parcels.iter().map(|parcel| parcel.content.name()).collect(),
        Command::Acknowledge(all) => all.iter().map(|known| known.what.name()).collect(),
        Command::ChangeReplicas { changes, .. } => changes.iter().map(Variant::name).collect(),
        Command::History(command) => vec![command.name()],
        Command::Journal(command) => vec![command.name()],
        Command::Directory(command) => of_directory(command),
        _ => Vec::new(),
    };
    with(command, inner)
}

fn with(outer: &impl Variant, mut inner: Vec<&'static str>) -> Vec<&'static str> {
    inner.push(outer.name());
    inner
}

fn of_change(change: &Change) -> Vec<&'static str> {
    let inner = match change {
        Change::Tentative(step) => vec![step.name()],
        Change::Activity { action, .. } => vec![action.name()],
        Change::Inbox(write) => {
            let results = write.as_results().into_iter().flat_map(|(_, results)| results);
            let then = write.as_turn().map(|turn| turn.then.name());
            with(
                &**write,
                results.map(|result| result.outcome.name()).chain(then).collect(),
            )
        }
        _ => Vec::new(),
    };
    with(change, inner)
}

fn of_directory(command: &DirectoryCommand) -> Vec<&'static str> {
    let inner = match command {
        DirectoryCommand::ChangeNode { change, .. } => vec![change.name()],
        DirectoryCommand::Ledger(begin @ LedgerCommand::Begin(task)) => vec![begin.name(), task.step.name()],
        DirectoryCommand::Job(command) => vec![command.name()],
        DirectoryCommand::Ledger(command) => vec![command.name()],
        DirectoryCommand::Order { order, .. } => match order {
            Order::Mark { change, .. } => vec![order.name(), change.name()],
            Order::SetQuota(change) => vec![order.name(), change.name()],
            Order::Access(change) => vec![order.name(), change.name()],
            _ => vec![order.name()],
        },
        DirectoryCommand::Backup(outer) => match &**outer {
            DirectoryStep::Follow(step) => vec![outer.name(), step.name()],
            DirectoryStep::Standby { step, .. } => vec![outer.name(), step.name()],
            DirectoryStep::Recovery(step) => vec![outer.name(), step.name()],
            _ => vec![outer.name()],
        },
        _ => Vec::new(),
    };
    with(command, inner)
}
