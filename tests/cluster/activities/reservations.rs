//! Reservations never exceed their pool.
use isx::client::{Client, ClientError};
use isx::protocol::activity::OperationState;
use isx::protocol::error::Code;
use isx::protocol::id::RequestId;
use isx::protocol::key::Position;
use isx::protocol::request::{Change, Condition, Request, Response, Write};
use isx::protocol::tentative::{LedgerPage, Operation, Stage, Tentative};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;
use tokio::time::sleep;

use super::{FINISHED, LOOK, apply, keys, progress, quiet, trouble, written};
use crate::support::{Cluster, PATIENCE, test};

const POOL: &str = r#"
service = "campaign"

[fields]
budget = { type = "integer", min = 0, required = true }

[pool.budget]
"#;
const BUDGET: i64 = 3_000;
const RESERVATIONS_EACH: u64 = 10;

/// What became of operations: how many, and how much.
#[derive(Debug, Default)]
struct Tally(BTreeMap<String, (u64, i64)>);

impl Tally {
    fn add(&mut self, state: OperationState, amount: i64) {
        let (count, sum) = self.0.entry(state.to_string()).or_default();
        *count += 1;
        *sum += amount;
    }

    fn of(&self, state: OperationState) -> (u64, i64) {
        self.0.get(&state.to_string()).copied().unwrap_or_default()
    }
}

async fn operations(client: &Client, key: &str) -> Vec<Operation> {
    let request = Request::Reservations {
        service: "profile".to_owned(),
        key: key.to_owned(),
        numbers: Vec::new(),
    };
    let began = Instant::now();
    loop {
        match client.request(request.clone()).await {
            Ok(Response::Reservations(all)) => return all.items.into_iter().map(|known| known.operation).collect(),
            other => assert!(began.elapsed() < PATIENCE, "{key}: {other:?}"),
        }
        sleep(LOOK).await;
    }
}

/// Waits until an operation is as far as that.
async fn reached(client: &Client, key: &str, operation: u64, is_it: impl Fn(Stage) -> bool) -> Operation {
    let began = Instant::now();
    loop {
        let all = operations(client, key).await;
        let found = all.into_iter().find(|known| known.operation == operation);
        let found = found.unwrap_or_else(|| panic!("profile/{key} has forgotten operation {operation}"));
        if is_it(found.stage) {
            return found;
        }
        assert!(began.elapsed() < 2 * PATIENCE, "profile/{key} waits: {found:?}");
        sleep(4 * LOOK).await;
    }
}

/// Reserves, and then confirms, gives back or lets time pass, by chance.
async fn spend(client: Client, key: String, seed: u64, count: Arc<AtomicU64>) -> Vec<Operation> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let full = AtomicU64::new(0);
    let holder = || Position::new("campaign", "m-1");
    for _ in 0..RESERVATIONS_EACH {
        let what = rng.u32(..10);
        let reserve = Tentative::Reserve {
            holder: holder(),
            resource: "budget".to_owned(),
            amount: rng.i64(1..=12),
            // The last ones race their end.
            ttl_ms: if what < 6 { 600_000 } else { rng.u64(100..1_500) },
        };
        let sent = written(&client, "profile", &key, Change::Tentative(reserve), &full)
            .await
            .sent;
        let operation = sent.iter().find_map(|sent| sent.operation).expect("it has a number");
        let stage = reached(&client, &key, operation, |stage| stage != Stage::Asked)
            .await
            .stage;
        let (holder, is_open) = (holder(), matches!(stage, Stage::Tentative { .. }));
        let decision = match what {
            _ if !is_open => None,
            0..=3 => Some(Tentative::Confirm { holder, operation }),
            4..=5 => Some(Tentative::Cancel { holder, operation }),
            6..=7 => None,
            _ => Some(Tentative::Confirm { holder, operation }),
        };
        if let Some(decision) = decision {
            let write = Write {
                service: "profile".to_owned(),
                key: key.clone(),
                id: RequestId::random(),
                condition: Condition::Always,
                change: Change::Tentative(decision),
            };
            let began = Instant::now();
            loop {
                match client.write(write.clone()).await {
                    Ok(_) => break,
                    // It has expired, and its requester knows.
                    Err(ClientError::Refused(error)) if error.code == Code::OperationIsOver && what > 5 => break,
                    Err(ClientError::Refused(error)) => panic!("profile/{key}, operation {operation}: {error}"),
                    Err(error) => assert!(began.elapsed() < 2 * PATIENCE, "profile/{key}: {error}"),
                }
                sleep(LOOK).await;
            }
        }
        count.fetch_add(1, Ordering::Relaxed);
    }
    let mut ended = Vec::new();
    for known in operations(&client, &key).await {
        ended.push(reached(&client, &key, known.operation, |stage| matches!(stage, Stage::Ended(_))).await);
    }
    ended
}

