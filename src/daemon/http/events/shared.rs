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
use crate::http::list::document_line;
use isx_protocol::change::{Change, Changed};
use isx_protocol::codec;
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::{Request, Response};
use isx_protocol::units::instant_text;

/// The changes of one answer.
pub(super) struct Batch {
    pub(super) changed: Changed,
    events: OnceLock<Vec<String>>,
}

pub(super) type Outcome = Result<Arc<Batch>, WireError>;

/// The waiting requests, by their content and the rights of their streams.
#[derive(Default)]
pub(crate) struct SharedFeeds(Mutex<HashMap<Bytes, Weak<OnceCell<Outcome>>>>);

impl Batch {
    pub(super) fn new(changed: Changed) -> Self {
        Self {
            changed,
            events: OnceLock::new(),
        }
    }

    pub(super) fn of(response: Response) -> Outcome {
        match response {
            Response::Changed(changed) => Ok(Arc::new(Self::new(*changed))),
            Response::Error(error) => Err(error),
            _ => Err(WireError::new(
                Code::Internal,
                "unexpected answer to a request for changes",
            )),
        }
    }

    /// Each change with its event.
    pub(super) fn events(&self) -> impl Iterator<Item = (&Change, &str)> {
        let Changed { items, is_resync, .. } = &self.changed;
        let events = self
            .events
            .get_or_init(|| items.iter().map(|change| event(change, *is_resync)).collect());
        items.iter().zip(events.iter().map(String::as_str))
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
        let has_changes = |outcome: &Outcome| outcome.as_ref().is_ok_and(|batch| !batch.changed.items.is_empty());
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
fn event(change: &Change, after_gap: bool) -> String {
    let mut data = json!({
        "key": change.key,
        "version": change.version,
        "deleted": change.deleted,
        "updated": instant_text(change.updated_ms),
        "afterGap": after_gap,
        "cause": change.cause.as_ref().map(|cause| cause.to_string()),
    })
    .to_string();
    if let Some(document) = &change.document {
        data.pop();
        data += &format!(",\"document\":{}}}", String::from_utf8_lossy(&document_line(document)));
    }
    format!("event: change\ndata: {data}\n")
}
