//! S15 AUTH: a request that its sender may not make is refused at once and has no other effect, whatever state the node is in. Requests
//! come from the list of all of them, in any role, from a client or handed on any number of times, by a member or by a node that has left.
//! It breaks if a node trusts the one before it (mutant `TrustsLaterHops`).
use super::World;
use crate::check::{Property, Violation};
use isx_core::effect::{Effect, Effects};
use isx_core::event::Event;
use isx_core::input::{Input, SessionId};
use isx_protocol::backup::{DirectoryStep, ShardStep};
use isx_protocol::error::Code;
use isx_protocol::inbox::{InboxQuery, InboxWrite};
use isx_protocol::job::{JobRequest, PassKind, Task};
use isx_protocol::message::{Message, Principal, Role};
use isx_protocol::request::{Change, ListContent, Request, Response};
use isx_protocol::sample::Sampler;
use isx_protocol::shard_map::Membership;

/// Who may ask what, written down apart from the table that nodes use. A new request counts as an admin's until it is listed here.
fn may_ask(role: Role, request: &Request) -> bool {
    let is_among = |names: &str| names.split(' ').any(|name| name == request.call().name);
    let is_step = is_among(
        "AllocateIds SplitShard ChangeReplicas FreezeShard MergeShards ThawShard BumpEpoch RegisterNode NoteAudit Rebuild",
    ) || matches!(request, Request::JobBatch(batch) if !batch.is_dry_run)
        || matches!(request, Request::JobScan(scan) if scan.kind == PassKind::Settle);
    match role {
        Role::Nobody => is_among("Join"),
        Role::Viewer => {
            is_among(
                "Get List Children ShowPair Activities ListActivities ShowRequest Ledger Changes History",
            ) || is_among(
                "Map MapFrom Status Metrics VerifyShard Samples ListOps MayStop ShowSettings ShowSchemas Question",
            ) || is_among("Join Certificates Gateway StatusOf Inspect ShowIndexes")
                || is_among("Reservations MessageOutcome ListInboxes HandlerStats Routes SchemaRevision")
                || matches!(request, Request::Inbox { query, .. } if !matches!(query, InboxQuery::Extend { .. }))
                || matches!(request, Request::BackupDirectory(step) if matches!(**step, DirectoryStep::Catalog | DirectoryStep::Record { max_age_ms: None, .. } | DirectoryStep::Report { .. } | DirectoryStep::Erasures { .. } | DirectoryStep::AddDestination { .. }))
                || matches!(request, Request::BackupShard { step, .. } if !matches!(step, ShardStep::Load { .. } | ShardStep::Open { .. } | ShardStep::Journal(_) | ShardStep::ApplyCut(_) | ShardStep::Barrier | ShardStep::SetRetired(_)))
                || is_among("BackupNode Retained SearchHistory")
|| matches!(request, Request::Job(job) if matches!(**job, JobRequest::Plan(_) | JobRequest::List | JobRequest::Show { .. }))
|| matches!(request, Request::JobScan(scan) if scan.kind != PassKind::Settle)
|| matches!(request, Request::JobBatch(batch) if batch.is_dry_run && matches!(batch.task, Task::Count(_) | Task::Index { .. }))
                || matches!(request, Request::SignCertificate { user: None, .. })
                // A renewal reads the certificates of the CAs.
                || *request == Request::Trust(isx_protocol::trust::TrustStep::Show)
        }
        Role::Writer
            if let Request::Write { write, .. } = request
                && let Change::Inbox(change) = &write.change =>
        {
            !matches!(**change, InboxWrite::Skip { .. } | InboxWrite::Clear { .. })
        }
        Role::Writer => {
            is_among("Write Pull Inbox Job")
                || matches!(request, Request::JobBatch(batch) if batch.is_dry_run)
                || may_ask(Role::Viewer, request)
        }
        Role::Admin => !is_step,
        Role::Node => {
            is_step
                || is_among("JobScan JobBatch")
                || matches!(
                    request,
                    Request::List {
                        content: ListContent::Keys | ListContent::Documents,
                        ..
                    }
                )
                || matches!(
                    request,
                    Request::Samples { .. } | Request::TransferLeader { dry_run: false, .. }
                )
                || matches!(request, Request::BackupShard { step, .. } if step.ends_journal())
                || matches!(request, Request::Write { write, dry_run: false, .. } if matches!(write.change, Change::Reindex { .. }))
        }
    }
}

impl World {
    /// Gives a node one request of each kind, where the role and the sender that are drawn for it have no right to it.
    pub(super) fn forge(&mut self, machine: usize) -> Result<(), Violation> {
        let (rng, owner) = (&mut self.fault_rng, &mut self.machines[machine]);
        let clock = owner.clock.read(self.schedule.now());
        let Some(process) = &mut owner.process else {
            return Ok(());
        };
        for sample in Sampler::new(rng.u64(..)).variants::<Request>() {
            let (request, role) = (sample.value, Role::ALL[rng.usize(..Role::ALL.len())]);
            let (from, hops) = (self.stage.nodes[rng.usize(..self.stage.nodes.len())], rng.u8(..5));
            let has_left = from != owner.id
                && process
                    .node
                    .map()
                    .nodes
                    .get(&from)
                    .is_some_and(|info| info.membership == Membership::Gone);
            if may_ask(role, &request) && !has_left {
                continue;
            }
            let (principal, id, timeout_ms) = (
                Principal {
                    name: "forger".to_owned(),
                    role,
                    from: None,
                },
                rng.u64(..1 << 62),
                1_000,
            );
            let input = match from == owner.id {
                true => Input::Asked {
                    session: SessionId(u64::MAX),
                    tag: id,
                    timeout_ms,
                    principal,
                    request,
                    bytes: 0,
                },
                false => Input::Received {
                    from,
                    messages: vec![Message::Forward {
                        id,
                        hops,
                        timeout_ms,
                        principal,
                        request,
                    }],
                },
            };
            let mut effects = Effects::new();
            process.node.step(clock, input, &mut process.store, &mut effects);
            effects.retain(|effect| !matches!(effect, Effect::Event(Event::Audited(_) | Event::Peer { .. })));
            if !matches!(&effects[..], [only] if is_refusal(only)) {
                let text = format!(
                    "{} takes {} of {role:?} from {from} after {hops} hops: {effects:?}",
                    owner.id, sample.variant
                );
                return Err(Violation::new(Property::Rights, text));
            }
        }
        self.input(machine, Input::Ticked);
        Ok(())
    }
}

fn is_refusal(effect: &Effect) -> bool {
    match effect {
        Effect::Reply { response, .. }
        | Effect::Send {
            message: Message::ForwardReply { response, .. },
            ..
        } =>
        // A node that has just started serves no peer at all.
        {
            matches!(response, Response::Error(error) if matches!(error.code, Code::Forbidden | Code::NotServing))
        }
        other => matches!(other, Effect::Event(Event::Dropped { .. })),
    }
}
