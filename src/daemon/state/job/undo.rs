//! Reads one entity's versions, oldest first, and undoes the selected ones.
use std::collections::BTreeSet;

use bytes::Bytes;

use super::scan::{Outboxes, outboxes};
use super::{Step, refused};
use crate::budget::Budgeted;
use crate::entity::document::subject::Subject;
use crate::entity::handlers::arrival;
use crate::entity::schemas::schema;
use crate::entity::timers::schedule::{self, NamedTimer};
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::{Lasts, outcome};
use crate::entity::write::reinstate::{self, Target};
use crate::history::chain::{Chain, Link};
use crate::history::events;
use crate::history::row::Replaced;
use crate::rows::{State, StateError};
use isx_protocol::change::How;
use isx_protocol::codec;
use isx_protocol::error::Code;
use isx_protocol::history::{Event, EventSource, Revision};
use isx_protocol::job::{Examined, Fact, Item, Judged, SKEW_MS, Selected, Selector, Verdict};
use isx_protocol::key::{Position, check_entity_key};
use isx_protocol::outcome::BROADCAST_SESSION;
use isx_protocol::schema::{Document, document};

/// With more changed fields than this, an entity goes back only as a whole.
const FIELDS_MAX: usize = 256;
/// Further times at which a parent has sent messages extend the last window.
const WINDOWS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;
/// Times to live that end closer together than this are the same. Unit: ms.
const EXPIRY_TOLERANCE_MS: u64 = 1_000;
const ERASED: &str = "its history of that time was erased or trimmed";

/// The result of reading, or the answer if reading cannot end now.
type Reading<T> = Result<Result<T, Judged>, StateError>;

fn incomplete<T>() -> Reading<T> {
    Ok(Err(Judged::done(Verdict::Incomplete, ERASED)))
}

