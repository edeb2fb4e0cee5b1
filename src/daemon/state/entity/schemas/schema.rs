//! A service's schema as the rules of its entities: what a write or a message means for the rows of one of them, and which
//! messages follow.
//!
//! ```text
//! Relation ""                the aggregates: what all children feed together
//! Relation profiles 00 p-17  a child: what it feeds, and whether it has said itself that it is one
//! ```
//! A child's row is made by the parent's own write, where the child lies in a combined object, or by the child's `attach`.
//! It goes when the child says that it leaves. So a parent that is deleted keeps the rows of its children until the last of
//! them is gone or has let go, and a child that attaches late is told then what the others were told.
use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::index;
use crate::entity::document::head::SchemaMark;
use crate::entity::messages::broadcast;
use crate::entity::messages::message::{Outgoing, read_row};
use crate::entity::messages::outbox;
use crate::entity::timers::schedule;
use crate::entity::write::draft::{Draft, Stop, outcome};
use crate::entity::write::effects::{Rules, receive_plainly};
use crate::rows::{State, StateError};
use isx_protocol::activity::Body;
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::schema::accept::{self, Verdict};
use isx_protocol::schema::action::{Hindrance, Transition};
use isx_protocol::schema::bundle::Ruleset;
use isx_protocol::schema::document::Document;
use isx_protocol::schema::validate::{Violation, tell};
use isx_protocol::schema::{ChangeKind, ChildRelation, SENDS_MAX};

/// The rules of a service that has a schema.
#[derive(Debug, Clone, Copy)]
pub struct BySchema<'r>(pub &'r Ruleset);

/// What a parent knows of a child.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct ChildRow {
    /// The child has said that it is one; until then the parent has only asked it to be.
    pub attached: bool,
    /// What it feeds.
    pub feeds: Vec<(String, i64)>,
}

/// What all children feed together.
pub type Sums = BTreeMap<String, i128>;

impl Rules for BySchema<'_> {
    fn follow(&self, draft: &mut Draft<'_>) -> Result<(), Stop> {
        // A message sent by hand changes nothing.
        let Some(kind) = draft.kind else { return Ok(()) };
        let Some(after) = draft.document.take() else {
            return Ok(());
        };
        let before = draft.before.map(|bytes| parse(draft.position, bytes)).transpose()?;
        draft.schema = Some(SchemaMark {
            version: self.0.own.version,
            revision: self.0.revision,
        });
        let Some(bytes) = after else {
            draft.document = Some(None);
            return self.send(draft, kind, before.as_ref(), None);
        };
        let mut document = parse(draft.position, &bytes)?;
        let fields = document.len();
        if draft.depth == 0 {
            // A message's document has been judged when it was received.
            let key = draft.position.parts().1.unwrap_or("");
            let taken = self.0.take_children(document, key, draft.id);
            let (rest, children) = taken.map_err(|found| violated(draft.position, &found))?;
            let judged = self.0.own.schema.validate(rest);
            document = judged.map_err(|found| violated(draft.position, &found))?;
            for child in children {
                let rest = child_rest(&child.relation, &child.key);
                if draft.row(RowKind::Relation, &rest)?.is_none() {
                    draft.set_row(RowKind::Relation, &rest, Some(codec::encode(&ChildRow::default())));
                }
                let to = Position::new(&child.service, &child.key);
                let document = child.document;
                draft.send_derived(to, Body::Put { document });
            }
        }
        let is_as_written = draft.depth > 0 || document.len() == fields && self.0.own.schema.children.is_empty();
        let own = if is_as_written {
            bytes.clone()
        } else {
            document.encode_at(draft.level)
        };
        let limit = self.0.own.schema.limits.document_bytes;
        if own.len() > limit {
            let (position, length) = (draft.position, own.len());
            let text = format!("{position} would have {length} bytes; its schema allows {limit}");
            return draft.refuse(Code::TooLarge, text);
        }
        draft.document = Some(Some(own));
        if self.may_move_timers(before.as_ref(), &document, draft.revision) {
            schedule::follow(&self.0.own.schema, &document, draft)?;
        }
        self.send(draft, kind, before.as_ref(), Some(&document))
    }

    fn receive(&self, from: &Position, body: &Body, draft: &mut Draft<'_>) -> Result<(), Stop> {
        let (service, key) = (from.parts().0, from.parts().1.unwrap_or(""));
        draft.kind = Some(match body {
            Body::Put { .. } => ChangeKind::Put,
            Body::Delete => ChangeKind::Delete,
            _ => ChangeKind::Patch,
        });
        match body {
            Body::Attach { relation, values } => self.attach(from, values, relation.is_none(), draft),
            Body::Leave { .. } => self.leave(from, draft),
            Body::Refused { action, reason, .. } => self.refused(from, action, reason, draft),
            Body::Put { .. } | Body::Merge { .. } | Body::Delete | Body::Detach { .. } | Body::Call { .. } => {
                let before = draft.before.map(|bytes| parse(draft.position, bytes)).transpose()?;
                match self.0.own.schema.receive(service, key, body, before.as_ref()) {
                    Verdict::Nothing => {}
                    Verdict::Write(document) => draft.document = Some(Some(document)),
                    Verdict::Delete => draft.document = Some(None),
                    Verdict::Refused(why) => return draft.refuse(Code::NotAccepted, why),
                }
                Ok(())
            }
            Body::Reserve { .. }
            | Body::Confirm { .. }
            | Body::Cancel { .. }
            | Body::Decided { .. }
            | Body::Settlement(_)
            | Body::Reply { .. }
            | Body::Timer { .. }
            | Body::Ask { .. }
            | Body::Answer { .. }
            | Body::Withdrawn { .. }
            | Body::ReplyTo { .. }
            | Body::Retract { .. }
            | Body::Cancelled { .. } => receive_plainly(body, draft),
        }
    }

    fn parks(&self, to: &Position, body: &Body) -> bool {
        let (schema, service) = (&self.0.own.schema, to.parts().0);
        if schema.awaits_answer(service, body.action()) {
            return true;
        }
        if let Body::Call { action, .. } = body
            && schema.compensation(service, action).is_some()
        {
            return true;
        }
        let asks = matches!(
            body,
            Body::Put { .. } | Body::Merge { .. } | Body::Delete | Body::Detach { .. } | Body::Call { .. }
        );
        asks && self.0.own.schema.refusal_of(to.parts().0, body.action()).1
    }

    fn ruleset(&self) -> Option<&Ruleset> {
        Some(self.0)
    }
}

