//! One row per [`Request`] variant: whom it is for, who may ask it, what kind it is, which id names it, how it is
//! counted.
//!
//! Every decision that depends on the variant alone reads this table. No row has a wildcard, so a new variant does not
//! compile until it has a row, and tests that range over [`Request::CALLS`] cover it without being changed.
use std::time::Duration;

use crate::activity::ActivityAction;
use crate::client_record::looks_numbered;
use crate::erasure;
use crate::error::REQUEST_MEMORY;
use crate::id::{DIRECTORY_SHARD, RequestId};
use crate::inbox::{InboxQuery, InboxWrite};
use crate::key::Position;
use crate::principal::Role;
use crate::request::{ListContent, Request};
use crate::target::Target;
use crate::write::{Change, Write};

/// What serves a request, and what it can change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Kind {
    /// Reads rows of one shard, linearizable.
    Read,
    /// Changes one entity.
    Write,
    /// Concerns one shard as a whole, at its leader.
    Shard,
    /// Answered by the directory's conductor.
    Operator,
    /// Answered by the node that is asked, without a shard.
    Local,
}

/// The part of a row that needs no request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Call {
    /// The variant's name.
    pub name: &'static str,
    /// What serves it.
    pub kind: Kind,
}

macro_rules! calls {
    ($($name:ident $fields:tt : $kind:ident, $role:expr, $target:expr, $id:expr, $counter:expr;)*) => {
        impl Request {
            /// All variants, in the order of the table.
            pub const CALLS: &'static [Call] = &[$(Call { name: stringify!($name), kind: Kind::$kind },)*];

            /// The variant's name and kind.
            pub fn call(&self) -> Call {
                let call = match self { $(Request::$name { .. } => Call { name: stringify!($name), kind: Kind::$kind },)* };
                match self {
                    Request::Write { dry_run: true, .. } => Call { kind: Kind::Read, ..call },
                    Request::JobBatch(batch) if batch.is_dry_run => Call { kind: Kind::Read, ..call },
                    _ => call,
                }
            }

            /// The least role that may ask it.
            #[allow(unused_variables, reason = "a row names the fields that any of its columns uses")]
            pub fn role(&self) -> Role {
                match self { $(calls!(@pattern $name $fields) => $role,)* }
            }

            /// Whom it is for.
            #[allow(unused_variables, reason = "a row names the fields that any of its columns uses")]
            pub fn target(&self) -> Target {
                match self { $(calls!(@pattern $name $fields) => $target,)* }
            }

            /// The id that names what it changes; `None` where it changes nothing. An attempt that carries an id and
            /// whose answer is not known may have happened.
            #[allow(unused_variables, reason = "a row names the fields that any of its columns uses")]
            pub fn id(&self) -> Option<RequestId> {
                match self { _ if self.is_dry_run() => None, $(calls!(@pattern $name $fields) => $id,)* }
            }

            /// The counter under which a node counts it.
            #[allow(unused_variables, reason = "a row names the fields that any of its columns uses")]
            pub fn counter(&self) -> &'static str {
                match self { _ if self.is_dry_run() => "dry_run", $(calls!(@pattern $name $fields) => $counter,)* }
            }
        }
    };
    (@pattern $name:ident { $($field:tt)* }) => { Request::$name { $($field)* } };
    (@pattern $name:ident ( $($field:tt)* )) => { Request::$name ( $($field)* ) };
}

use crate::trace::TraceParent;
use Role::{Admin, Nobody, Node, Viewer};