async fn ledger(client: &Client) -> Result<LedgerPage, ClientError> {
    let from = Position::new("campaign", "m-1");
    let request = Request::Ledger {
        to: from.successor(),
        from,
        resume: Default::default(),
        limit: 2_000,
    };
    match client.request(request).await? {
        Response::Ledger(page) => Ok(*page),
        other => panic!("no ledger: {other:?}"),
    }
}

/// Reads the ledger as long as it is told to: its sums are those of its rows, and no more than there is.
async fn watch_ledger(client: Client, stop: Arc<AtomicBool>) -> u64 {
    let mut looks = 0;
    while !stop.load(Ordering::Relaxed) {
        sleep(LOOK).await;
        let Ok(page) = ledger(&client).await else { continue };
        assert!(page.next.is_none(), "all of it fits one answer");
        let scanned: i64 = page.items.iter().map(|item| item.amount).sum();
        for pool in &page.pools {
            assert_eq!(
                (pool.reserved, pool.open),
                (scanned, page.items.len() as u64),
                "{page:?}"
            );
            assert!(pool.reserved + pool.confirmed <= BUDGET, "{pool:?}");
        }
        looks += 1;
    }
    looks
}

/// A thousand reservations of one budget by a hundred profiles, decided by chance, while nodes die and shards are cut, moved and merged:
/// each has one end, both sides agree on it, and at no time is more given than there is.
fn reserve_under_faults() {
    test(async {
        let mut cluster = Cluster::start();
        cluster.home.sh("settle");
        let client = cluster.client().await;
        apply(&client, &[("campaign", POOL)]).await;
        let profiles = keys(100);
        let document = format!(r#"{{"budget":{BUDGET}}}"#);
        client.put("campaign", "m-1", document).await.expect("put");
        for key in &profiles {
            client.put("profile", key, &br#"{}"#[..]).await.expect("put");
        }
        let (stop, count) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
        let looks = tokio::spawn(watch_ledger(client.clone(), stop.clone()));
        // A few at a time, so that there is work during all of the trouble.
        let (spender, own, told) = (client.clone(), profiles.clone(), count.clone());
        let spenders = tokio::spawn(async move {
            let mut ended = Vec::new();
            for (n, some) in own.chunks(6).enumerate() {
                let all = some.iter().zip(1..).map(|(key, m)| {
                    let seed = 100 * n as u64 + m;
                    tokio::spawn(spend(spender.clone(), key.clone(), seed, told.clone()))
                });
                for one in all.collect::<Vec<_>>() {
                    ended.extend(one.await.expect("a spender's expectation held"));
                }
            }
            told.fetch_or(FINISHED, Ordering::Relaxed);
            ended
        });
        progress("first reservations", &count, 5).await;
        trouble(&mut cluster, &client, ("m-1", &profiles), &count).await;
        let during = count.load(Ordering::Relaxed) % FINISHED;
        eprintln!("{during} of 1000 when the trouble ended");
        let ended = spenders.await.expect("spenders end");
        stop.store(true, Ordering::Relaxed);
        let looks = looks.await.expect("the ledger was right at all times");

        let mut tally = Tally::default();
        for operation in &ended {
            let Stage::Ended(state) = operation.stage else {
                panic!("{operation:?}")
            };
            tally.add(state, operation.amount);
        }
        eprintln!("{looks} looks at the ledger; {tally:?}");
        let states = [
            OperationState::Confirmed,
            OperationState::Cancelled,
            OperationState::Expired,
            OperationState::Declined,
        ];
        let ends: u64 = states.iter().map(|&state| tally.of(state).0).sum();
        assert_eq!((ended.len(), ends), (1_000, 1_000), "{tally:?}");
        // The requesters' rows and the holder's say the same.
        let page = ledger(&client).await.expect("a ledger");
        let (_, confirmed) = tally.of(OperationState::Confirmed);
        let pool = &page.pools[0];
        assert!(page.items.is_empty(), "{page:?}");
        assert_eq!(
            (pool.reserved, pool.confirmed, pool.open, pool.total),
            (0, confirmed, 0, Some(BUDGET))
        );
        assert!(confirmed <= BUDGET && looks > 0);
        quiet(&client, "m-1", &profiles).await;
    });
}

mod sweep {
    #[test]
    #[ignore = "sweep"]
    fn a_thousand_reservations_of_one_budget_add_up() {
        super::reserve_under_faults();
    }
}