impl Step<'_> {
    pub(super) fn undo(
        &mut self,
        selected: &Selected,
        item: &Item,
        subject: &mut Subject,
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) -> Result<Judged, StateError> {
        let entity = subject.position.clone();
        let chain = Chain::new(&entity, subject.head.clone(), state);
        let is_gone = !chain.head.exists && chain.head.version > 0;
        let stays = |judged: Judged| {
            Ok(judged.with_fact(Fact {
                is_gone,
                ..Fact::default()
            }))
        };
        let revert = match &selected.selector {
            Selector::Versions(revert) if entity.parts() == (&revert.service, Some(&revert.key)) => Some(revert),
            _ => None,
        };
        let is_forced = matches!(&selected.selector, Selector::Versions(revert) if revert.is_forced);
        let seen = match self.examine(selected, revert.map(|revert| revert.to), item, &chain)? {
            Ok(seen) => seen,
            Err(judged) => return stays(judged),
        };
        let stays = |judged: Judged| {
            Ok(judged.with_fact(Fact {
                is_gone,
                is_skipped: true,
                windows: seen.windows.clone(),
                ..Fact::default()
            }))
        };
        let done = |verdict, is_gone| {
            Ok(Judged::done(verdict, "").with_fact(Fact {
                is_gone,
                windows: seen.windows.clone(),
                ..Fact::default()
            }))
        };
        if let Some(verdict) = chain.head.lineage.verdict_of(self.batch.started_ms) {
            return done(verdict, is_gone);
        } else if let Some(wanted) = revert
            .and_then(|revert| revert.if_version)
            .filter(|wanted| *wanted != chain.head.version)
        {
            return stays(Judged::done(
                Verdict::ChangedSince,
                format!("it is at version {}, not {wanted}", chain.head.version),
            ));
        } else if seen.first == 0 {
            return stays(Judged::done(revert.map(|_| Verdict::Same), ""));
        } else if seen.has_skipped_parent {
            return stays(Judged::done(
                Verdict::ChangedSince,
                "its parent is skipped, and has changed it before",
            ));
        } else if seen.effect > 0 && !is_forced {
            return stays(Judged::done(
                Verdict::SideEffects,
                format!("it {}", reinstate::had_effect(seen.effect)),
            ));
        }
        let mut target = match self.target(&seen, &chain, context.wall_ms, state)? {
            Ok(Some(target)) => target,
            Ok(None) => return done(Verdict::Same, is_gone),
            Err(judged) => return stays(judged),
        };
        target.is_forced = is_forced;
        if let Some(judged) = self.family_obstacle(&seen, &target, item, subject, state)? {
            return stays(judged);
        } else if arrival::delay(&self.write, &entity, context, self.rules, state)?.is_some() {
            return Ok(Judged::Later);
        }
        let (verdict, how) = match (subject.head.exists, &target.document) {
            (_, None) => (Verdict::Deleted, How::Delete),
            (false, _) => (Verdict::Created, How::Put),
            (true, _) => (Verdict::Changed, How::Put),
        };
        let mut draft = subject.draft(context, 0, state);
        let drafted = arrival::check_direct(&self.write.change, self.rules)
            .and_then(|()| reinstate::draft(target, &subject.head.lineage, self.rules, &mut draft));
        match outcome(drafted)? {
            Ok(()) => {}
            Err(error) if error.code == Code::ConditionFailed => {
                return stays(Judged::done(Verdict::SideEffects, error.text));
            }
            Err(error) => return stays(refused(error)),
        }
        let decided = draft.decided();
        if delta.history.is_on {
            delta
                .history
                .describe(events::event(delta.history.request(self.batch.id), "undo", None));
        }
        subject.commit(decided, how, Some(self.batch.id), context, state, delta)?;
        crate::entity::handlers::cancel::callbacks_of(subject, context, self.rules, state, delta)?;
        done(verdict, verdict == Verdict::Deleted)
    }

    fn link(&mut self, chain: &Chain<'_>, version: u64) -> Result<Option<Link>, StateError> {
        let link = chain.link(version)?;
        self.note_read(
            link.as_ref()
                .and_then(|link| link.replaced.revision.document.as_ref())
                .map_or(0, Bytes::len),
        );
        Ok(link)
    }

    /// The first version to read, or `None` if the entity has not changed in the selected time.
    fn start(&mut self, selected: &Selected, target: Option<u64>, chain: &Chain<'_>) -> Reading<Option<u64>> {
        let head = &chain.head;
        let oldest = match target {
            Some(target) if target >= head.version => return Ok(Ok(None)),
            Some(target) => chain.oldest(target, |link| link.replaced.revision.version >= target)?,
            None => chain.oldest(0, |link| link.wall_ms + SKEW_MS >= selected.since_ms)?,
        };
        let (version, updated_ms) = match &oldest {
            Some((_, link)) => (link.replaced.revision.version, link.replaced.revision.updated_ms),
            None => (head.version, head.updated_ms),
        };
        match target.map_or(version > 0 && updated_ms >= selected.since_ms, |target| {
            target != version
        }) {
            true => incomplete(),
            false => Ok(Ok(oldest.map(|(version, _)| version))),
        }
    }

    /// Adds the versions that the item has not seen yet. A revert selects all after its `target`.
    fn examine(
        &mut self,
        selected: &Selected,
        target: Option<u64>,
        item: &Item,
        chain: &Chain<'_>,
    ) -> Reading<Examined> {
        let mut seen = match &item.examined {
            Some(seen) => (**seen).clone(),
            None => match self.start(selected, target, chain)? {
                Ok(Some(next)) => Examined {
                    next,
                    ..Examined::default()
                },
                other => return Ok(other.map(|_| Examined::default())),
            },
        };
        let (head, mut following) = (Replaced::of(&chain.head).revision, None);
        while seen.next <= head.version {
            let Some(link) = following
                .take()
                .map_or_else(|| self.link(chain, seen.next), |link| Ok(Some(link)))?
            else {
                return incomplete();
            };
            let (event, version) = (&link.event, seen.next);
            if matches!(event.source, EventSource::Request { id, .. } if id == self.batch.id) {
                break;
            }
            let sent_ms = event.queued_ms.unwrap_or(link.wall_ms);
            let parent = event
                .cascaded_from()
                .filter(|from| self.is_parent(from) && target.is_none() && sent_ms + SKEW_MS >= selected.since_ms);
            if let Some(parent) = parent.filter(|parent| item.fact(parent).is_none()) {
                return Ok(Err(Judged::Continue(Box::new(seen), vec![parent.clone()])));
            }
            let is_in_window = |fact: &Fact| {
                fact.windows
                    .iter()
                    .any(|window| (window.0..=window.1).contains(&sent_ms))
            };
            // An expiry, and a child's refusal, follow from the version before them.
            let is_sequel = seen.first > 0
                && seen.foreign.is_none()
                && (event.source == EventSource::Expiry || event.action == "refused" && !has_effect(&link));
            let cause = parent
                .and_then(|parent| item.fact(parent))
                .filter(|fact| is_in_window(fact));
            seen.has_skipped_parent |= seen.first == 0 && cause.is_some_and(|fact| fact.is_skipped);
            let is_selected = target.is_some()
                || is_sequel
                || cause.is_some_and(|fact| !fact.is_skipped)
                || self.matches(selected, &link);
            following = if version < head.version {
                self.link(chain, version + 1)?
            } else {
                None
            };
            let after = match &following {
                Some(next) => &next.replaced.revision,
                None if version == head.version => &head,
                None => return incomplete(),
            };
            match is_selected {
                true => add_selected(&mut seen, &link, after),
                // What a parent does to a new child is no reason to keep that child.
                false if seen.first == 0 || seen.is_created && parent.is_some() && !has_effect(&link) => {}
                false => add_foreign(&mut seen, &link, after),
            }
            if seen.first > 0 && seen.timers == 0 && timers_before(&link).is_some() {
                seen.timers = version;
            }
            seen.next += 1;
            if self.has_read_enough() && seen.next <= head.version {
                return Ok(Err(Judged::Continue(Box::new(seen), Vec::new())));
            }
        }
        Ok(Ok(seen))
    }

    fn is_parent(&self, sender: &Position) -> bool {
        self.rules
            .schema()
            .is_some_and(|schema| schema.parent_field(sender.parts().0).is_some())
    }

    fn matches(&self, selected: &Selected, link: &Link) -> bool {
        selected.applies_to(&self.write.service)
            && match (&selected.selector, &link.event.source) {
                (Selector::User(name), _) => {
                    link.event.user() == Some(name) && (selected.since_ms..=selected.until_ms).contains(&link.wall_ms)
                }
                (Selector::Job(job, _), EventSource::Request { id, .. }) => id == job,
                _ => false,
            }
    }

    /// The state to go back to, or `None` if the entity has it already.
    fn target(
        &mut self,
        seen: &Examined,
        chain: &Chain<'_>,
        now_ms: u64,
        state: &dyn State,
    ) -> Reading<Option<Target>> {
        let Some(first) = self.link(chain, seen.first)? else {
            return incomplete();
        };
        let (earlier, head) = (&first.replaced.revision, Replaced::of(&chain.head).revision);
        let is_by_field = seen.foreign.is_some() && !seen.is_whole && head.exists;
        let document = match is_by_field {
            true => match self.restore_fields(seen, chain)? {
                Ok(document) => Some(document),
                Err(judged) => return Ok(Err(judged)),
            },
            false => earlier.document.clone(),
        };
        // A write of the earlier document adds the defaults of today's schema.
        let rewritten = document
            .as_ref()
            .and_then(|json| self.rules.schema()?.with_defaults(json));
        let has_document = [&document, &rewritten]
            .into_iter()
            .flatten()
            .any(|json| head.document.as_ref().is_some_and(|own| is_same(own, json)))
            || !head.exists && document.is_none();
        let lacks_amounts = document.is_some()
            && chain
                .head
                .lineage
                .spent
                .iter()
                .any(|(delete, ..)| *delete > earlier.version);
        let mut timers = self.link(chain, seen.timers)?.and_then(|link| timers_before(&link));
        let live = match timers {
            Some(_) => schedule::list(chain.entity(), state)?,
            None => Vec::new(),
        };
        let lacks = |these: &[NamedTimer], those: &[NamedTimer]| {
            those
                .iter()
                .any(|one| !one.is_declared && these.iter().all(|other| other.timer != one.timer))
        };
        let has_other_timers = document.is_some()
            && !is_by_field
            && timers
                .as_ref()
                .is_some_and(|saved| lacks(&live, saved) || seen.foreign.is_none() && lacks(saved, &live));
        if has_document && (is_by_field || has_same_expiry(earlier, &head)) && !lacks_amounts && !has_other_timers {
            return Ok(Ok(None));
        }
        if let Some(why) = if is_by_field { &seen.conflict } else { &seen.foreign } {
            return Ok(Err(Judged::done(Verdict::ChangedSince, why)));
        }
        let Some(lasts) = (if is_by_field {
            Some(Lasts::AsBefore)
        } else {
            reinstate::lasts_until(earlier.expires_ms, now_ms)
        }) else {
            return Ok(Err(Judged::done(Verdict::Expired, "its earlier document has expired")));
        };
        if let Some(timers) = timers.as_mut().filter(|_| is_by_field) {
            timers.retain(|named| named.is_declared);
            timers.extend(live.into_iter().filter(|named| !named.is_declared));
        }
        // A delete below feature level 4 has left its amounts only in its history row.
        let confirmed = self
            .link(chain, seen.delete)?
            .and_then(|link| link.replaced.removed)
            .map(|removed| removed.spent)
            .unwrap_or_default();
        let fired_before_ms = if first.reversal.is_none() { first.wall_ms } else { 0 };
        Ok(Ok(Some(Target {
            version: earlier.version,
            document,
            lasts,
            timers,
            fired_before_ms,
            confirmed,
            is_forced: false,
        })))
    }

    /// The current document, with each field as it was before the first selected version that changed it.
    fn restore_fields(&mut self, seen: &Examined, chain: &Chain<'_>) -> Reading<Bytes> {
        let mut document = parse(Some(&chain.head.document));
        for version in BTreeSet::from_iter(seen.fields.values().copied()) {
            let Some(link) = self.link(chain, version)? else {
                return incomplete();
            };
            let earlier = parse(link.replaced.revision.document.as_ref());
            for (name, _) in seen.fields.iter().filter(|(_, first)| **first == version) {
                match earlier.field(name) {
                    Some(value) => document.set(name, value.to_owned()),
                    None => drop(document.remove(name)),
                }
            }
        }
        Ok(Ok(document.encode()))
    }

    /// No message to a child may be under way, no child may lose its parent, and none may join a deleted one.
    fn family_obstacle(
        &mut self,
        seen: &Examined,
        target: &Target,
        item: &Item,
        subject: &Subject,
        state: &dyn State,
    ) -> Result<Option<Judged>, StateError> {
        let (Some(schema), entity) = (self.rules.schema(), &subject.position) else {
            return Ok(None);
        };
        if let Some(&(_, sent_by_ms)) = seen.windows.last() {
            let rows = Budgeted::share(state, 16);
            let found = outboxes(
                (entity, &entity.successor()),
                schema,
                (sent_by_ms, false),
                &|| rows.is_spent(),
                &rows,
            )?;
            if matches!(found, Outboxes::Waiting(_, is_held) if is_held || !self.batch.is_dry_run) {
                return Ok(Some(Judged::done(
                    Verdict::Pending,
                    "its messages to its children have not arrived; repeat the undo when they have",
                )));
            }
        }
        // In a dry run the children have not left yet.
        for relation in schema
            .children
            .iter()
            .filter(|_| target.document.is_none() && !self.batch.is_dry_run)
        {
            if !schema::children(entity, &relation.field, "", 1, state)?.is_empty() {
                return Ok(Some(Judged::done(
                    Verdict::ChangedSince,
                    format!("it has children in `{}` that stay", relation.field),
                )));
            }
        }
        let now = schema.parents_of(&parse(subject.head.exists.then_some(&subject.head.document)));
        let joined = schema
            .parents_of(&parse(target.document.as_ref()))
            .into_iter()
            .filter(|parent| !now.contains(parent) && check_entity_key(&parent.2).is_ok());
        for parent in joined.map(|(_, service, key)| Position::new(&service, &key)) {
            match item.fact(&parent) {
                None => return Ok(Some(Judged::Continue(Box::new(seen.clone()), vec![parent]))),
                Some(fact) if fact.is_gone => {
                    return Ok(Some(Judged::done(
                        Verdict::Refused,
                        format!("its parent {parent} is deleted"),
                    )));
                }
                Some(_) => {}
            }
        }
        Ok(None)
    }
}

