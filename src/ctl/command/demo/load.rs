//! The demo's writers. Each counts up a campaign by writes, and a profile by messages.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;
use tokio::task::JoinSet;

use isx_client::{Client, ClientError};
use isx_protocol::activity::Body;
use isx_protocol::key::Position;
use isx_protocol::request::Change;

/// On both sides of each cut that the demo makes.
const KEYS: [&str; 6] = ["a-w", "c-025-w", "c-075-w", "k-w", "r-w", "w-w"];
/// Leaves a small machine to the nodes.
const PAUSE: Duration = Duration::from_millis(20);

pub(super) struct Writers {
    is_over: Arc<AtomicBool>,
    running: JoinSet<Result<(String, u64), ClientError>>,
}

impl Writers {
    pub(super) fn start(client: &Client) -> Self {
        let (is_over, mut running) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        for key in KEYS {
            running.spawn(write(client.clone(), key, is_over.clone()));
        }
        Self { is_over, running }
    }

    /// Each key, with the number of its writes, which is that of its messages.
    pub(super) async fn stop(self) -> Result<Vec<(String, u64)>, ClientError> {
        self.is_over.store(true, Ordering::Relaxed);
        self.running.join_all().await.into_iter().collect()
    }
}

async fn write(client: Client, key: &str, is_over: Arc<AtomicBool>) -> Result<(String, u64), ClientError> {
    // Sending makes versions too, so another entity does it.
    let sender = format!("{key}-sender");
    client
        .put("campaign", &sender, json!({"name": sender}).to_string())
        .await?;
    let mut count = 0;
    while count == 0 || !is_over.load(Ordering::Relaxed) {
        count += 1;
        client
            .put("campaign", key, json!({"name": key, "budget": count}).to_string())
            .await?;
        let body = Box::new(Body::Put {
            document: json!({"reach": count}).to_string().into(),
        });
        client
            .change(
                "campaign",
                &sender,
                Change::Send {
                    to: vec![Position::new("profile", key)],
                    body,
                },
            )
            .await?;
        tokio::time::sleep(PAUSE).await;
    }
    Ok((key.to_owned(), count))
}
