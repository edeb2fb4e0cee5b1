//! Keeps a scoped write from linking its entity to one outside the scope.
//!
//! A child that names a foreign parent would receive that parent's fields, and a combined object could overwrite foreign children. A value
//! can also reach a parent field indirectly, so the check follows every `copy` and parameter in the schemas, whatever their conditions.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::requests::Checked;
use isx_protocol::access_list::UserScope;
use isx_protocol::activity::Body;
use isx_protocol::commit::{Commit, Part};
use isx_protocol::key::Position;
use isx_protocol::request::{Change, Write};
use isx_protocol::schema::{ChildRelation, Document, Does, Schema, document};
use isx_protocol::shard_map::ShardMap;

type SchemaCache = BTreeMap<String, (u64, Arc<Schema>)>;

struct Links<'a> {
    scope: &'a UserScope,
    map: &'a ShardMap,
    cache: &'a mut SchemaCache,
}

/// A service and one of its fields.
type Field = (String, String);

pub(super) fn check(scope: &UserScope, write: &Write, map: &ShardMap, cache: &mut SchemaCache) -> Checked {
    let (mut links, service) = (Links { scope, map, cache }, write.service.as_str());
    match &write.change {
        Change::Put(document)
        | Change::Post(document)
        | Change::Patch(document)
        | Change::PutFor { document, .. }
        | Change::PutUntil { document, .. } => links.document(service, document, true),
        Change::Send { to, body } => links.message(service, to, body),
        Change::Reinstate(saved) => {
            links.document(service, &saved.document, true)?;
            let own = [Position::new(service, "")];
            saved
                .extras
                .timers
                .iter()
                .try_for_each(|saved| links.message(service, &own, &saved.timer.body()))
        }
        Change::Commit(commit) => links.commit(service, commit),
        Change::Inbox(change) => change.commits().try_for_each(|commit| links.commit(service, commit)),
        Change::Delete | Change::Activity { .. } | Change::Tentative(_) | Change::Reindex { .. } => Ok(()),
    }
}

pub(super) fn check_commit(
    scope: &UserScope,
    service: &str,
    commit: &Commit,
    map: &ShardMap,
    cache: &mut SchemaCache,
) -> Checked {
    Links { scope, map, cache }.commit(service, commit)
}

pub(super) fn schema(service: &str, map: &ShardMap, cache: &mut SchemaCache) -> Result<Option<Arc<Schema>>, String> {
    let Some(text) = map.schemas.get(service) else {
        return Ok(None);
    };
    if cache
        .get(service)
        .is_none_or(|(revision, _)| *revision != text.revision)
    {
        let schema = text
            .parse()
            .map_err(|_| format!("this node cannot read the schema of {service}"))?;
        cache.insert(service.to_owned(), (text.revision, Arc::new(schema)));
    }
    Ok(Some(cache[service].1.clone()))
}