fn add_selected(seen: &mut Examined, link: &Link, after: &Revision) {
    let (event, before, version) = (&link.event, &link.replaced.revision, seen.next);
    if seen.first == 0 {
        (seen.first, seen.is_created) = (version, !before.exists);
    }
    if seen.effect == 0 && has_effect(link) {
        seen.effect = version;
    }
    if seen.delete == 0 && !after.exists {
        seen.delete = version;
    }
    seen.is_whole |= before.exists != after.exists
        || !has_same_expiry(before, after)
        || !event.timers.is_empty()
        || ["undo", "restore"].contains(&event.action.as_str()) && timers_before(link).is_some();
    for name in if seen.is_whole {
        Vec::new()
    } else {
        changed_fields(before, after)
    } {
        seen.is_whole |= name.len() > NAME_BYTES_MAX || seen.fields.len() >= FIELDS_MAX;
        if !seen.is_whole {
            seen.fields.entry(name).or_insert(version);
        }
    }
    if sends_to_children(event) {
        // A broadcast reaches its last children later.
        let is_paged = event.sent.iter().any(|sent| sent.session == BROADCAST_SESSION)
            || event.sent.len() < event.sent_total as usize;
        let (end_ms, is_full) = (
            if is_paged { u64::MAX } else { link.wall_ms },
            seen.windows.len() >= WINDOWS_MAX,
        );
        match seen.windows.last_mut() {
            Some(last) if is_full || last.1 >= link.wall_ms => last.1 = last.1.max(end_ms),
            _ => seen.windows.push((link.wall_ms, end_ms)),
        }
    }
}

