//! What the cluster keeps beside an entity's document: children, pools and messages. Aggregates come with [`Client::get`].
use bytes::Bytes;

use crate::{Client, ClientError};
use isx_protocol::activity::ActivityView;
use isx_protocol::ask;
use isx_protocol::key::Position;
use isx_protocol::request::{ACTIVITY_ITEMS_MAX, CHILDREN_PER_ANSWER, Child};
use isx_protocol::tentative::{LEDGER_ITEMS_MAX, LedgerItem, LedgerPage, LedgerPool};

impl Client {
    /// All children of an entity in one relation, in key order. Empty if there is no such entity or relation.
    pub async fn children(&self, service: &str, key: &str, relation: &str) -> Result<Vec<Child>, ClientError> {
        let mut all: Vec<Child> = Vec::new();
        loop {
            let after = all.last().map_or("", |child| &child.key);
            let page = self.request(ask::children(service, key, relation, after)).await?;
            let is_last = page.len() < CHILDREN_PER_ANSWER;
            all.extend(page);
            if is_last {
                return Ok(all);
            }
        }
    }

    /// Whether the children and aggregates of a service's entities are incomplete, because they are being rebuilt after a schema change.
    pub async fn is_rebuilding(&self, service: &str) -> Result<bool, ClientError> {
        Ok(self.map().await?.policy.is_relinking(service))
    }

    /// How much is reserved and confirmed in each pool of a holder.
    pub async fn pools(&self, service: &str, key: &str) -> Result<Vec<LedgerPool>, ClientError> {
        Ok(self.ledger_page(service, key, Bytes::new(), 1).await?.pools)
    }

    /// The open reservations that others have with a holder.
    pub async fn ledger(&self, service: &str, key: &str) -> Result<Vec<LedgerItem>, ClientError> {
        let (mut all, mut resume) = (Vec::new(), Bytes::new());
        loop {
            let page = self.ledger_page(service, key, resume, LEDGER_ITEMS_MAX).await?;
            all.extend(page.items);
            match page.next {
                Some((_, next)) if !next.is_empty() => resume = next,
                _ => return Ok(all),
            }
        }
    }

    async fn ledger_page(
        &self,
        service: &str,
        key: &str,
        resume: Bytes,
        limit: u32,
    ) -> Result<LedgerPage, ClientError> {
        let from = Position::new(service, key);
        let to = from.successor();
        self.request(ask::ledger(from, to, resume, limit)).await
    }

    /// One page of the entities that this one exchanges messages with, and its latest refusals. `after` is the `next` of the page before.
    pub async fn messages(
        &self,
        service: &str,
        key: &str,
        after: Option<Position>,
    ) -> Result<ActivityView, ClientError> {
        self.request(ask::activities(service, key, None, after, ACTIVITY_ITEMS_MAX))
            .await
    }
}
