//! Keeps the undo of parents and children in step.
use std::collections::BTreeSet;
use std::time::Instant;

use bytes::Bytes;

use isx_client::TimelineQuery;
use isx_protocol::history::SentMessage;
use isx_protocol::history::json::name_of;
use isx_protocol::key::Position;
use isx_protocol::schema::Document;

use super::job::Job;
use super::select::{Finding, Verdict};
use crate::command::restore::actions::Actions;
use crate::error::CtlError;
use crate::link::is_deleted;

impl Job<'_> {
    pub(super) fn actions(&self) -> Actions<'_> {
        Actions {
            client: self.client,
            schemas: &self.schemas,
            is_patient: &self.is_patient,
            clock_ahead_ms: &self.clock_ahead_ms,
        }
    }

    /// Waits until a parent's messages have arrived, and lists those that cannot be undone. It then knows when the last one was sent.
    /// Returns false if some have not arrived.
    pub(super) async fn follow_messages(
        &self,
        service: &str,
        key: &str,
        finding: &mut Finding,
    ) -> Result<bool, CtlError> {
        let entity = Position::new(service, key);
        for sent in &finding.sent {
            let child = sent.to.parts().0;
            if !self.retaining.contains(child) && self.is_for_child(service, sent) {
                let why = format!(
                    "{child} keeps no history, so `{}` from {} stays",
                    sent.action,
                    name_of(&entity)
                );
                self.report
                    .borrow_mut()
                    .skip(&Position::new(child, "*"), Verdict::Incomplete, &why);
            }
        }
        if let Some(why) = self.actions().outstanding(service, key).await? {
            self.report.borrow_mut().skip(&entity, Verdict::Pending, &why);
            return Ok(false);
        }
        if let Some(version) = finding.own_version {
            finding.last_ms = finding.last_ms.max(self.end_of(service, key, version).await?);
        }
        Ok(true)
    }

    /// The last time at which this version was the current one, by its shard's clock. Unit: ms since 1970.
    async fn end_of(&self, service: &str, key: &str, version: u64) -> Result<u64, CtlError> {
        let (mut query, mut end_ms) = (TimelineQuery::default(), u64::MAX);
        (query.limit, query.documents) = (8, false);
        loop {
            let page = self.client.timeline(service, key, query).await?;
            let later = (page.entries.iter()).filter(|entry| entry.before.is_some() && entry.id.version > version);
            end_ms = later.fold(end_ms.min(page.read_ms), |end_ms, entry| {
                end_ms.min(entry.time_ms.saturating_sub(1))
            });
            query.before = page.next.filter(|next| next.version > version);
            if query.before.is_none() {
                return Ok(end_ms);
            }
        }
    }

    /// The service and key of each child that the entity lists.
    pub(super) async fn children(&self, service: &str, key: &str) -> Result<Vec<(&str, String)>, CtlError> {
        let mut all = Vec::new();
        for relation in self
            .schemas
            .get(service)
            .into_iter()
            .flat_map(|schema| &schema.children)
        {
            let children = self.client.children(service, key, &relation.field).await?;
            all.extend(children.into_iter().map(|child| (relation.service.as_str(), child.key)));
        }
        Ok(all)
    }

    /// A child that stays with this parent. One that has left is listed until its message arrives, and the run waits for that.
    async fn remaining_child(&self, service: &str, key: &str) -> Result<Option<Position>, CtlError> {
        let deadline = Instant::now() + self.client.timeout();
        loop {
            let children = self.children(service, key).await?;
            for (child_service, child_key) in &children {
                let child = Position::new(child_service, child_key);
                if matches!(
                    self.planned.borrow().get(&child),
                    Some(Verdict::Delete | Verdict::Revert)
                ) {
                    continue;
                }
                let field = self
                    .schemas
                    .get(*child_service)
                    .and_then(|schema| schema.parent_field(service));
                let document = self
                    .client
                    .get(child_service, child_key)
                    .await?
                    .map(|child| child.document);
                if field.is_some_and(|field| text_of(document.as_ref(), &field.field).as_deref() == Some(key)) {
                    return Ok(Some(child));
                }
            }
            if children.is_empty() || self.env.only_tries() || !self.actions().pause(deadline).await {
                return Ok(None);
            }
        }
    }

    /// Whether an entity exists, and names only parents that stay as they are.
    pub(super) async fn has_other_parent(&self, service: &str, key: &str) -> Result<bool, CtlError> {
        let document = self.client.get(service, key).await?.map(|child| child.document);
        let relations = self.schemas.get(service).into_iter().flat_map(|schema| &schema.parents);
        let mut named = relations.map(|relation| {
            Some(Position::new(
                &relation.service,
                &text_of(document.as_ref(), &relation.field)?,
            ))
        });
        Ok(named.all(|parent| parent.is_some_and(|parent| !self.parents.borrow().contains_key(&parent))))
    }

    /// Whether a message changes only a child's document, which can go back with its parent.
    pub(super) fn is_for_child(&self, service: &str, sent: &SentMessage) -> bool {
        let receiver = self.schemas.get(sent.to.parts().0);
        receiver.is_some_and(|schema| schema.parent_field(service).is_some() && schema.handler(&sent.action).is_none())
    }

    /// An action must not meet a cascade that is under way, a delete must not cascade to children that stay, and a child must not join
    /// a deleted parent, which would delete it. No action may fire a timer again.
    pub(super) async fn relation_obstacle(
        &self,
        service: &str,
        key: &str,
        finding: &Finding,
    ) -> Result<Option<(Verdict, String)>, CtlError> {
        let Some(schema) = self.schemas.get(service) else {
            return Ok(None);
        };
        let planned = |service: &str, key: &str| self.planned.borrow().get(&Position::new(service, key)).copied();
        if !finding.sent.is_empty()
            && let Some(why) = self.actions().outstanding(service, key).await?
        {
            return Ok(Some((Verdict::Pending, why)));
        }
        if finding.verdict == Verdict::Delete
            && let Some(child) = self.remaining_child(service, key).await?
        {
            return Ok(Some((
                Verdict::ChangedSince,
                format!("it has the child {}", name_of(&child)),
            )));
        }
        for relation in &schema.parents {
            let [now, then] =
                [&finding.current, &finding.target].map(|at| text_of(at.document.as_ref(), &relation.field));
            if let Some(parent) = then.filter(|then| now.as_ref() != Some(then))
                && planned(&relation.service, &parent) != Some(Verdict::Create)
                && is_deleted(self.client, &relation.service, &parent).await?
            {
                return Ok(Some((
                    Verdict::Refused,
                    format!("its parent {}/{parent} is deleted", relation.service),
                )));
            }
        }
        let Some(target) = &finding.target.document else {
            return Ok(None);
        };
        let (actions, current) = (self.actions(), finding.current.document.as_deref());
        let why = actions.repeated_timer((service, key), current, target, finding.last_ms);
        Ok(why.await?.map(|why| (Verdict::Refused, why)))
    }

    /// The services that a change of these can cascade to, and these themselves.
    pub(super) fn with_descendants<'s>(&'s self, services: impl IntoIterator<Item = &'s str>) -> BTreeSet<&'s str> {
        let (mut all, mut open) = (BTreeSet::new(), Vec::from_iter(services));
        while let Some(service) = open.pop() {
            let children = self
                .schemas
                .get(service)
                .into_iter()
                .flat_map(|schema| &schema.children);
            if all.insert(service) {
                open.extend(children.map(|relation| relation.service.as_str()));
            }
        }
        all
    }
}

fn text_of(document: Option<&Bytes>, field: &str) -> Option<String> {
    Some(Document::parse(document?).ok()?.text(field)?.into_owned())
}
