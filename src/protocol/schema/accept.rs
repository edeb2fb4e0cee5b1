//! What an entity does with a message that has arrived.
use bytes::Bytes;

use super::document::{Document, Raw};
use super::validate::tell;
use super::{Accept, FIELDS_MAX, Schema, Taken};
use crate::activity::Body;
use crate::codec::DOCUMENT_BYTES_MAX;
use crate::json;

/// What becomes of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    /// It changes nothing: what it wants is so already, or does not concern this entity any more.
    Nothing,
    /// This is the document now.
    Write(Bytes),
    /// The entity is deleted.
    Delete,
    /// It is refused, and the sender is told why.
    Refused(String),
}

impl Schema {
    /// Judges a message from `service`/`key`, for an entity that has this document (`None`: it does not exist).
    pub fn receive(&self, service: &str, key: &str, body: &Body, before: Option<&Document>) -> Verdict {
        let (parent, is_parent) = (self.parent_field(service), self.is_parent(service, key, before));
        let Some(what) = kind_of(body) else {
            return Verdict::Nothing;
        };
        let entries = self.accepts_of(&what, service);
        if let Body::Call { action: name, params } = body {
            let Some(accept) = entries.first() else {
                return Verdict::Refused(format!("{} accepts no call `{name}` from {service}", self.service));
            };
            let Some(document) = before else {
                return Verdict::Refused("it does not exist".to_owned());
            };
            if accept.from.is_none() && !is_parent {
                return Verdict::Refused(format!("it is no child of {service}/{key}"));
            }
            return self.call(accept, params, document);
        }
        // A service that is named may; otherwise only a parent's word counts, and a former parent's comes too late and
        // concerns the entity no more.
        if entries.iter().all(|accept| accept.from.is_none()) {
            if parent.is_none() {
                return Verdict::Refused(format!("{} has no parent in {service}", self.service));
            }
            if !is_parent && what != Taken::Put {
                return Verdict::Nothing;
            }
        }
        let refuses = |accept: &&&Accept| accept.refuse_when.as_ref().is_some_and(|when| when.holds_now(before));
        if let Some(refusal) = entries.iter().find(refuses) {
            return Verdict::Refused(refusal.reason.clone());
        }
        if let Some(why) = entries
            .iter()
            .find_map(|accept| self.unmet(accept, &Document::empty(), before))
        {
            return Verdict::Refused(why);
        }
        match (body, before) {
            (Body::Put { document }, _) => match Document::parse(document) {
                Ok(mut document) => {
                    if let Some(relation) = parent {
                        document.set(&relation.field, Raw::text(key).0.into_string());
                    }
                    self.judged(document, before)
                }
                Err(error) => Verdict::Refused(error),
            },
            (Body::Merge { patch }, Some(document)) => self.merge(patch, document),
            (Body::Detach { .. }, Some(document)) if is_parent => {
                let mut after = document.clone();
                if let Some(relation) = parent {
                    after.remove(&relation.field);
                }
                self.judged(after, before)
            }
            (Body::Delete, Some(_)) => Verdict::Delete,
            _ => Verdict::Nothing,
        }
    }

    /// Returns why [`Schema::receive`] neither applied nor refused a merge or a delete.
    pub fn ignores(&self, service: &str, key: &str, body: &Body, before: Option<&Document>) -> Option<String> {
        let what = kind_of(body).filter(|what| matches!(what, Taken::Set | Taken::Delete))?;
        if before.is_none() {
            return (what == Taken::Set).then(|| "it does not exist".to_owned());
        }
        let is_named = self
            .accepts_of(&what, service)
            .iter()
            .any(|accept| accept.from.is_some());
        (!is_named && !self.is_parent(service, key, before)).then(|| format!("it is not a child of {service}/{key}"))
    }

    fn is_parent(&self, service: &str, key: &str, document: Option<&Document>) -> bool {
        let named = self
            .parent_field(service)
            .and_then(|relation| document?.text(&relation.field));
        named.is_some_and(|named| named == key)
    }

    fn accepts_of(&self, what: &Taken, service: &str) -> Vec<&Accept> {
        let fits = |accept: &&Accept| accept.what == *what && accept.from.as_deref().is_none_or(|from| from == service);
        self.accepts.iter().filter(fits).collect()
    }

    fn merge(&self, patch: &Bytes, before: &Document) -> Verdict {
        // Level 0 respells the values only if the patch is nested.
        if !self.level.keeps_spelling()
            && let Ok(patch) = Document::parse(patch)
            && !patch.fields().any(|(_, value)| value.starts_with('{'))
        {
            let mut after = before.clone();
            patch.fields().for_each(|(name, value)| set(&mut after, name, value));
            return self.judged(after, Some(before));
        }
        let merged = json::merge_patch_at(&before.encode_at(self.level), patch, self.level);
        let judged = merged.as_deref().map_err(Clone::clone).and_then(Document::parse);
        judged.map_or_else(Verdict::Refused, |after| self.judged(after, Some(before)))
    }

