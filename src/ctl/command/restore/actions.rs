//! Waits for the schemas' actions that a restored document triggers, and repairs what an action on `attach` overwrites.
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use isx_client::{Client, ClientError, Delivery};
use isx_protocol::ask;
use isx_protocol::change::Cause;
use isx_protocol::commit::Commit;
use isx_protocol::error::{Code, Proof};
use isx_protocol::history::json::name_of;
use isx_protocol::key::Position;
use isx_protocol::outcome::ALL_CHILDREN;
use isx_protocol::request::{Condition, Write, Written};
use isx_protocol::schema::{ChangeKind, Document, Schema};
use tokio::sync::OnceCell;

use super::document::{Saved, change};
use crate::error::CtlError;
use crate::render::text::counted;

const POLL: Duration = Duration::from_millis(20);
pub(crate) const EARLY_TIMER: &str =
    "its overdue timer fires before its children are restored, so they can miss the actions that it triggers";

#[derive(Clone, Copy)]
pub(crate) struct Actions<'a> {
    pub(crate) client: &'a Client,
    pub(crate) schemas: &'a BTreeMap<String, Schema>,
    /// False once some messages have not arrived in time. The others are then not waited for.
    pub(crate) is_patient: &'a Cell<bool>,
    /// How far the cluster's clock is ahead of this machine's. It is measured when first needed.
    pub(crate) clock_ahead_ms: &'a OnceCell<Option<u64>>,
}

/// What became of a written child.
pub(crate) enum Attachment {
    Intact,
    /// An action had changed it, and this write has restored it again.
    Rewritten(Written),
    /// Why it may lack the document that was written.
    Unsettled(String),
}

/// The services of the children that receive an action when the entity's document changes.
pub(crate) fn acted_on(schema: &Schema) -> impl Iterator<Item = &str> {
    (schema.actions.iter())
        .filter(|action| action.on.contains(&ChangeKind::Put) || action.on.contains(&ChangeKind::Patch))
        .filter_map(|action| Some(schema.child_relation(&action.to)?.service.as_str()))
}

impl Actions<'_> {
    /// Waits for an entity's messages to its children while they make progress, and describes those that remain.
    pub(crate) async fn outstanding(&self, service: &str, key: &str) -> Result<Option<String>, CtlError> {
        let (mut deadline, mut progress) = (Instant::now(), None);
        for relation in self
            .schemas
            .get(service)
            .into_iter()
            .flat_map(|schema| &schema.children)
        {
            // This pair exists while any message is outstanding, or has yet to be sent in a later page.
            let request = ask::activities(
                service,
                key,
                Some(Position::new(&relation.service, ALL_CHILDREN)),
                None,
                1,
            );
            loop {
                let view = self.client.request(request.clone()).await?;
                if view.pairs.is_empty() {
                    break;
                }
                let state = Some((view.outstanding, view.sessions));
                if std::mem::replace(&mut progress, state) != state {
                    deadline = Instant::now() + self.client.timeout();
                }
                if !self.pause(deadline).await {
                    let count = view.outstanding.max(1) as usize;
                    return Ok(Some(format!("{} outstanding", counted(count, "message"))));
                }
            }
        }
        Ok(None)
    }

    /// Pauses before the next poll. Returns false if this wait or an earlier one has reached its deadline.
    pub(crate) async fn pause(&self, deadline: Instant) -> bool {
        self.is_patient.set(self.is_patient.get() && Instant::now() < deadline);
        if self.is_patient.get() {
            tokio::time::sleep(POLL).await;
        }
        self.is_patient.get()
    }

    /// A restored child is new to its parent, whose actions on `attach` then overwrite it. This writes it once more.
    ///
    /// That write needs no timers, because [`Self::repeated_timer`] has ruled out actions that change a time that is due.
    pub(crate) async fn finish_attaching(
        &self,
        service: &str,
        saved: &Saved,
        written: &Written,
    ) -> Result<Attachment, CtlError> {
        let (child, mut parents) = (Position::new(service, &saved.key), Vec::new());
        for sent in written.sent.iter().filter(|sent| sent.action == "attach") {
            let (parent_service, parent_key) = (sent.to.parts().0, sent.to.parts().1.unwrap_or(""));
            if !self.acts_on_attach(parent_service, service) {
                continue;
            }
            let (deadline, parent) = (Instant::now() + self.client.timeout(), name_of(&sent.to));
            let late = || Attachment::Unsettled(format!("an action of {parent} has not arrived, and may change it"));
            while self.client.delivery(&child, sent).await? == Delivery::Pending {
                if !self.pause(deadline).await {
                    return Ok(late());
                }
            }
            if self.outstanding(parent_service, parent_key).await?.is_some() {
                return Ok(late());
            }
            parents.push(parent);
        }
        match parents.is_empty() {
            true => Ok(Attachment::Intact),
            false => self.rewrite(service, saved, written.version, &parents).await,
        }
    }

    pub(super) fn acts_on_attach(&self, parent: &str, child: &str) -> bool {
        self.schemas.get(parent).is_some_and(|schema| {
            let on_attach = (schema.actions.iter()).filter(|action| action.on.contains(&ChangeKind::Attach));
            on_attach
                .filter_map(|action| schema.child_relation(&action.to))
                .any(|relation| relation.service == child)
        })
    }

    /// Writes the document again if only these parents have changed it after `version`.
    async fn rewrite(
        &self,
        service: &str,
        saved: &Saved,
        version: u64,
        parents: &[String],
    ) -> Result<Attachment, CtlError> {
        let live = self.client.get(service, &saved.key).await?;
        if (live.as_ref()).is_some_and(|live| live.version == version || live.document == saved.document) {
            return Ok(Attachment::Intact);
        }
        let mut later = self.client.history(service, &saved.key).await?;
        later.retain(|made| made.version > version);
        let by_parents = Vec::from_iter(later.iter().filter_map(|made| match made.cause()? {
            Cause::Message { from, .. } if parents.contains(&from) => Some(from),
            _ => None,
        }));
        let Some(parent) = by_parents.first() else {
            return Ok(Attachment::Intact);
        };
        let unsettled = |what: &str| Ok(Attachment::Unsettled(format!("an action of {parent} has {what}")));
        let parents_of = |json: &[u8]| Some(self.schemas.get(service)?.parents_of(&Document::parse(json).ok()?));
        // A write that attached it again would only trigger the same action.
        let Some(live) = live.filter(|live| parents_of(&live.document) == parents_of(&saved.document)) else {
            return unsettled("deleted or detached it");
        };
        if live.version != version + by_parents.len() as u64 || later.len() != by_parents.len() {
            return unsettled("changed it, and so has another write");
        }
        let mut write = Write::new(service, &saved.key, change(saved, false, Commit::new()));
        write.condition = Condition::IfVersion(live.version);
        match self.client.write(write).await {
            Ok(written) => Ok(Attachment::Rewritten(written)),
            Err(ClientError::Refused(error)) if error.code == Code::VersionConflict => {
                unsettled("changed it, and so has another write")
            }
            Err(ClientError::Refused(error)) if error.code.proof() == Proof::Never => {
                unsettled(&format!("changed it: {}", error.text))
            }
            Err(error) => Err(error.into()),
        }
    }
}