fn add_foreign(seen: &mut Examined, link: &Link, after: &Revision) {
    let (event, before, version) = (&link.event, &link.replaced.revision, seen.next);
    let describe = || match &event.source {
        EventSource::Request { user: Some(user), .. } => {
            format!("version {version}: {:.100} by {user:.100}", event.action)
        }
        EventSource::Message { from, .. } => format!("version {version}: {:.100} from {from}", event.action),
        _ => format!("version {version}: {:.100}", event.action),
    };
    seen.foreign.get_or_insert_with(describe);
    if !seen.is_whole
        && seen.conflict.is_none()
        && (before.exists != after.exists
            || changed_fields(before, after)
                .iter()
                .any(|name| seen.fields.contains_key(name)))
    {
        seen.conflict = Some(describe());
    }
    if let Some(open) = seen
        .windows
        .last_mut()
        .filter(|window| window.1 == u64::MAX && sends_to_children(event))
    {
        open.1 = link.wall_ms.saturating_sub(1).max(open.0);
    }
}

fn sends_to_children(event: &Event) -> bool {
    event
        .sent
        .iter()
        .any(|sent| !["attach", "leave"].contains(&sent.action.as_str()))
}

/// A version from below feature level 4 has no record of that, so each message but a cascade counts.
fn has_effect(link: &Link) -> bool {
    let is_cascade = |action: &str| ["put", "delete", "detach", "attach", "leave"].contains(&action);
    let event = &link.event;
    link.reversal.as_ref().map_or_else(
        || {
            let is_received = match event.source {
                EventSource::Message { .. } => !is_cascade(&event.action),
                ref source => matches!(source, EventSource::Timer { .. }),
            };
            is_received
                || event.is_handler
                || event.side_effects != Default::default()
                || !event.timers.is_empty()
                || event.sent.iter().any(|sent| !is_cascade(&sent.action))
        },
        |reversal| reversal.has_effect,
    )
}

