//! Lets all streams of this node that wait for the same changes of a shard share one request and its rendered events.
//!
//! One of the streams asks under its own name. If its reader leaves, another one asks again.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use bytes::Bytes;
use serde_json::json;
use tokio::sync::OnceCell;

use crate::http::Node;
use crate::http::body::Held;
use isx_protocol::change::{Change, Changed};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::history::VersionChange;
use isx_protocol::history::json::{Object, with_previous};
use isx_protocol::request::{Request, Response};
use isx_protocol::units::instant_text;

/// The changes of one answer.
pub(super) struct Batch {
    pub(super) changed: Changed,
    items: Vec<VersionChange>,
    events: OnceLock<Vec<String>>,
}

pub(super) type Outcome = Result<Arc<Batch>, WireError>;

/// The waiting requests, by their content and the rights of their streams.
#[derive(Default)]
pub(crate) struct SharedFeeds(Mutex<HashMap<Bytes, Weak<OnceCell<Outcome>>>>);

impl Batch {
    pub(super) fn of(response: Response) -> Outcome {
        if let Response::Error(error) = response {
            return Err(error);
        }
        let unexpected = || WireError::new(Code::Internal, "unexpected answer to a request for changes");
        let (changed, items) = response.into_changes().ok_or_else(unexpected)?;
        let events = OnceLock::new();
        Ok(Arc::new(Self { changed, items, events }))
    }

    /// Each change with its event.
    pub(super) fn events(&self) -> impl Iterator<Item = (&Change, &str)> {
        let events = self.events.get_or_init(|| self.items.iter().map(event).collect());
        (self.items.iter().map(|item| &item.change)).zip(events.iter().map(String::as_str))
    }
}

impl SharedFeeds {
    /// Waits for changes. The answer counts against each stream's caller.
    pub(super) async fn wait(
        &self,
        node: &impl Node,
        request: Request,
        timeout_ms: u32,
    ) -> Result<(Arc<Batch>, Held), WireError> {
        let (rights, scoped_user) = (
            node.access_version(),
            node.has_scope().then_some(&node.principal().name),
        );
        let shared = self.join(codec::encode(&(&request, rights, scoped_user)));
        let outcome = shared
            .get_or_init(async || Batch::of(node.ask(request, timeout_ms).await.0))
            .await;
        match outcome {
            Err(error) if error.code != Code::Forbidden => Err(error.clone()),
            Ok(batch) if rights == node.access_version() => {
                let held = node.hold(batch.events().map(|(_, event)| event.len()).sum())?;
                Ok((batch.clone(), Some(Box::new((held, shared.clone())))))
            }
            // The retry is the stream's own request, and is judged by its own rights.
            _ => Err(WireError::new(Code::Busy, "the access list has changed")),
        }
    }

    fn join(&self, key: Bytes) -> Arc<OnceCell<Outcome>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        // A stream that lags a little can still use an answer, if that takes it forward.
        let has_changes = |outcome: &Outcome| outcome.as_ref().is_ok_and(|batch| !batch.items.is_empty());
        if let Some(shared) = all
            .get(&key)
            .and_then(Weak::upgrade)
            .filter(|shared| shared.get().is_none_or(has_changes))
        {
            return shared;
        }
        if all.len() == all.capacity() {
            all.retain(|_, shared| shared.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        let shared = Arc::default();
        all.insert(key, Arc::downgrade(&shared));
        shared
    }
}

/// A change, without the empty line behind it.
fn event(item: &VersionChange) -> String {
    let change = &item.change;
    let members = json!({
        "key": change.key,
        "version": change.version,
        "deleted": change.deleted,
        "updated": instant_text(change.updated_ms),
        "afterGap": item.after_gap,
        "cause": change.cause.as_ref().map(|cause| cause.to_string()),
    });
    let data = with_previous(Object::new(&members), item).optional("document", change.document.as_ref());
    format!("event: change\ndata: {}\n", data.finish())
}
