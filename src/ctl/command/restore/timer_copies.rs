//! Finds the schemas' actions that would copy a restored time into the field of another entity's timer.
//!
//! A restore marks the timers of the entity that it writes as fired. An action's write is an ordinary one, which sets a timer anew.
use std::collections::BTreeMap;

use isx_protocol::schema::action::Transition;
use isx_protocol::schema::{Action, ChangeKind, Document, Does, Schema};
use isx_protocol::units::parse_instant;

use super::actions::Actions;
use crate::error::CtlError;
use crate::link::statuses::clock_ahead_ms;
use crate::render::text::now_ms;

/// Actions cannot form a longer chain of messages.
const DEPTH_MAX: usize = 16;
/// A timer that is due within this time could fire before a child's second write has corrected it.
const DUE_SOON_MS: u64 = 3_600_000;

/// A field that an action copies.
#[derive(Debug, PartialEq)]
struct FieldCopy<'s> {
    /// The sender's field.
    source: &'s str,
    /// The receiver's service and field.
    service: &'s str,
    field: &'s str,
}

impl Actions<'_> {
    /// Why writing `target` over `current` could fire a timer a second time. Timers before `fired_ms` count as fired.
    pub(crate) async fn repeated_timer(
        &self,
        (service, key): (&str, &str),
        current: Option<&[u8]>,
        target: &[u8],
        fired_ms: u64,
    ) -> Result<Option<String>, CtlError> {
        let (Some(schema), Ok(target)) = (self.schemas.get(service), Document::parse(target)) else {
            return Ok(None);
        };
        let current = current.and_then(|json| Document::parse(json).ok());
        for (action, copy, timer) in self.copies_to_timers(schema, ChangeKind::Put, current.as_ref(), &target) {
            let Some(due_ms) = instant(&target, copy.source).filter(|&due_ms| due_ms < fired_ms) else {
                continue;
            };
            let receivers = match schema.child_relation(&action.to) {
                Some(_) => Vec::from_iter(
                    (self.client.children(service, key, &action.to).await?.into_iter()).map(|child| child.key),
                ),
                None => Vec::from_iter(target.text(&action.to).map(String::from)),
            };
            for receiver in receivers {
                if let Some(live) = self.client.get(copy.service, &receiver).await?
                    && Document::parse(&live.document).is_ok_and(|live| instant(&live, copy.field) != Some(due_ms))
                {
                    let receiver = format!("{}/{receiver}", copy.service);
                    return Ok(Some(format!(
                        "its action `{}` would fire the timer `{timer}` again through {receiver}; \
                         restore such entities first, or remove the action meanwhile",
                        action.name
                    )));
                }
            }
        }
        self.repeated_by_attaching(schema, current.as_ref(), &target).await
    }

    async fn repeated_by_attaching(
        &self,
        schema: &Schema,
        current: Option<&Document<'_>>,
        target: &Document<'_>,
    ) -> Result<Option<String>, CtlError> {
        for relation in &schema.parents {
            let key = target.text(&relation.field);
            let key = key.filter(|key| current.and_then(|current| current.text(&relation.field)).as_ref() != Some(key));
            let key = key.filter(|_| self.acts_on_attach(&relation.service, &schema.service));
            let Some((key, parent_schema)) = key.zip(self.schemas.get(&relation.service)) else {
                continue;
            };
            let parent = self.client.get(&relation.service, &key).await?;
            let Some(parent) = (parent.as_ref()).and_then(|parent| Document::parse(&parent.document).ok()) else {
                continue;
            };
            for (action, copy, timer) in self.copies_to_timers(parent_schema, ChangeKind::Attach, None, &parent) {
                let times = [instant(&parent, copy.source), instant(target, copy.field)];
                if copy.service == schema.service
                    && times[0] != times[1]
                    && let Some(earliest_ms) = times.into_iter().flatten().min()
                    && self.is_due_soon(earliest_ms).await
                {
                    return Ok(Some(format!(
                        "the action `{}` of {}/{key} would set the timer `{timer}` anew; remove the action meanwhile",
                        action.name, relation.service
                    )));
                }
            }
        }
        Ok(None)
    }

    /// Timers follow the cluster's clock, which can be far ahead in a test. If no node tells its time, every timer may be due.
    async fn is_due_soon(&self, due_ms: u64) -> bool {
        let ahead_ms = self.clock_ahead_ms.get_or_init(|| clock_ahead_ms(self.client)).await;
        ahead_ms.is_none_or(|ahead_ms| due_ms < now_ms() + ahead_ms + DUE_SOON_MS)
    }

    /// The actions that a change triggers, with each field that they copy towards a timer, and that timer's name.
    fn copies_to_timers<'s>(
        &'s self,
        schema: &'s Schema,
        kind: ChangeKind,
        before: Option<&Document<'_>>,
        after: &Document<'_>,
    ) -> Vec<(&'s Action, FieldCopy<'s>, &'s str)> {
        let (after, mut found) = (Some(after), Vec::new());
        for action in schema.triggered(&Transition { kind, before, after }) {
            for copy in copies(self.schemas, schema, action) {
                if let Some(timer) = timer_fed_by(self.schemas, &copy, DEPTH_MAX) {
                    found.push((action, copy, timer));
                }
            }
        }
        found
    }
}