impl Links<'_> {
    fn commit(&mut self, service: &str, commit: &Commit) -> Checked {
        commit.parts().iter().try_for_each(|part| match part {
            Part::Initial(document) | Part::Put(document) | Part::Patch(document) => {
                self.document(service, document, true)
            }
            Part::Edit(edit) => self.edit(service, edit.path.root().0, &edit.value),
            Part::Send { to, body } => self.message(service, to, body),
            Part::SetTimer(timer) | Part::RestoreTimer { timer, .. } => {
                self.message(service, &[Position::new(service, "")], &timer.body())
            }
            Part::Require(_)
            | Part::IfExists
            | Part::If(_)
            | Part::Delete
            | Part::Ttl(_)
            | Part::ExpireAt(_)
            | Part::Reserve { .. }
            | Part::Confirm { .. }
            | Part::Cancel { .. }
            | Part::Refund { .. }
            | Part::Forget { .. }
            | Part::Reset { .. }
            | Part::Return
            | Part::CancelTimer(_) => Ok(()),
            // The type is open, so the compiler cannot demand a rule for a new part.
            _ => Err("this part of a commit needs a user without a scope".to_owned()),
        })
    }

    /// `None` if the service has no relations.
    fn schema(&mut self, service: &str) -> Result<Option<Arc<Schema>>, String> {
        Ok(schema(service, self.map, self.cache)?
            .filter(|schema| !schema.parents.is_empty() || !schema.children.is_empty()))
    }

    /// What cannot be parsed passes here, and is refused as a bad document.
    fn document(&mut self, service: &str, bytes: &[u8], may_have_children: bool) -> Checked {
        let Some(schema) = self.schema(service)? else {
            return Ok(());
        };
        let Ok(document) = Document::parse(bytes) else {
            return Ok(());
        };
        document
            .fields()
            .try_for_each(|(name, value)| match schema.child_relation(name) {
                Some(relation) if may_have_children => self.children(relation, value),
                _ if schema.field(name).is_none() && schema.parents.iter().all(|parent| parent.field != name) => Ok(()),
                _ => self.value(vec![(service.to_owned(), name.to_owned())], value),
            })
    }

    fn children(&mut self, relation: &ChildRelation, list: &str) -> Checked {
        let service = &relation.service;
        for item in document::items(list).unwrap_or_default() {
            let Ok(child) = Document::parse(item.as_bytes()) else {
                continue;
            };
            match child.text(&relation.key).unwrap_or_default() {
                key if self.scope.covers(service, &key) => self.document(service, item.as_bytes(), false)?,
                key if key.is_empty() => return Err(format!("a child without a key needs all of {service}")),
                key => return Err(format!("the child {service}/{key:.200} is outside that scope")),
            }
        }
        Ok(())
    }

    fn edit(&mut self, service: &str, field: &str, value: &str) -> Checked {
        if self
            .schema(service)?
            .is_some_and(|schema| schema.child_relation(field).is_some())
        {
            return Err(format!("write the children in `{field}` with a put or a patch"));
        }
        self.value(vec![(service.to_owned(), field.to_owned())], value)
    }

    fn message(&mut self, sender: &str, to: &[Position], body: &Body) -> Checked {
        for receiver in BTreeSet::from_iter(to.iter().map(|to| to.parts().0)) {
            match body {
                Body::Put { document } | Body::Merge { patch: document } => self.document(receiver, document, false)?,
                Body::Call { action, params }
                | Body::Timer { action, params, .. }
                | Body::Ask { action, params, .. } => {
                    let Ok(params) = Document::parse(params) else { continue };
                    for (parameter, field) in self.assignments([sender, receiver], action)? {
                        self.value(vec![field], params.field(&parameter).unwrap_or("null"))?;
                    }
                }
                // These put no value into a field.
                Body::Delete
                | Body::Detach { .. }
                | Body::Attach { .. }
                | Body::Leave { .. }
                | Body::Reserve { .. }
                | Body::Confirm { .. }
                | Body::Cancel { .. }
                | Body::Decided { .. }
                | Body::Refused { .. }
                | Body::Cancelled { .. }
                | Body::Settlement(_)
                | Body::Reply { .. }
                | Body::Withdrawn { .. }
                | Body::ReplyTo { .. }
                | Body::Retract { .. }
                | Body::Answer { .. } => {}
            }
        }
        Ok(())
    }

    /// Each parameter of a call with a field that it is stored in: by the receiver, or by the sender's compensation.
    fn assignments(&mut self, services: [&str; 2], call: &str) -> Result<Vec<(String, Field)>, String> {
        let mut all = Vec::new();
        for service in services {
            if let Some(schema) = self.schema(service)? {
                let pairs = schema.accepts.iter().flat_map(|accept| accept.assignments(call));
                all.extend(
                    pairs.map(|(field, parameter)| (parameter.to_owned(), (service.to_owned(), field.to_owned()))),
                );
            }
        }
        Ok(all)
    }

    /// Checks a value as a parent's key in every parent field that it can reach from `pending`.
    fn value(&mut self, mut pending: Vec<Field>, json: &str) -> Checked {
        let Some(key) = document::text(json.trim()) else {
            return Ok(());
        };
        let mut seen = BTreeSet::new();
        while let Some((service, field)) = pending.pop() {
            let Some(schema) = self.schema(&service)? else { continue };
            if !seen.insert((service.clone(), field.clone())) {
                continue;
            }
            let parent_in = |field: &str| {
                schema
                    .parents
                    .iter()
                    .find(|parent| parent.field == field)
                    .map(|parent| &parent.service)
            };
            if let Some(parent) = parent_in(&field).filter(|parent| !self.scope.covers(parent, &key)) {
                return Err(format!(
                    "the parent {parent}/{key:.200} in {service}.{field} is outside that scope"
                ));
            }
            for action in &schema.actions {
                let (Does::Set { copy, .. } | Does::Call { copy, .. }) = &action.does else {
                    continue;
                };
                let children = schema.child_relation(&action.to).map(|relation| &relation.service);
                let Some(receiver) = children.or_else(|| parent_in(&action.to)) else {
                    continue;
                };
                for (target, _) in copy.iter().filter(|(_, source)| *source == field) {
                    if let Does::Call { name, .. } = &action.does {
                        let all = self.assignments([&service, receiver], name)?.into_iter();
                        pending.extend(all.filter(|(parameter, _)| parameter == target).map(|(_, field)| field));
                    } else {
                        pending.push((receiver.clone(), target.clone()));
                    }
                }
            }
        }
        Ok(())
    }
}