impl BySchema<'_> {
    /// Whether the schema's timers can differ from those that the entity has.
    fn may_move_timers(&self, before: Option<&Document>, after: &Document, revision: u64) -> bool {
        self.0.own.schema.timers().any(|rule| {
            let Some(before) = before.filter(|_| revision == self.0.revision) else {
                return true;
            };
            rule.field
                .as_ref()
                .is_some_and(|field| before.field(field) != after.field(field))
        })
    }

    /// Records what follows from a change.
    fn send(
        &self,
        draft: &mut Draft<'_>,
        kind: ChangeKind,
        before: Option<&Document>,
        after: Option<&Document>,
    ) -> Result<(), Stop> {
        let change = Transition { kind, before, after };
        if draft.reinstates.is_some() {
            let is_known = draft.revision == self.0.revision;
            for send in self.0.relinks(&change, is_known) {
                draft.send_derived(Position::new(&send.service, &send.key), send.body);
            }
            index::follow(&self.0.own.schema, is_known, before, after, draft);
            return Ok(());
        }
        let earlier = draft.sends.len();
        if draft.context.is_relinking {
            return self.record(draft, &change, true).map(drop);
        }
        let has_children = self.record(draft, &change, false)?;
        if has_children
            && draft.level.pages_broadcasts()
            && (draft.sends.len() > crate::knobs::unpaged_sends_max()
                || broadcast::is_pending(draft.position, None, draft.state)?
                || outcome(outbox::check_bounds(draft, draft.state))?.is_err())
        {
            draft.sends.truncate(earlier);
            self.record(draft, &change, true)?;
        }
        Ok(())
    }

    /// Returns whether any message is for a child. With `in_pages`, those become broadcasts.
    fn record(&self, draft: &mut Draft<'_>, change: &Transition<'_>, in_pages: bool) -> Result<bool, Stop> {
        let mut has_children = false;
        let mut children = |relation: &str| {
            let keys = child_keys(draft, relation, if in_pages { 0 } else { SENDS_MAX })?;
            has_children |= !keys.is_empty();
            // No entity has the empty key, so it can stand for all children.
            Ok::<_, Stop>(if in_pages {
                vec![String::new(); keys.len().max(usize::from(draft.context.is_relinking))]
            } else {
                keys
            })
        };
        let is_known = draft.revision == self.0.revision;
        let sends = match self.0.consequences(change, is_known, &mut children)? {
            Ok(sends) => sends,
            Err(Hindrance::TooLarge { action, bytes }) => {
                let text = format!(
                    "the action `{action}` of {} would bring along {bytes} bytes, too many",
                    draft.position
                );
                return draft.refuse(Code::TooLarge, text);
            }
            Err(Hindrance::HasChildren(has)) => {
                let keys = child_keys(draft, &has.relation, SENDS_MAX)?;
                let count = match keys.len() {
                    0 => {
                        let text = format!(
                            "{} may have children in `{}`: the cluster is still linking them, so retry later",
                            draft.position, has.relation
                        );
                        return draft.refuse(Code::HasChildren, text);
                    }
                    count if count > SENDS_MAX && draft.level.pages_broadcasts() => {
                        format!("over {SENDS_MAX}")
                    }
                    count => count.to_string(),
                };
                let text = format!(
                    "{} has {} in `{}`, such as {}/{}, and its schema does not let it leave them behind",
                    draft.position, count, has.relation, has.service, keys[0]
                );
                return draft.refuse(Code::HasChildren, text);
            }
        };
        for send in sends {
            let to = Position::new(&send.service, &send.key);
            draft.has_effect |= !self.0.stays_in_family(&send.service, &send.body);
            if in_pages && send.key.is_empty() {
                let relation = self.relation(&to)?.field.clone();
                draft.broadcasts.push((
                    relation,
                    Outgoing {
                        to,
                        body: send.body,
                        returns: false,
                    },
                ));
            } else {
                draft.send_derived(to, send.body);
            }
        }
        index::follow(&self.0.own.schema, is_known, change.before, change.after, draft);
        Ok(has_children)
    }

    fn relation(&self, child: &Position) -> Result<&ChildRelation, Stop> {
        let service = child.parts().0;
        let relation = self
            .0
            .own
            .schema
            .children
            .iter()
            .find(|relation| relation.service == service);
        relation.ok_or_else(|| {
            let text = format!("{} has no children in {service}", self.0.own.schema.service);
            Stop::Refused(WireError::new(Code::NotAccepted, text))
        })
    }

    fn attach(
        &self,
        child: &Position,
        values: &[(String, i64)],
        is_relink: bool,
        draft: &mut Draft<'_>,
    ) -> Result<(), Stop> {
        let relation = self.relation(child)?;
        let known = child_row(draft, relation, child)?.unwrap_or_default();
        let row = ChildRow {
            attached: true,
            feeds: values.to_vec(),
        };
        feed(draft, &known.feeds, &row.feeds)?;
        set_child_row(draft, relation, child, Some(&row));
        if is_relink {
            draft.links_old_child = draft.context.is_relinking;
            return Ok(());
        }
        if draft.before.is_none() && draft.version > 0 {
            // It came after its parent was deleted.
            draft.send(child.clone(), self.0.farewell(relation));
        }
        let acts = self
            .0
            .own
            .schema
            .actions
            .iter()
            .any(|action| action.on.contains(&ChangeKind::Attach));
        if let Some(bytes) = draft.before.filter(|_| acts && !known.attached) {
            let bodies = self.0.on_attach(relation, &parse(draft.position, bytes)?);
            for body in bodies.or_else(|bytes| {
                draft.refuse(
                    Code::TooLarge,
                    format!("the actions on `attach` would send {bytes} bytes"),
                )
            })? {
                draft.send(child.clone(), body);
            }
        }
        Ok(())
    }

    fn leave(&self, child: &Position, draft: &mut Draft<'_>) -> Result<(), Stop> {
        let relation = self.relation(child)?;
        unlink(&relation.field, child.parts().1.unwrap_or(""), draft)
    }

    /// A message was refused. A child that did not become one is none; and a field may say so.
    fn refused(&self, by: &Position, action: &str, reason: &str, draft: &mut Draft<'_>) -> Result<(), Stop> {
        let (service, key) = (by.parts().0, by.parts().1.unwrap_or(""));
        let schema = &self.0.own.schema;
        let relation = schema.children.iter().find(|relation| relation.service == service);
        if let ("put", Some(relation)) = (action, relation)
            && child_row(draft, relation, by)?.is_some_and(|row| !row.attached)
        {
            set_child_row(draft, relation, by, None);
        }
        let (Some(field), Some(bytes)) = (schema.refusal_of(service, action).0, draft.before) else {
            return Ok(());
        };
        let before = parse(draft.position, bytes)?;
        let text = accept::mark_text(service, key, reason);
        if let Some(after) = schema.marked(field, &text, &before) {
            draft.document = Some(Some(after.encode_at(draft.level)));
        }
        Ok(())
    }
}

