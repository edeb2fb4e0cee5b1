//! `--workload reserve`: many requesters take amounts from one pool.
use std::time::{Duration, Instant};

use isx_client::{Client, ClientError};
use isx_protocol::ask;
use isx_protocol::key::Position;
use isx_protocol::request::Change;
use isx_protocol::tentative::{Stage, Tentative};

/// The key of the entity that has the pool.
const HOLDER: &str = "pool";
/// Between two looks at whether the holder has answered.
const LOOK_EVERY: Duration = Duration::from_millis(2);

/// The schema of the holder's service.
pub(super) fn schema(service: &str) -> String {
    format!("service = \"{service}\"\n\n[fields]\nbudget = {{ type = \"integer\" }}\n\n[pool.budget]\n")
}

/// Makes the holder, with more than any run can take.
pub(super) async fn fill(client: &Client, holders: &str) -> Result<(), ClientError> {
    let budget = r#"{"budget":1000000000000}"#;
    client.put(holders, HOLDER, budget).await.map(drop)
}

/// Reserves an amount, waits until it is set aside, and confirms it. Messages of a pair are applied in order, so the answer to the requester's next
/// reservation shows that the holder has applied this confirmation.
pub(super) async fn take(client: &Client, requesters: &str, holders: &str, requester: &str) -> Result<(), ClientError> {
    let holder = Position::new(holders, HOLDER);
    let reserve = Tentative::Reserve {
        holder: holder.clone(),
        resource: "budget".to_owned(),
        amount: 1,
        ttl_ms: 60_000,
    };
    let written = client.change(requesters, requester, Change::Tentative(reserve)).await?;
    let operation = written.sent.iter().find_map(|sent| sent.operation).unwrap_or_default();
    let began = Instant::now();
    while began.elapsed() < client.timeout() {
        tokio::time::sleep(LOOK_EVERY).await;
        let all = client
            .request(ask::reservations(requesters, requester, vec![operation]))
            .await?;
        if !all.items.iter().any(|known| known.operation.stage == Stage::Asked) {
            break;
        }
    }
    // Refused unless the amount was set aside.
    let confirm = Change::Tentative(Tentative::Confirm { holder, operation });
    client.change(requesters, requester, confirm).await.map(drop)
}