    /// Runs an accepted call or a compensation.
    pub fn call(&self, accept: &Accept, params: &[u8], before: &Document) -> Verdict {
        if accept
            .refuse_when
            .as_ref()
            .is_some_and(|when| when.holds_now(Some(before)))
        {
            return Verdict::Refused(accept.reason.clone());
        }
        let params = match Document::parse(params) {
            Ok(params) => params,
            Err(error) => return Verdict::Refused(format!("the parameters: {error}")),
        };
        let known = self.parameters(accept);
        let unknown = params
            .fields()
            .find(|(name, _)| accept.compensated().is_none() && !known.iter().any(|known| known.0 == *name));
        if let Some((name, _)) = unknown {
            return Verdict::Refused(format!("the call has no parameter `{name}`"));
        }
        if let Some((name, ..)) = known.iter().find(|known| known.2 && params.field(&known.0).is_none()) {
            return Verdict::Refused(format!("the call needs the parameter `{name}`"));
        }
        if let Some(why) = self.unmet(accept, &params, Some(before)) {
            return Verdict::Refused(why);
        }
        let mut after: Document<'_> = before.clone();
        for (name, value) in &accept.set {
            after.set(name, &*value.0);
        }
        for (name, param) in &accept.copy {
            if let Some(value) = params.field(param) {
                set(&mut after, name, value);
            }
        }
        let Some(procedure) = accept
            .procedure
            .as_ref()
            .filter(|_| after.encoded_len() <= 2 * DOCUMENT_BYTES_MAX)
        else {
            return self.judged(after, Some(before));
        };
        let edited = self.edited(procedure, &params, after);
        let parsed = edited.as_deref().map_err(Clone::clone).and_then(Document::parse);
        parsed.map_or_else(Verdict::Refused, |after| self.judged(after, Some(before)))
    }

    /// What a changed document comes to. One that is as it was changes nothing, so that no action follows from it.
    fn judged(&self, after: Document, before: Option<&Document>) -> Verdict {
        let length = after.encoded_len();
        if self.level.exceeds(length, DOCUMENT_BYTES_MAX + 4 * FIELDS_MAX) {
            // One parameter may have been copied into many fields.
            return Verdict::Refused(format!("the document would have about {length} bytes"));
        }
        let after = match self.validate(after) {
            Ok(after) => after,
            Err(found) => return Verdict::Refused(tell(&found)),
        };
        if before.is_some_and(|before| before.is_same(&after)) {
            return Verdict::Nothing;
        }
        let (bytes, limit) = (after.encode_at(self.level), self.limits.document_bytes);
        if bytes.len() > limit {
            return Verdict::Refused(format!(
                "the document would have {} bytes, more than {limit}",
                bytes.len()
            ));
        }
        Verdict::Write(bytes)
    }

    /// The sender's document with a field that says who refused and why.
    pub fn marked<'a>(&self, field: &str, text: &str, before: &Document<'a>) -> Option<Document<'a>> {
        let limit = match self.field(field).map(|field| &field.kind) {
            Some(super::FieldType::String { max_length, .. }) => max_length.map_or(MARK_MAX, |max| max as usize),
            _ => return None,
        };
        let cut: String = text.chars().take(limit.min(MARK_MAX)).collect();
        let mut after = before.clone();
        after.set(field, Raw::text(&cut).0.into_string());
        let after = self.validate(after).ok()?;
        (!before.is_same(&after)).then_some(after)
    }
}

pub(super) fn kind_of(body: &Body) -> Option<Taken> {
    Some(match body {
        Body::Put { .. } => Taken::Put,
        Body::Merge { .. } => Taken::Set,
        Body::Delete => Taken::Delete,
        Body::Detach { .. } => Taken::Detach,
        Body::Call { action, .. } => Taken::Call(action.clone()),
        _ => return None,
    })
}

/// Longest text of a mark. Unit: characters.
const MARK_MAX: usize = 500;

fn set<'a>(document: &mut Document<'a>, name: &str, value: &'a str) {
    if value == "null" {
        document.remove(name);
    } else if document.field(name).is_none_or(|known| known != value) {
        document.set(name, value);
    }
}

/// The text of a refusal's sender, for a mark.
pub fn mark_text(service: &str, key: &str, reason: &str) -> String {
    format!("{service}/{key}: {reason}")
}