/// What the children of an entity feed together; sums of zero are left out.
pub fn aggregates(position: &Position, state: &dyn State) -> Result<Vec<(String, i64)>, StateError> {
    let row = row_key(position, RowKind::Relation, &[]);
    let sums: Sums = read_row(&row, state)?.unwrap_or_default();
    let shown = |sum: i128| i64::try_from(sum).unwrap_or(if sum < 0 { i64::MIN } else { i64::MAX });
    Ok(sums.into_iter().map(|(name, sum)| (name, shown(sum))).collect())
}

/// Children of an entity in one relation, in key order, beginning behind `after`.
pub fn children(
    position: &Position,
    relation: &str,
    after: &str,
    limit: usize,
    state: &dyn State,
) -> Result<Vec<(String, ChildRow)>, StateError> {
    let prefix = row_key(position, RowKind::Relation, &child_rest(relation, ""));
    let start = row_key(position, RowKind::Relation, &child_rest(relation, after));
    let end = row_key(position, RowKind::Relation, &[relation.as_bytes(), &[1]].concat());
    let (mut found, mut bad) = (Vec::new(), None);
    state.scan(&start, &end, &mut |row, value| {
        let key = String::from_utf8_lossy(&row[prefix.len()..]).into_owned();
        if key.as_str() <= after {
            return ControlFlow::Continue(());
        }
        match codec::decode(value) {
            Ok(child) => found.push((key, child)),
            Err(error) => bad = Some(StateError::Malformed(format!("row {}: {error}", row.escape_ascii()))),
        }
        if bad.is_some() || found.len() >= limit {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    })?;
    bad.map_or(Ok(found), Err)
}

/// The rest of a child's row.
pub fn child_rest(relation: &str, key: &str) -> Vec<u8> {
    [relation.as_bytes(), &[0], key.as_bytes()].concat()
}

/// The children's keys, up to one more than `limit`.
fn child_keys(draft: &Draft<'_>, relation: &str, limit: usize) -> Result<Vec<String>, Stop> {
    let prefix = child_rest(relation, "");
    let mut keys = Vec::new();
    draft.scan(RowKind::Relation, &prefix, &mut |rest, _| {
        keys.push(String::from_utf8_lossy(&rest[prefix.len()..]).into_owned());
        match draft.level.exceeds(keys.len(), limit) {
            false => ControlFlow::Continue(()),
            true => ControlFlow::Break(()),
        }
    })?;
    Ok(keys)
}

fn child_row(draft: &Draft<'_>, relation: &ChildRelation, child: &Position) -> Result<Option<ChildRow>, Stop> {
    let rest = child_rest(&relation.field, child.parts().1.unwrap_or(""));
    draft
        .row(RowKind::Relation, &rest)?
        .map(|value| decode(&value))
        .transpose()
}

fn set_child_row(draft: &mut Draft<'_>, relation: &ChildRelation, child: &Position, row: Option<&ChildRow>) {
    let rest = child_rest(&relation.field, child.parts().1.unwrap_or(""));
    draft.set_row(RowKind::Relation, &rest, row.map(codec::encode));
}

/// Drops a child's row and its share of the aggregates.
pub(crate) fn unlink(relation: &str, key: &str, draft: &mut Draft<'_>) -> Result<(), Stop> {
    let rest = child_rest(relation, key);
    if let Some(row) = draft.row(RowKind::Relation, &rest)? {
        feed(draft, &decode::<ChildRow>(&row)?.feeds, &[])?;
        draft.set_row(RowKind::Relation, &rest, None);
    }
    Ok(())
}

/// Takes what a child fed out of the sums, and what it feeds now in.
fn feed(draft: &mut Draft<'_>, old: &[(String, i64)], new: &[(String, i64)]) -> Result<(), Stop> {
    if old == new {
        return Ok(());
    }
    let mut sums: Sums = match draft.row(RowKind::Relation, &[])? {
        Some(value) => decode(&value)?,
        None => Sums::new(),
    };
    for (name, amount) in old {
        *sums.entry(name.clone()).or_default() -= i128::from(*amount);
    }
    for (name, amount) in new {
        *sums.entry(name.clone()).or_default() += i128::from(*amount);
    }
    sums.retain(|_, sum| *sum != 0);
    let value = (!sums.is_empty()).then(|| codec::encode(&sums));
    draft.set_row(RowKind::Relation, &[], value);
    Ok(())
}

fn decode<T: serde::de::DeserializeOwned>(value: &[u8]) -> Result<T, Stop> {
    codec::decode(value).map_err(|error| Stop::Unreadable(StateError::Malformed(format!("a relation row: {error}"))))
}

pub(crate) fn parse<'d>(position: &Position, bytes: &'d Bytes) -> Result<Document<'d>, Stop> {
    Document::parse(bytes).map_err(|why| Stop::Refused(WireError::new(Code::BadDocument, format!("{position}: {why}"))))
}

fn violated(position: &Position, found: &[Violation]) -> Stop {
    let (service, key) = (position.parts().0, position.parts().1.unwrap_or(""));
    Stop::Refused(WireError::new(
        Code::AgainstSchema,
        format!("{service}/{key}: {}", tell(found)),
    ))
}