fn timers_before(link: &Link) -> Option<Vec<NamedTimer>> {
    match &link.reversal {
        Some(reversal) => reversal.timers.clone(),
        None => codec::decode(link.replaced.removed.as_ref()?.timers.as_ref()?).ok(),
    }
}

fn parse(json: Option<&Bytes>) -> Document<'_> {
    json.and_then(|json| Document::parse(json).ok())
        .unwrap_or_else(Document::empty)
}

fn is_same(one: &Bytes, other: &Bytes) -> bool {
    one == other || parse(Some(one)).is_same(&parse(Some(other)))
}

fn has_same_expiry(one: &Revision, other: &Revision) -> bool {
    match (one.expires_ms, other.expires_ms) {
        (Some(one), Some(other)) => one.abs_diff(other) < EXPIRY_TOLERANCE_MS,
        (one, other) => one == other,
    }
}

fn changed_fields(before: &Revision, after: &Revision) -> Vec<String> {
    let (before, after) = (parse(before.document.as_ref()), parse(after.document.as_ref()));
    let changed = before
        .fields()
        .filter(|(name, old)| !after.field(name).is_some_and(|new| document::same(old, new)));
    let added = after.fields().filter(|(name, _)| before.field(name).is_none());
    Vec::from_iter(changed.chain(added).map(|(name, _)| name.to_owned()))
}