fn instant(document: &Document<'_>, field: &str) -> Option<u64> {
    parse_instant(&document.text(field)?).ok()
}

/// The fields that an action copies itself, or through the parameters of a call that an `[[accept]]` copies.
fn copies<'s>(schemas: &'s BTreeMap<String, Schema>, sender: &'s Schema, action: &'s Action) -> Vec<FieldCopy<'s>> {
    let parent = sender.parents.iter().find(|relation| relation.field == action.to);
    let child = sender.child_relation(&action.to).map(|relation| &relation.service);
    let Some(receiver) = child
        .or(parent.map(|relation| &relation.service))
        .and_then(|name| schemas.get(name))
    else {
        return Vec::new();
    };
    let copy_of = |field: &'s String, source: &'s String| FieldCopy {
        source,
        service: &receiver.service,
        field,
    };
    match &action.does {
        Does::Set { copy, .. } => copy.iter().map(|(field, source)| copy_of(field, source)).collect(),
        Does::Call { name, copy, .. } => (receiver.accepts.iter())
            .filter(|accept| accept.call_name() == Some(name))
            .flat_map(|accept| &accept.copy)
            .filter_map(|(field, wanted)| Some(copy_of(field, &copy.iter().find(|(param, _)| param == wanted)?.1)))
            .collect(),
        Does::Delete | Does::Detach => Vec::new(),
    }
}

/// The name of a timer that fires at the copied time, in the receiver or wherever its own actions copy that time.
fn timer_fed_by<'s>(schemas: &'s BTreeMap<String, Schema>, copy: &FieldCopy<'_>, depth: usize) -> Option<&'s str> {
    let schema = schemas.get(copy.service).filter(|_| depth > 0)?;
    let own = schema.timers().find(|rule| rule.field.as_deref() == Some(copy.field));
    own.map(|rule| rule.timer.name.as_str()).or_else(|| {
        (schema.actions.iter())
            .filter(|action| action.on.contains(&ChangeKind::Patch))
            .flat_map(|action| copies(schemas, schema, action))
            .filter(|next| next.source == copy.field)
            .find_map(|next| timer_fed_by(schemas, &next, depth - 1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_followed_through_calls_to_a_grandchilds_timer() {
        let texts = [
            "service = 'tour'
             fields = { starts = { type = 'timestamp' }, printed = { type = 'timestamp' } }
             child_relation.events.service = 'event'
             action = [{ name = 'move', on = ['put'], to = 'events', call = 'move', copy = { to = 'starts', at = 'printed' } }]",
            "service = 'event'
             fields = { begins = { type = 'timestamp' }, printed = { type = 'timestamp' } }
             parent_relation.tour.service = 'tour'
             child_relation.tickets.service = 'ticket'
             accept = [{ call = 'move', copy = { begins = 'to', printed = 'at' } }]
             action = [{ name = 'follow', on = ['patch'], to = 'tickets', copy = { due = 'begins' } }]",
            "service = 'ticket'
             fields.due.type = 'timestamp'
             parent_relation.event.service = 'event'
             handler.charge = {}
             timer.charge.at = 'due'",
        ];
        let schemas = texts.map(|text| Schema::parse(text).unwrap());
        let schemas = BTreeMap::from(schemas.map(|schema| (schema.service.clone(), schema)));
        let tour = &schemas["tour"];
        let copied = copies(&schemas, tour, &tour.actions[0]);
        let fed =
            BTreeMap::from_iter((copied.iter()).map(|copy| (copy.source, timer_fed_by(&schemas, copy, DEPTH_MAX))));
        assert_eq!(fed, [("starts", Some("charge")), ("printed", None)].into());
    }
}
