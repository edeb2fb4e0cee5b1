//! The code in `docs/build/rust-client.md`, and a use of each Rust name that the manual mentions.
#![allow(unused_variables)]
use std::error::Error;
use std::time::{Duration, SystemTime};

use isx_client::protocol::commit::Commit;
use isx_client::protocol::error::Code;
use isx_client::protocol::history::At;
use isx_client::protocol::id::RequestId;
use isx_client::protocol::key::Position;
use isx_client::protocol::request::{Change, Write};
use isx_client::typed::{Choice, Record, TypedClient};
use isx_client::worker::{Entity, HandlerError, Message, Worker};
use isx_client::{CallError, CallHandle, Client, ClientError, ConnectOptions, Identity, Query, Scope, TimelineQuery};
use serde::{Deserialize, Serialize};

mod put_and_get {
    use isx_client::{Client, ConnectOptions};
    use serde::{Deserialize, Serialize};

    #[derive(Serialize, Deserialize)]
    struct Campaign {
        name: String,
        budget: i64,
    }

    #[tokio::main(flavor = "current_thread")]
    async fn main() -> Result<(), Box<dyn std::error::Error>> {
        let client = Client::connect(ConnectOptions::from_context(None)?).await?;

        let spring = Campaign { name: "spring".into(), budget: 100 };
        client.put("campaign", "c-1", serde_json::to_vec(&spring)?).await?;

        let entity = client.get("campaign", "c-1").await?.ok_or("c-1 does not exist")?;
        let read: Campaign = serde_json::from_slice(&entity.document)?;
        println!("version {}: {} has a budget of {}", entity.version, read.name, read.budget);

        client.close().await;
        Ok(())
    }
}

async fn connect(endpoints: Vec<String>) -> Result<Client, Box<dyn Error>> {
    let identity = Identity { ca: "ca.pem".into(), certificate: "app.pem".into(), key: "app.key".into() };
    let client = Client::connect(ConnectOptions::new(endpoints, identity)).await?;
    let shared = client.clone();
    tokio::spawn(async move { shared.get("campaign", "c-1").await });
    Ok(client.traced("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"))
}

async fn beyond_one_document(client: Client, limit: Duration) -> Result<(), Box<dyn Error>> {
    let write = || Write::new("campaign", "c-1", Change::Put("{}".into()));
    client.commit("campaign", "c-1", Commit::new()).await?;
    let written = client.send("campaign", "c-1", Position::new("profile", "p-1"), "pause", "{}").await?;
    let states: Vec<_> = client.wait_for_messages("campaign", &written, limit).await;
    client.reserve("profile", "p-1", Position::new("campaign", "c-1"), "budget", 5, limit).await?;
    client.reservations("profile", "p-1", &[1]).await?;
    let decided: Vec<_> = client.wait_for_decisions("profile", "p-1", &[1], limit).await;
    let pools: Vec<_> = client.pools("campaign", "c-1").await?;
    let open: Vec<_> = client.ledger("campaign", "c-1").await?;
    client.query(&Query::new("campaign").filter("advertiser=a-1").filter("status=active").sort("-spend").limit(20)).await?;
    client.query(&Query::new("campaign").index_only(&["spend", "ends"])).await?;
    let mut watch = client.watch("campaign", &Scope::All);
    watch.next().await?;
    client.resume_watch(&watch.token())?.versions().next_version().await?;
    let read: Vec<Result<Option<_>, ClientError>> = client.get_many([("campaign", "c-1")]).await;
    let results: Vec<Result<_, ClientError>> = client.batch([write()]).await;
    client.put_for("campaign", "c-1", "{}", limit).await?;
    client.try_write(write().with_ttl(limit)?).await?;
    if let Some(entity) = client.get("campaign", "c-1").await? {
        let (ttl, aggregates): (Option<u64>, Vec<(String, i64)>) = (entity.lasts_ms, entity.aggregates);
    }
    let children: Vec<_> = client.children("campaign", "c-1", "profiles").await?;
    let is_rebuilding: bool = client.is_rebuilding("campaign").await?;
    client.messages("campaign", "c-1", None).await?;
    let versions: Vec<_> = client.history("campaign", "c-1").await?;
    client.get_at("campaign", "c-1", At::Version(1)).await?;
    client.timeline("campaign", "c-1", TimelineQuery::default()).await?;
    client.erase_history("campaign", "c-1").await?;
    Ok(())
}

async fn retries(client: Client, write: Write) -> Result<(), ClientError> {
    let first_sent = SystemTime::now();
    match client.write(write.clone()).await {
        Err(ClientError::Unknown { id, .. }) => {
            if client.show_request("campaign", "c-1", id).await?.is_none() {
                client.repeat(write, Some(first_sent)).await?;
            }
        }
        Err(ClientError::Refused(error)) => println!("{:?}", Code::proof(error.code)),
        _ => {}
    }
    Ok(())
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    to: String,
    amount: i64,
}

#[derive(Serialize, Deserialize)]
struct Deposit {
    amount: i64,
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

async fn workers(client: Client) -> Result<(), Box<dyn Error>> {
    let worker = Worker::new(client.clone()).handler("account", "transfer", transfer);
    worker.run_until(tokio::signal::ctrl_c()).await?;

    let wait = async |account: &mut Entity<Account>, message: Message<Deposit>| -> Result<(), HandlerError> {
        message.cancellation.cancelled().await;
        Ok(())
    };
    Worker::new(client).concurrency(64).batch_size(64).handler("account", "wait", wait).run_until(async {}).await?;
    Ok(())
}

async fn calls(client: Client, id: RequestId, wait: Duration) -> Result<(), Box<dyn Error>> {
    let call = || client.call("account", "ada", "deposit", &Deposit { amount: 5 });
    call().id(id).wait(wait).deadline(wait).invoke::<i64>().await?;
    let handle: CallHandle = call().submit().await?;
    handle.cancel().await?;
    call().reply::<i64>().await?;
    let id: RequestId = call().queue().await?;
    client.reply::<i64>("account", "ada", id, wait).await?;
    let timers: Vec<_> = client.timers("account", "ada").await?;
    match client.call_handle("account", "ada", id).result::<i64>(wait).await {
        Err(CallError::Refused(reason)) => println!("{reason}"),
        Err(CallError::Pending(pending)) => println!("{:?}: {}", pending.cause, pending.handle.cancel().await?),
        Err(CallError::Queued(id)) => println!("{id}"),
        _ => {}
    }
    Ok(())
}

async fn unit_test() {
    let mut account = Entity::fake("account", "ada", Account { balance: 100 });
    let data = Transfer { to: "bob".into(), amount: 30 };
    assert_eq!(transfer(&mut account, Message::fake(data)).await, Ok(70));
    assert_eq!(account.sent()[0].action, "deposit");
    assert_eq!((account.reserved().len(), account.timers().len(), account.effects().len()), (0, 0, 1));
}

#[derive(Serialize, Deserialize, Choice)]
enum Status {
    Active,
    Paused,
}

#[derive(Serialize, Deserialize, Record)]
#[isx(service = "campaign")]
struct Campaign {
    name: String,
    status: Status,
}

async fn structs(client: Client, spring: Campaign) -> Result<(), Box<dyn Error>> {
    let done = client.update::<Campaign>("c-typed").with(&spring).commit().await?;
    let states = done.delivered(&client, Duration::from_secs(5)).await?;
    let read = client.read::<Campaign>("c-typed").with_children().fetch().await?;
    Ok(())
}