calls! {
    // Variant and fields: kind, role, target, id, counter.
    Get { service, key }: Read, Viewer, at(service, key), None, "get";
    Write { write, .. }: Write, write_role(write), at(&write.service, &write.entity_key()), Some(write.id), write_counter(write);
    List { from, to, content, .. }: Read, Viewer, list_start(from, to, *content), None, "list";
    Children { service, key, .. }: Read, Viewer, at(service, key), None, "children";
    ShowPair { service, key, .. }: Read, Viewer, at(service, key), None, "activities";
    Activities { service, key, .. }: Read, Viewer, at(service, key), None, "activities";
    ListActivities { from, .. }: Read, Viewer, Target::Position(from.clone()), None, "activities";
    ShowRequest { service, key, .. }: Read, Viewer, at(service, key), None, "show_request";
    Reservations { service, key, .. }: Read, Viewer, at(service, key), None, "ledger";
    Ledger { from, .. }: Read, Viewer, Target::Position(from.clone()), None, "ledger";
    Map { .. }: Local, Viewer, Target::Any, None, "map";
    Status { .. }: Local, Viewer, Target::Any, None, "status";
    AllocateIds { id, .. }: Shard, Node, DIRECTORY, Some(*id), "admin";
    SplitShard { shard, id, .. }: Shard, Node, Target::Shard(*shard), Some(*id), "admin";
    TransferLeader { shard, .. }: Shard, Admin, Target::Shard(*shard), None, "admin";
    HoldShard { shard, id, .. }: Shard, Admin, Target::Shard(*shard), Some(*id), "admin";
    VerifyShard { shard }: Shard, Viewer, Target::Shard(*shard), None, "verify";
    ChangeReplicas { shard, id, .. }: Shard, Node, Target::Shard(*shard), Some(*id), "admin";
    FreezeShard { shard, id, .. }: Shard, Node, Target::Shard(*shard), Some(*id), "admin";
    MergeShards { left, id, .. }: Shard, Node, Target::Shard(*left), Some(*id), "admin";
    ThawShard { shard, id, .. }: Shard, Node, Target::Shard(*shard), Some(*id), "admin";
    BumpEpoch { shard, id, .. }: Shard, Node, Target::Shard(*shard), Some(*id), "admin";
    StartOp { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    ListOps { .. }: Operator, Viewer, DIRECTORY, None, "admin";
    ControlOp { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    ChangeNode { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    MayStop { .. }: Operator, Viewer, DIRECTORY, None, "admin";
    ShowSettings { .. }: Operator, Viewer, DIRECTORY, None, "admin";
    SetSettings { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    SetService { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    CreateService { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    DropService { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    ShowSchemas { .. }: Operator, Viewer, DIRECTORY, None, "admin";
    SetSchemas { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    Join { .. }: Local, Nobody, Target::Any, None, "admin";
    Samples { shard }: Shard, Viewer, Target::Shard(*shard), None, "samples";
    Question(_): Operator, Viewer, DIRECTORY, None, "admin";
    Order { id, .. }: Operator, Admin, DIRECTORY, Some(*id), "admin";
    RegisterNode { id, .. }: Shard, Node, DIRECTORY, Some(*id), "admin";
    Changes { ranges, .. }: Read, Viewer, Target::Position(first_position(ranges)), None, "changes";
    History { service, key }: Read, Viewer, at(service, key), None, "history";
    NoteAudit { id, .. }: Shard, Role::Node, DIRECTORY, Some(*id), "audit";
    MapFrom { .. }: Local, Viewer, Target::Any, None, "map";
    Certificates { .. }: Local, Viewer, Target::Any, None, "certificates";
    SignCertificate { user, .. }: Local, sign_role(user), Target::Any, None, "admin";
    TryClose { shard }: Shard, Admin, Target::Shard(*shard), None, "dry_run";
    Metrics { .. }: Local, Viewer, Target::Any, None, "metrics";
    Gateway { .. }: Local, Viewer, Target::Any, None, "status";
    StatusOf(_): Local, Viewer, Target::Any, None, "status";
    Inspect(_): Local, Viewer, Target::Any, None, "status";
    MessageOutcome { service, key, .. }: Read, Viewer, at(service, key), None, "activities";
    ShowIndexes { .. }: Operator, Viewer, DIRECTORY, None, "admin";
    Rebuild(step): Read, Node, Target::Position(step.position()), None, "admin";
    BackupShard { at, step, .. }: Shard, step.role(), Target::Position(at.clone()), None, "admin";
    BackupDirectory(step): Operator, step.role(), DIRECTORY, None, "admin";
    BackupNode { .. }: Local, Viewer, Target::Any, None, "admin";
    Trust(step): Local, step.role(), Target::Any, None, "certificates";
    Pull { .. }: Local, Role::Writer, Target::Any, None, "pull";
    Inbox { service, key, query }: Read, inbox_role(query), at(service, key), None, "inbox";
    ListInboxes { from, .. }: Read, Viewer, Target::Position(from.clone()), None, "inbox";
    HandlerStats(_): Local, Viewer, Target::Any, None, "status";
    Routes(_): Local, Viewer, Target::Any, None, "routes";
    SchemaRevision { service, key }: Read, Viewer, at(service, key), None, "schema_revision";
    Salvage(_): Local, Admin, Target::Any, None, "admin";
    Retained { service, key, .. }: Read, Viewer, at(service, key), None, "history";
    SearchHistory(search): Read, Viewer, Target::Position(search.from.clone()), None, "history";
    EraseHistory { service, key, resume, id }: Shard, Admin, erasure::Cursor::target(resume, Position::new(service, key)), Some(*id), "admin";
    SkipTime { .. }: Local, Admin, Target::Any, None, "status";
    Job(request): Operator, request.role(), DIRECTORY, request.id(), "admin";
    JobScan(scan): Read, scan.role(), Target::Position(scan.from.clone()), None, "list";
    JobBatch(batch): Shard, batch.role(), batch.target(), None, "job";
}

/// A pattern for the requests that have a dry run.
macro_rules! with_dry_run {
    ($dry_run:pat) => {
        Request::Write { dry_run: $dry_run, .. }
            | Request::TransferLeader { dry_run: $dry_run, .. }
            | Request::HoldShard { dry_run: $dry_run, .. }
            | Request::StartOp { dry_run: $dry_run, .. }
            | Request::ControlOp { dry_run: $dry_run, .. }
            | Request::ChangeNode { dry_run: $dry_run, .. }
            | Request::SetSettings { dry_run: $dry_run, .. }
            | Request::SetService { dry_run: $dry_run, .. }
            | Request::CreateService { dry_run: $dry_run, .. }
            | Request::DropService { dry_run: $dry_run, .. }
            | Request::SetSchemas { dry_run: $dry_run, .. }
            | Request::Order { dry_run: $dry_run, .. }
    };
}

impl Request {
    /// The node that must answer it. Any other node forwards it.
    #[doc(hidden)]
    pub fn addressee(&self) -> Option<crate::id::NodeId> {
        match self {
            Request::StatusOf(node) | Request::HandlerStats(node) => Some(*node),
            Request::Salvage(step) => Some(step.node),
            _ => None,
        }
    }

    /// Whether a worker asks for tasks.
    #[doc(hidden)]
    pub fn is_pull(&self) -> bool {
        matches!(self, Request::Pull { .. })
    }

    /// A write, as part of a trace if there is one.
    pub fn write(write: Write, trace: Option<TraceParent>) -> Self {
        Request::Write {
            write,
            trace,
            has_chosen_id: false,
            dry_run: false,
        }
    }

    /// The dry run of a write.
    pub fn try_write(write: Write) -> Self {
        Request::Write {
            write,
            trace: None,
            has_chosen_id: false,
            dry_run: true,
        }
    }

    /// Whether it only predicts its answer. It then changes nothing, whichever role it requires.
    pub fn is_dry_run(&self) -> bool {
        matches!(self, with_dry_run!(true) | Request::TryClose { .. })
            || matches!(self, Request::JobBatch(batch) if batch.is_dry_run)
    }

    /// The dry run of this request; a request that changes nothing is its own. `None`: it has no dry run, and must not be sent.
    pub fn to_dry_run(mut self) -> Option<Request> {
        if let with_dry_run!(dry_run) = &mut self {
            *dry_run = true;
        }
        (!self.may_change()).then_some(self)
    }

    /// Declares that the caller chose this write's id, so that no shard reads a client number and an acknowledgement from it. Other
    /// requests, and writes whose ids cannot be mistaken, stay as they are.
    pub fn with_chosen_id(mut self) -> Self {
        if let Request::Write {
            write, has_chosen_id, ..
        } = &mut self
        {
            *has_chosen_id = looks_numbered(write.id) || write.id.is_old();
        }
        self
    }

    /// Whether a node may ask it by itself, with a node's rights: the steps of operations, and what the conductor looks at
    /// for them. Everything else a node only hands on for its client, with the client's rights.
    pub fn is_made_by_nodes(&self) -> bool {
        let looks = matches!(
            self,
            Request::List {
                content: ListContent::Keys | ListContent::Documents,
                ..
            } | Request::Samples { .. }
                | Request::JobScan(_)
                | Request::JobBatch(_)
                | Request::TransferLeader { dry_run: false, .. }
        );
        let rebuilds = matches!(self, Request::Write { write, dry_run: false, .. } if matches!(write.change, Change::Reindex { .. }));
        // A node ends the journals that would fill its disk.
        let ends_journal = matches!(self, Request::BackupShard { step, .. } if step.ends_journal());
        self.role() == Role::Node || looks || rebuilds || ends_journal
    }
}

/// What is for the directory's leader.
const DIRECTORY: Target = Target::Shard(DIRECTORY_SHARD);

fn at(service: &str, key: &str) -> Target {
    Target::Position(Position::new(service, key))
}

fn list_start(from: &Position, to: &Position, content: ListContent) -> Target {
    Target::Position(if content == (ListContent::Candidates { backward: true }) {
        Position(crate::key::just_below(&to.0))
    } else {
        from.clone()
    })
}

fn first_position(ranges: &[crate::change::Since]) -> Position {
    ranges
        .first()
        .map(|since| since.range.start.clone())
        .unwrap_or_default()
}

impl Request {
    /// Whether an attempt that was sent and whose answer is not known may have changed something. More than what carries an
    /// id: who leads a shard, and what a token or a joining host leaves behind.
    pub fn may_change(&self) -> bool {
        // A lease is only in memory, and expires.
        let is_lease = self.is_pull() || matches!(self, Request::Inbox { .. });
        let is_show = matches!(self, Request::BackupDirectory(step) if step.is_show())
            || matches!(self, Request::Salvage(step) if step.refused.is_empty())
            || matches!(self, Request::Job(request) if request.id().is_none());
        !self.is_dry_run() && !is_lease && !is_show && (self.id().is_some() || self.role() != Viewer)
    }

    /// Whether it is part of a service's traffic: it reads or writes entities. What is asked of activities, ledgers and indexes to look
    /// after them is not, and neither is a watch that waits.
    pub fn is_traffic(&self) -> bool {
        match self {
            Request::Get { .. }
            | Request::List { .. }
            | Request::Children { .. }
            | Request::Retained { .. }
            | Request::SearchHistory(_)
            | Request::JobScan(_)
            | Request::History { .. } => true,
            Request::Write {
                write, dry_run: false, ..
            } => !matches!(write.change, Change::Reindex { .. } | Change::Activity { .. }),
            _ => false,
        }
    }

    /// Whether refusals of it are remembered under its id, so that no later attempt can do what an earlier one was refused.
    pub fn is_remembered(&self) -> bool {
        self.call().kind == Kind::Write
    }

    /// Whether a refusal of it ([`Proof::Never`](crate::error::Proof::Never)) speaks for all attempts under its id, the first of
    /// which was made so long ago; `None`: unknown. What an older one did may be forgotten.
    pub fn speaks_for_all(&self, first_attempt: Option<Duration>) -> bool {
        self.is_remembered() && first_attempt.is_some_and(|age| age < REQUEST_MEMORY)
    }
}

/// Only an admin may request a certificate for another user.
fn sign_role(user: &Option<String>) -> Role {
    match user {
        None => Viewer,
        Some(_) => Admin,
    }
}

fn inbox_role(query: &InboxQuery) -> Role {
    match query {
        InboxQuery::Extend { .. } => Role::Writer,
        _ => Viewer,
    }
}

fn write_role(write: &Write) -> Role {
    match &write.change {
        Change::Inbox(write) if matches!(**write, InboxWrite::Skip { .. } | InboxWrite::Clear { .. }) => Admin,
        // Ending a message without its effect takes more than writing its sender.
        Change::Activity { action, .. } => match action {
            ActivityAction::Cancel { .. }
            | ActivityAction::Skip
            | ActivityAction::SkipApplied { .. }
            | ActivityAction::Drop { .. } => Admin,
            ActivityAction::Retry
            | ActivityAction::Park
            | ActivityAction::Unpark
            | ActivityAction::SendAgain { .. } => Role::Writer,
        },
        Change::Put(_)
        | Change::PutFor { .. }
        | Change::PutUntil { .. }
        | Change::Post(_)
        | Change::Patch(_)
        | Change::Delete
        | Change::Send { .. }
        | Change::Tentative(_)
        | Change::Inbox(_)
        | Change::Commit(_)
        | Change::Reinstate(_)
        | Change::Reindex { .. } => Role::Writer,
    }
}

fn write_counter(write: &Write) -> &'static str {
    match write.change {
        Change::Put(_) | Change::PutFor { .. } | Change::PutUntil { .. } | Change::Reinstate(_) => "put",
        Change::Post(_) => "post",
        Change::Patch(_) => "patch",
        Change::Delete => "delete",
        Change::Send { .. } => "send",
        Change::Activity { .. } => "activity",
        Change::Tentative(_) => "tentative",
        Change::Commit(_) => "commit",
        Change::Reindex { .. } => "reindex",
        Change::Inbox(ref write) => match **write {
            InboxWrite::Call { .. } | InboxWrite::CallWithDeadline { .. } | InboxWrite::ToRun { .. } => "call",
            InboxWrite::Results { .. }
            | InboxWrite::EarlyResults { .. }
            | InboxWrite::Turn(_)
            | InboxWrite::ReportingTurn(..) => "results",
            InboxWrite::Retry(_) | InboxWrite::Skip { .. } | InboxWrite::Clear { .. } | InboxWrite::Cancel { .. } => {
                "activity"
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::Sampler;

    #[test]
    fn a_dry_run_changes_nothing_and_has_the_role_and_target_of_its_request() {
        let mut tried = 0;
        for sample in (0..8).flat_map(|seed| Sampler::new(seed).variants::<Request>()) {
            let request = sample.value;
            let Some(dry) = request.clone().to_dry_run() else {
                continue;
            };
            assert!(!dry.may_change() && dry.id().is_none(), "{}", sample.variant);
            assert_eq!(
                (dry.role(), dry.target()),
                (request.role(), request.target()),
                "{}",
                sample.variant
            );
            tried += usize::from(dry != request);
        }
        assert!(tried >= 24, "{tried} changes were tried");
    }

    /// An attempt without an id counts as one that changes nothing. So a request that is sent with one says so in its row, unless it
    /// only asks about another request or tries out what would happen.
    #[test]
    fn whoever_has_an_id_says_so() {
        let (mut with_id, mut dry_runs) = (0, 0);
        for seed in 0..8 {
            for sample in Sampler::new(seed).variants::<Request>() {
                let request = sample.value;
                // Its own fields are indented once.
                let text = format!("{request:#?}");
                let has_id = text.contains("\n    id: RequestId(")
                    || matches!(request, Request::Job(_)) && text.contains("\n        id: RequestId(");
                let is_dry_run = text.contains("\n    dry_run: true")
                    || matches!(&request, Request::JobBatch(batch) if batch.is_dry_run);
                let only_asks = is_dry_run || matches!(request, Request::ShowRequest { .. });
                let is_write = request.call().kind == Kind::Write;
                assert_eq!(
                    request.is_dry_run(),
                    is_dry_run || matches!(request, Request::TryClose { .. }),
                    "{}",
                    sample.variant
                );
                let wanted = is_write || has_id && !only_asks;
                assert_eq!(request.id().is_some(), wanted, "{}", sample.variant);
                with_id += usize::from(has_id);
                dry_runs += usize::from(is_dry_run);
            }
        }
        assert!(
            with_id > 100 && dry_runs > 5,
            "{with_id} with an id, {dry_runs} dry runs"
        );
    }
}
