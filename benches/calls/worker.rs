//! The worker of `benches/calls.py`. Its handler stores the message's data as the document.
use isx::client::worker::{Entity, HandlerError, Message, Worker};
use isx::client::{Client, ConnectOptions};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Item {
    text: String,
}

async fn store(item: &mut Entity<Item>, message: Message<Item>) -> Result<(), HandlerError> {
    item.state = message.data;
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(ConnectOptions::from_context(None)?).await?;
    let worker = Worker::new(client).concurrency(256).handler("item", "store", store);
    Ok(worker.run().await?)
}
