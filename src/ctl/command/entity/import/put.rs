//! Writes one record, and finds out what that did.
use std::collections::{BTreeMap, HashSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::mpsc::Sender;

use super::affected::{self, Losses};
use super::children::{self, Child, StoredChildren};
use crate::link::confirmed_amounts;
use isx_client::{Client, ClientError};
use isx_formats::Entity;
use isx_protocol::commit::{Commit, Part};
use isx_protocol::error::{Code, Proof, without_claims};
use isx_protocol::id::{RequestId, ShardId};
use isx_protocol::reinstate::Saved;
use isx_protocol::request::{Change, Condition, Entity as Stored, Write};
use isx_protocol::schema::{Document, Pool, Schema};

const RETRY_AFTER: Duration = Duration::from_millis(200);
/// A record that is retried for this long is reported.
const REPORT_AFTER: Duration = Duration::from_secs(3);
const NAMED_FIELDS_MAX: usize = 5;
const PARENTS_CACHED_MAX: usize = 10_000;

/// A service and a key.
type Parent = (String, String);

/// A checked write.
pub(super) struct Put {
    pub(super) write: Write,
    parents: Vec<Parent>,
    /// An earlier record has the same key.
    pub(super) is_repeat: bool,
    document: Bytes,
    expires_ms: Option<u64>,
    /// The record's amounts of the declared pools.
    confirmed: BTreeMap<String, i64>,
    merges: bool,
    /// The state that the record puts back, if it is an export's.
    saved: Option<Box<Saved>>,
    /// The affected paths if the entity existed before the write. `None` until that is known. Its document is not kept, because
    /// only the file's records count against the memory budget.
    before: Option<Option<Losses>>,
    /// The same for the stored children. Only an attempt before the first write can tell.
    of_children: Option<Losses>,
    pub(super) has_children: bool,
}

pub(super) enum Outcome {
    Stored {
        shard: ShardId,
        is_new: bool,
        losses: Losses,
    },
    Rejected(String),
    Unknown(RequestId, String),
    /// The error would meet every record.
    Stop(ClientError),
}

impl Put {
    /// `pools` is `None` if the schema could not be read.
    pub(super) fn new(
        service: &str,
        mut entity: Entity,
        (merges, is_forced): (bool, bool),
        schema: Option<&Schema>,
        pools: Option<&[Pool]>,
    ) -> Result<Self, String> {
        let is_given =
            |name: &str| Document::parse(entity.document.as_bytes()).is_ok_and(|all| all.field(name).is_some());
        let mut children = schema.into_iter().flat_map(|schema| &schema.children);
        if let Some(relation) = children.find(|relation| merges && is_given(&relation.field)) {
            return Err(format!(
                "`{}` would replace children instead of merging them; import them into {}, or pass --ignore {0}",
                relation.field, relation.service
            ));
        }
        let relations = schema.into_iter().flat_map(|schema| &schema.parents);
        let parents = relations.filter_map(|relation| {
            let key = Document::parse(entity.document.as_bytes())
                .ok()?
                .text(&relation.field)?
                .into_owned();
            Some((relation.service.clone(), key))
        });
        let (parents, key) = (parents.collect(), entity.key.clone());
        // A record with children is no export's any more.
        let has_children = schema
            .into_iter()
            .flat_map(|schema| &schema.children)
            .any(|relation| is_given(&relation.field));
        let saved = entity
            .saved
            .take()
            .filter(|_| !merges && !has_children)
            .map(|saved| Box::new(Saved { is_forced, ..*saved }));
        let keyed = schema.and_then(|schema| children::with_keys(&entity.document, &key, schema));
        let document = keyed.unwrap_or_else(|| std::mem::take(&mut entity.document).into());
        let (expires_ms, mut confirmed) = (entity.expires_ms, entity.confirmed);
        // Sums of pools that the service does not declare have no meaning there.
        confirmed.retain(|name, _| pools.is_none_or(|pools| pools.iter().any(|pool| pool.field == *name)));
        let mut put = Self {
            write: Write::new(service, &key, Change::Put(Bytes::new())),
            parents,
            is_repeat: false,
            document,
            expires_ms,
            confirmed,
            merges,
            saved,
            before: None,
            of_children: None,
            has_children: false,
        };
        put.write.change = put.change(|_| false);
        put.write.check().map_err(|error| without_claims(error.to_string()))?;
        Ok(put)
    }

    /// Resets each of the record's pools that is not kept. If one is kept, the entity must still exist, or its amount would be lost.
    fn change(&self, is_kept: impl Fn(&str) -> bool) -> Change {
        if let Some(mut saved) = self.saved.clone() {
            (saved.document, saved.expires_ms) = (self.document.clone(), self.expires_ms);
            saved.extras.confirmed = Vec::from_iter(self.confirmed.clone());
            return Change::Reinstate(saved);
        }
        let (kept, reset): (Vec<_>, Vec<_>) = self.confirmed.iter().partition(|(pool, _)| is_kept(pool));
        let mut commit = (reset.into_iter()).fold(Commit::new(), |commit, (pool, &sum)| commit.reset(pool, sum));
        if !kept.is_empty() {
            commit = commit.if_exists();
        }
        let document = self.document.clone();
        if self.merges {
            let commit = commit.initial(Bytes::from_static(b"{}")).patch(document);
            return Change::Commit(self.expires_ms.into_iter().fold(commit, Commit::expire_at_ms));
        }
        match (commit.parts().is_empty(), self.expires_ms) {
            (true, Some(ends_ms)) => Change::PutUntil { document, ends_ms },
            (true, None) => Change::Put(document),
            (false, Some(ends_ms)) => Change::Commit(commit.put(document).expire_at_ms(ends_ms)),
            (false, None) => Change::Commit(commit.put(document)),
        }
    }

    fn requires_existence(&self) -> bool {
        matches!(&self.write.change, Change::Commit(commit) if commit.parts().contains(&Part::IfExists))
    }

    fn losses(&self, old: &Stored, schema: Option<&Schema>) -> Losses {
        Losses {
            removed: match self.merges {
                true => Vec::new(),
                false => affected::removed(
                    &old.document,
                    &self.document,
                    old.expires_ms.is_some() && self.expires_ms.is_none(),
                    schema,
                ),
            },
            retyped: affected::retyped(&old.document, &self.document),
            ..Losses::default()
        }
    }

    pub(super) fn children<'s>(&self, schema: Option<&'s Schema>) -> Vec<Child<'s>> {
        schema.map_or_else(Vec::new, |schema| children::carried(&self.document, schema))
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

/// Names the related entity whose read timed out, because its shard is not the record's own.
pub(super) fn while_reading(mut error: ClientError, relation: &str, service: &str, key: &str) -> ClientError {
    if let ClientError::TimedOut { last, .. } = &mut error {
        *last = format!("reading the {relation} {service}/{key}: {last}");
    }
    error
}

pub(super) struct Writer {
    pub(super) client: Client,
    pub(super) patience: Duration,
    /// Whether a record may remove fields of a stored entity or child.
    pub(super) may_remove: bool,
    /// Parents that are known not to be deleted.
    pub(super) parents: Mutex<HashSet<Parent>>,
    pub(super) schema: Option<Schema>,
    /// `None` if the children's services were empty when the import began.
    pub(super) stored_children: Option<StoredChildren>,
    /// Whether the latest record was new. Such runs need no read: each write requires that its entity is absent.
    pub(super) expects_new: AtomicBool,
    /// Takes the reasons for long retries, while it has room.
    pub(super) delays: Sender<String>,
}

impl Writer {
    /// Retries under the same request id until there is an answer or patience ends.
    pub(super) async fn put(&self, put: &mut Put) -> Outcome {
        let (began, mut was_unknown) = (Instant::now(), false);
        let mut may_expect_new = !put.is_repeat;
        loop {
            if put.before.is_none() && may_expect_new && self.expects_new.load(Ordering::Relaxed) {
                (put.write.condition, put.before) = (Condition::IfAbsent, Some(None));
            }
            let mut error = match self.attempt(put, was_unknown).await {
                Ok(outcome) => return outcome,
                Err(error) => error,
            };
            // The entity exists unexpectedly, or was deleted after it was read.
            if (error.wire()).is_some_and(|wire| matches!(wire.code, Code::Exists | Code::VersionConflict))
                && (put.write.condition == Condition::IfAbsent || put.requires_existence())
            {
                put.write.change = put.change(|_| false);
                // The entity remembers this refusal, so the next write needs another id.
                (put.write.id, put.write.condition, put.before, was_unknown) =
                    (RequestId::fresh(), Condition::Always, None, false);
                self.expects_new.store(false, Ordering::Relaxed);
                may_expect_new = false;
                continue;
            }
            was_unknown |= error.is_unknown();
            let elapsed = began.elapsed();
            if let ClientError::TimedOut { after, .. } = &mut error {
                // The client knows only of the last attempt.
                *after = Duration::from_secs(elapsed.as_secs()).max(*after);
            }
            let concern = match &error {
                ClientError::Refused(wire) if isx_protocol::quota::is_refusal(wire) => Concern::All,
                ClientError::Refused(wire) => concern(wire.code),
                ClientError::Encode(_) => Concern::Line,
                ClientError::Unknown { .. } | ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => {
                    Concern::Moment
                }
                _ => Concern::All,
            };
            match concern {
                // Of this line: others may have been put.
                Concern::Line if error.wire().is_some_and(|wire| wire.code == Code::ConditionFailed) => {
                    return Outcome::Rejected(format!(
                        "{}; --force puts it back anyway",
                        without_claims(error.to_string())
                    ));
                }
                Concern::Line => return Outcome::Rejected(without_claims(error.to_string())),
                Concern::Moment if elapsed < self.patience => {
                    if elapsed >= REPORT_AFTER {
                        _ = self.delays.try_send(without_claims(error.to_string()));
                    }
                    tokio::time::sleep(RETRY_AFTER).await;
                }
                _ if was_unknown => {
                    let why = match error {
                        ClientError::Unknown { last, .. } => last,
                        other => other.to_string(),
                    };
                    return Outcome::Unknown(put.write.id, why);
                }
                _ => return Outcome::Stop(error),
            }
        }
    }

    /// Rare steps are boxed, so that they do not enlarge the future of every record.
    async fn attempt(&self, put: &mut Put, may_be_stored: bool) -> Result<Outcome, ClientError> {
        for parent @ (service, key) in put.parents.iter().filter(|_| !may_be_stored) {
            if Box::pin(self.is_deleted(parent)).await? {
                return Ok(Outcome::Rejected(format!(
                    "its parent {service}/{key} is deleted, and would delete or detach it; import the parents first"
                )));
            }
        }
        if put.before.is_none() {
            let found = self.client.get(&put.write.service, &put.write.key).await?;
            self.expects_new.store(found.is_none(), Ordering::Relaxed);
            if let Some(old) = &found {
                // If the entity has not changed since the export, a different record was edited. That is a new fact.
                let is_exported =
                    |saved: &mut Box<Saved>| (saved.version, saved.updated_ms) == (old.version, old.updated_ms);
                let [live, new] = [&old.document, &put.document]
                    .map(|json| Document::parse(json).unwrap_or_else(|_| Document::empty()));
                let is_edited = !live.is_same(&new);
                put.saved.take_if(|saved| is_edited && is_exported(saved));
                let live = match put.confirmed.is_empty() || put.merges || put.saved.is_some() {
                    true => BTreeMap::new(),
                    false => Box::pin(confirmed_amounts(&self.client, &put.write.service, &put.write.key)).await?,
                };
                // A confirmed amount never falls.
                put.write.change = put.change(|pool| put.merges || live.get(pool) >= put.confirmed.get(pool));
            }
            put.before = Some(found.map(|old| put.losses(&old, self.schema.as_ref())));
        }
        if put.has_children
            && put.of_children.is_none()
            && let Some(stored) = &self.stored_children
        {
            let carried = put.children(self.schema.as_ref());
            put.of_children = Some(Box::pin(stored.losses(&put.write, carried)).await?);
        }
        let losses = put.before.iter().flatten().chain(&put.of_children);
        let removed = Vec::from_iter(
            losses
                .flat_map(|losses| &losses.removed)
                .take(NAMED_FIELDS_MAX)
                .map(|path| format!("`{path:.60}`")),
        );
        // `--duplicates replace` allows that for the entity of an earlier record.
        if !removed.is_empty() && !self.may_remove && !put.is_repeat {
            return Ok(Outcome::Rejected(format!(
                "it would remove {} from the stored entity; pass {}--replace to remove what the record lacks",
                removed.join(", "),
                // A merge takes no children.
                if put.of_children.as_ref().is_none_or(|losses| losses.removed.is_empty()) {
                    "--merge to keep, or "
                } else {
                    ""
                }
            )));
        }
        let written = self.client.write(put.write.clone()).await?;
        let before = put.before.take().flatten();
        let is_new = before.is_none() && !put.is_repeat;
        let mut losses = before.unwrap_or_default();
        losses.append(put.of_children.take().unwrap_or_default());
        Ok(Outcome::Stored {
            shard: written.shard,
            is_new,
            losses,
        })
    }

    async fn is_deleted(&self, parent: &Parent) -> Result<bool, ClientError> {
        let known = || self.parents.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if known().contains(parent) {
            return Ok(false);
        }
        let history = self.client.history(&parent.0, &parent.1).await;
        let is_deleted = history
            .map_err(|error| while_reading(error, "parent", &parent.0, &parent.1))?
            .first()
            .is_some_and(|latest| latest.bytes == 0);
        let mut known = known();
        if known.len() >= PARENTS_CACHED_MAX {
            known.clear();
        }
        known.extend((!is_deleted).then(|| parent.clone()));
        Ok(is_deleted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::error::Class;

    #[test]
    fn a_write_that_keeps_a_pool_cannot_create_its_entity() {
        for merges in [false, true] {
            let mut entity = Entity::default();
            (entity.key, entity.document) = ("f".to_owned(), "{}".to_owned());
            entity.confirmed.insert("cash".to_owned(), 60);
            let mut put = Put::new("fund", entity, (merges, false), None, None).unwrap();
            assert!(!put.requires_existence());
            put.write.change = put.change(|pool| pool == "cash");
            assert!(put.requires_existence());
        }
    }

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
