//! Removes from a backup's records what was erased after the backup was taken.
use std::collections::{BTreeMap, BTreeSet};

use super::own_rows::without_reason;
use super::{ERASED, digest};
use crate::backup::record::{Data, MessageBody, Record};
use isx_protocol::activity::Body;
use isx_protocol::change::How;
use isx_protocol::erasure::Erasure;
use isx_protocol::key::Position;
use isx_protocol::schema::index;

/// The erased entities of one backup. It must [see](Self::find) the records of all [`services`](Self::services) before it cleans any.
#[derive(Debug, Default)]
pub struct Filter {
    kept_from: BTreeMap<u128, u64>,
    pub services: BTreeSet<String>,
    /// The entities that the backup has in an erased version. They are restored as deleted.
    erased: BTreeSet<Position>,
    /// Those, and the entities that it has in the version that their erasure kept.
    purged: BTreeSet<Position>,
    /// The erased entities that exist in the backup.
    pub existing: Vec<Position>,
}

impl Filter {
    pub fn new<'a>(erasures: impl Iterator<Item = &'a Erasure>) -> Self {
        let mut this = Self::default();
        for erasure in erasures {
            let kept_from = this.kept_from.entry(erasure.digest).or_default();
            *kept_from = erasure.kept_from.max(*kept_from);
            this.services.insert(erasure.service.clone());
        }
        this
    }

    /// Notes the record if it is the head of an erased entity.
    pub fn find(&mut self, service: &str, record: &Record) {
        if let Data::Entity(head) = &record.data
            && let Some(&kept_from) = self.kept_from.get(&digest(service, &record.key))
            && head.version <= kept_from
        {
            let name = Position::new(service, &record.key);
            if head.version < kept_from {
                self.existing.extend(head.document.is_some().then(|| name.clone()));
                self.erased.insert(name.clone());
            }
            self.purged.insert(name);
        }
    }

    /// Whether it has found nothing to remove.
    pub fn is_empty(&self) -> bool {
        self.purged.is_empty()
    }

    /// What a restore may load of this record.
    pub fn clean(&self, service: &str, mut record: Record) -> Option<Record> {
        if let Some((indexed, _)) = index::parts(service) {
            let entity = Position::new(indexed, index::entity_of(&record.key).unwrap_or_default());
            let is_erased = matches!(record.data, Data::Entity(_)) && self.erased.contains(&entity);
            return (!is_erased).then_some(record);
        }
        let name = Position::new(service, &record.key);
        let (is_erased, is_purged) = (self.erased.contains(&name), self.purged.contains(&name));
        let cancel = |body: &mut Body| *body = Body::Cancelled { by: ERASED.to_owned() };
        let is_kept = match &mut record.data {
            Data::Entity(head) => {
                if is_erased {
                    (head.document, head.expires, head.how) = (None, None, How::Delete);
                }
                true
            }
            Data::RequestMessages { .. } | Data::RequestDocument { .. } | Data::CallOutcome { .. } => !is_purged,
            Data::Refusals(latest) => {
                latest
                    .iter_mut()
                    .filter(|_| is_purged)
                    .for_each(|refusal| ERASED.clone_into(&mut refusal.reason));
                true
            }
            Data::ArchivedRefusal { state, .. } => {
                if is_purged {
                    *state = without_reason(state.clone());
                }
                true
            }
            // It would create the entity again. A cancelled message keeps its number.
            Data::Message {
                to,
                body: MessageBody::Inline(body @ (Body::Put { .. } | Body::Merge { .. })),
                ..
            } => {
                if self.erased.contains(to) {
                    cancel(body);
                }
                true
            }
            Data::Parked { to, message, .. } => {
                if is_erased || self.erased.contains(to) {
                    cancel(&mut message.body);
                    ERASED.clone_into(&mut message.reason);
                }
                true
            }
            Data::IndexUpdate { pending, .. } => {
                pending.update.document.take_if(|_| is_erased);
                true
            }
            // What a delete removes, and the messages that waited for the entity.
            Data::Timer { reservation: None, .. }
            | Data::NamedTimers(_)
            | Data::NamedTimerDue { .. }
            | Data::Run(_)
            | Data::RunEntry { .. }
            | Data::RunSweep { .. }
            | Data::RequestSweep { .. }
            | Data::Inbox(_)
            | Data::InboxMessage { .. }
            | Data::QueuedCall(_)
            | Data::NumberedCall { .. }
            | Data::QueuedFrom { .. }
            | Data::CallDeadline { .. } => !is_erased,
            // Other entities wait for these messages.
            Data::Message { .. }
            | Data::SharedBody { .. }
            | Data::Broadcasts(_)
            | Data::BroadcastBody { .. }
            | Data::BroadcastMark { .. }
            | Data::BroadcastTimer { .. } => true,
            // Only keys and numbers.
            Data::Request { .. }
            | Data::Sending { .. }
            | Data::Receiving { .. }
            | Data::RefusalArchive(_)
            | Data::Child { .. }
            | Data::Aggregates(_)
            | Data::Reservations(_)
            | Data::OpenReservation(_)
            | Data::Outcome(_)
            | Data::KeptOutcomes(_)
            | Data::Reserved { .. }
            | Data::Pool { .. }
            | Data::Period { .. }
            | Data::Timer { .. } => true,
        };
        is_kept.then_some(record)
    }
}
