//! Runs a worker for accounts, calls its handlers, and shuts it down.
//!
//! ```text
//! isxctl dev up
//! isxctl service create account --schema examples/worker.toml
//! cargo run --example worker
//! ```
use isx::client::worker::{Entity, HandlerError, Message, Worker};
use isx::client::{CallError, Client, ConnectOptions};
use serde::{Deserialize, Serialize};

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

#[derive(Serialize, Deserialize)]
struct Deposit {
    amount: i64,
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    to: String,
    amount: i64,
}

async fn deposit(account: &mut Entity<Account>, message: Message<Deposit>) -> Result<i64, HandlerError> {
    account.state.balance += message.data.amount;
    Ok(account.state.balance)
}

async fn transfer(account: &mut Entity<Account>, message: Message<Transfer>) -> Result<i64, HandlerError> {
    let Transfer { to, amount } = message.data;
    if account.state.balance < amount {
        return Err(HandlerError::refuse("insufficient funds"));
    }
    account.state.balance -= amount;
    account.send("account", &to, "deposit", &Deposit { amount })?;
    Ok(account.state.balance)
}

async fn make_calls(client: &Client) -> Result<(), CallError> {
    let call = client.call("account", "ada", "deposit", &Deposit { amount: 100 });
    let balance: i64 = call.reply().await?.value;
    println!("ada has {balance}");

    for amount in [30, balance] {
        let data = Transfer {
            to: "bob".into(),
            amount,
        };
        match client.call("account", "ada", "transfer", &data).reply::<i64>().await {
            Ok(reply) => println!("ada sent {amount} and has {}", reply.value),
            Err(CallError::Refused(reason)) => println!("ada cannot send {amount}: {reason}"),
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::connect(ConnectOptions::from_context(None)?).await?;
    let worker = Worker::new(client.clone())
        .handler("account", "deposit", deposit)
        .handler("account", "transfer", transfer);

    // A service would pass `tokio::signal::ctrl_c()`, and its callers would be other programs.
    let mut called = Ok(());
    worker.run_until(async { called = make_calls(&client).await }).await?;
    client.close().await;
    Ok(called?)
}
