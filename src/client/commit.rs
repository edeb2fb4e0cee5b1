//! Commits, messages and reservations.
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tokio::time::{sleep, timeout};

use super::sent::{Lookups, POLL_EVERY};
use super::{Client, ClientError, Earlier, unexpected};
use isx_protocol::activity::Body;
use isx_protocol::ask;
use isx_protocol::commit::{Commit, Committed};
use isx_protocol::key::Position;
use isx_protocol::outcome;
use isx_protocol::request::{Change, Write, Written};
use isx_protocol::reservation::{Reservation, Reservations};
use isx_protocol::tentative::{Operation, Stage, Tentative};
use isx_protocol::units::millis;

impl Client {
    /// Checks conditions, changes an entity, and sends messages, all in one write.
    ///
    /// ```no_run
    /// use isx_client::protocol::{commit::Commit, key::Position};
    ///
    /// # async fn transfer(client: isx_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let transfer = Commit::new()
    ///     .only_if("balance >= 30".parse()?)
    ///     .inc("balance", -30)
    ///     .send(Position::new("account", "b"), "deposit", r#"{"amount":30}"#);
    /// let done = client.commit("account", "a", transfer).await?;
    /// println!("{:?}", client.wait_for_messages("account", &done.written, client.timeout()).await);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn commit(&self, service: &str, key: &str, commit: Commit) -> Result<Committed, ClientError> {
        self.change_returning(service, key, Change::Commit(commit)).await
    }

    /// Like [`Client::write`], with the document that a commit returns.
    pub async fn write_returning(&self, write: Write) -> Result<Committed, ClientError> {
        self.request(ask::write(write, self.trace)).await
    }

    /// Like [`Client::repeat`], with the document that a commit returns.
    pub async fn repeat_returning(
        &self,
        write: Write,
        first_sent: Option<SystemTime>,
    ) -> Result<Committed, ClientError> {
        self.ask_after(
            ask::write(write, self.trace).with_chosen_id(),
            Earlier::Sent(first_sent),
            self.timeout(),
        )
        .await
    }

    /// Sends a message from an existing entity. The arguments are those of [`Commit::send`].
    pub async fn send(
        &self,
        service: &str,
        key: &str,
        to: Position,
        action: &str,
        data: impl Into<Bytes>,
    ) -> Result<Written, ClientError> {
        let body = Box::new(Body::named(action, data.into()));
        self.change(service, key, Change::Send { to: vec![to], body }).await
    }

    /// Reserves an amount of `holder`'s pool, and waits for its decision. After the client's time limit the stage is still
    /// [`Stage::Asked`]. Confirm, cancel or refund it with [`Client::commit`].
    pub async fn reserve(
        &self,
        service: &str,
        key: &str,
        holder: Position,
        resource: &str,
        amount: i64,
        ttl: Duration,
    ) -> Result<Reservation, ClientError> {
        let resource = resource.to_owned();
        let wanted = Tentative::Reserve {
            holder: holder.clone(),
            resource: resource.clone(),
            amount,
            ttl_ms: millis(ttl),
        };
        let written = self.change(service, key, Change::Tentative(wanted)).await?;
        let operation = written
            .sent
            .iter()
            .find_map(|sent| sent.operation)
            .ok_or_else(|| unexpected("reserve"))?;
        let decided = self
            .wait_for_decisions(service, key, &[operation], self.timeout())
            .await
            .pop();
        let (stage, reason, wall_ms) = (Stage::Asked, String::new(), written.updated_ms);
        Ok(decided.unwrap_or_else(|| {
            Operation {
                operation,
                holder,
                resource,
                amount,
                stage,
                reason,
                wall_ms,
            }
            .into()
        }))
    }

    /// An entity's reservations with these numbers, or all of them if `numbers` is empty.
    pub async fn reservations(&self, service: &str, key: &str, numbers: &[u64]) -> Result<Reservations, ClientError> {
        outcome::reservations(
            &mut Lookups(self, self.timeout()),
            &Position::new(service, key),
            numbers.to_vec(),
        )
        .await
    }

    /// Waits until the holders have decided these reservations, or for `limit`. Returns them as they were last read: none if the
    /// requester's shard never answered.
    pub async fn wait_for_decisions(
        &self,
        service: &str,
        key: &str,
        numbers: &[u64],
        limit: Duration,
    ) -> Vec<Reservation> {
        let mut latest = Vec::new();
        let polling = async {
            while !numbers.is_empty() {
                if let Ok(found) = self.reservations(service, key, numbers).await {
                    latest = found.items;
                    if latest.iter().all(Reservation::is_decided) {
                        return;
                    }
                }
                sleep(POLL_EVERY).await;
            }
        };
        let _ = timeout(limit, polling).await;
        latest
    }
}
