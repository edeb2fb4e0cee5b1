//! What the cluster keeps beside an entity's document: children, pools and messages. Aggregates come with [`Client::get`].
use bytes::Bytes;

use crate::{Client, ClientError, unexpected};
use isx_protocol::activity::ActivityView;
use isx_protocol::key::Position;
use isx_protocol::request::{ACTIVITY_ITEMS_MAX, CHILDREN_PER_ANSWER, Child, Request, Response};
use isx_protocol::tentative::{LEDGER_ITEMS_MAX, LedgerItem, LedgerPage, LedgerPool};

impl Client {
    /// All children of an entity in one relation, in key order. Empty if there is no such entity or relation.
    pub async fn children(&self, service: &str, key: &str, relation: &str) -> Result<Vec<Child>, ClientError> {
        let mut all: Vec<Child> = Vec::new();
        loop {
            let request = Request::Children {
                service: service.to_owned(),
                key: key.to_owned(),
                relation: relation.to_owned(),
                after: all.last().map(|child| child.key.clone()).unwrap_or_default(),
            };
            let Response::Children(page) = self.request(request).await? else {
                return Err(unexpected("children"));
            };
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
        match self
            .request(Request::Ledger {
                from,
                to,
                resume,
                limit,
            })
            .await?
        {
            Response::Ledger(page) => Ok(*page),
            _ => Err(unexpected("ledger")),
        }
    }

    /// One page of the entities that this one exchanges messages with, and its latest refusals. `after` is the `next` of the page before.
    pub async fn messages(
        &self,
        service: &str,
        key: &str,
        after: Option<Position>,
    ) -> Result<ActivityView, ClientError> {
        let request = Request::Activities {
            service: service.to_owned(),
            key: key.to_owned(),
            with: None,
            after,
            limit: ACTIVITY_ITEMS_MAX,
        };
        match self.request(request).await? {
            Response::Activities(view) => Ok(*view),
            _ => Err(unexpected("messages")),
        }
    }
}
