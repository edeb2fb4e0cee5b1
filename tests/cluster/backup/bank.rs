//! The bank of `examples/apps`, with a receipt for each transfer at both ends.
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::UNIX_EPOCH;

use isx::client::Client;
use isx::client::context::Contexts;
use isx::protocol::commit::Commit;
use serde_json::{Value, json};

use super::on;
use crate::support::{Sandbox, Wait, test};

const ACCOUNTS: u32 = 60;
pub const TOTAL: i64 = 100 * ACCOUNTS as i64;

/// A transfer that was acknowledged.
#[derive(Debug, Clone)]
pub struct Transfer {
    pub id: u64,
    pub from: String,
    pub acknowledged_ms: u64,
}

pub struct Load {
    transfers: Arc<Mutex<Vec<Transfer>>>,
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

/// Creates the cluster `a`, its accounts, and a campaign whose budget is spent.
pub fn open(home: &Sandbox, nodes: u32) {
    let script = r#"
        isxctl service create advertiser --timeout 60s
        isxctl service create account --timeout 60s
        sed -e '/^frozen/a sent = { type = "list", items = { type = "integer" } }\nreceived = { type = "list", items = { type = "integer" } }' \
            -e 's/param = "amount" }/&, { op = "append", path = "received", param = "id" }/' "$REPO/examples/apps/bank/account.toml" > account.toml
        isxctl schema apply -f account.toml -f"$REPO"/examples/schemas/{advertiser,campaign,profile}.toml --timeout 60s
        await 'isxctl entity account put a-00 --data {} && isxctl entity account get a-00 | grep frozen'
        seq -f '{"key":"a-%02g","document":{"balance":100}}' 0 59 > accounts.jsonl
        isxctl entity account import accounts.jsonl
        for key in a-20 a-40; do isxctl shard split "$(isxctl shard list -o name --service account | tail -1)" --at $key --yes; done
        await 'isxctl campaign put c-1 --data "{\"name\":\"spent\",\"budget\":10}" && isxctl campaign get c-1 | grep status'
        isxctl profile put p-1 --data '{}'
        isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 10 --timeout 60s
        isxctl activity confirm profile/p-1 campaign/c-1 1 --timeout 60s"#;
    on(home, "a", &format!("new_cluster a {nodes}; settle\n{script}"));
}

pub async fn connect(contexts: &std::path::Path) -> Client {
    let (_, context) = Contexts::read(contexts).unwrap().find(None, contexts).unwrap();
    Client::connect(context.into()).await.unwrap()
}

impl Load {
    pub fn start(home: &Sandbox) -> Self {
        let (transfers, stop) = (Arc::<Mutex<Vec<Transfer>>>::default(), Arc::new(AtomicBool::new(false)));
        let (contexts, done, stopped) = (home.path("a.toml"), transfers.clone(), stop.clone());
        let write = async move |client: &Client, writer: u64| {
            let mut rng = fastrand::Rng::with_seed(writer);
            for id in (writer..).step_by(4).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                let (from, to, amount) = (
                    format!("a-{:02}", rng.u32(..ACCOUNTS)),
                    rng.u32(..ACCOUNTS + 5),
                    rng.u32(1..30),
                );
                let commit = json!({
                    "if": [format!("balance >= {amount}")],
                    "ops": [{"op": "dec", "path": "balance", "value": amount}, {"op": "append", "path": "sent", "value": id}],
                    "send": [{"to": format!("account/a-{to:02}"), "action": "deposit", "data": {"amount": amount, "id": id}}],
                });
                if client
                    .commit(
                        "account",
                        &from,
                        Commit::from_json(commit.to_string().as_bytes()).unwrap(),
                    )
                    .await
                    .is_ok()
                {
                    let acknowledged_ms = UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
                    done.lock().unwrap().push(Transfer {
                        id,
                        from,
                        acknowledged_ms,
                    });
                }
            }
        };
        let thread = std::thread::spawn(move || {
            test(async {
                let client = &connect(&contexts).await;
                tokio::join!(write(client, 0), write(client, 1), write(client, 2), write(client, 3));
            })
        });
        Self {
            transfers,
            stop,
            thread: Some(thread),
        }
    }

    /// All transfers so far, once this many more are acknowledged.
    pub fn after(&self, more: usize) -> Vec<Transfer> {
        let count = || self.transfers.lock().unwrap().len();
        let (wait, wanted) = (Wait::start(), count() + more);
        while count() < wanted {
            wait.block("too few transfers");
        }
        self.transfers.lock().unwrap().clone()
    }

    pub fn stop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The total, and how often each transfer was sent and received. A refund counts as received.
pub fn books(home: &Sandbox, cluster: &str) -> (i64, BTreeMap<u64, [u32; 2]>) {
    let script = r#"
        await '! isxctl activity list --state pending -o plain --columns state --timeout 60s | grep -v parked' >&2
        isxctl activity audit --timeout 60s >&2
        fails 5 '0 of 10 are left' isxctl activity reserve profile/p-1 campaign/c-1 --resource budget --amount 1 --timeout 60s
        isxctl entity account export"#;
    let (mut total, mut transfers) = (0, BTreeMap::<u64, [u32; 2]>::new());
    for line in on(home, cluster, script).lines() {
        let account = &serde_json::from_str::<Value>(line).unwrap()["document"];
        total += account["balance"].as_i64().unwrap();
        for (end, list) in ["sent", "received"].into_iter().enumerate() {
            for id in account[list].as_array().into_iter().flatten() {
                transfers.entry(id.as_u64().unwrap()).or_default()[end] += 1;
            }
        }
    }
    (total, transfers)
}

/// Takes backups without a break while each round splits a shard, moves a replica and kills a leader. Verifies all, and restores the
/// ones with the most pending messages on clusters of these sizes.
pub fn back_up_and_restore(rounds: u32, sizes: &[u32]) {
    let home = &Sandbox::empty();
    open(home, 4);
    let trouble = r#"
        shard=$(isxctl shard list -o name --service account | tail -1)
        isxctl shard split $shard --at a-5$round --yes --timeout 60s
        await serving
        holders=$(isxctl shard list -o plain --columns replicas --filter SHARD=$shard | grep -oE 'n[0-9]')
        isxctl shard move $shard --from ${holders:0:2} --to $(printf 'n%d\n' 1 2 3 4 | grep -v "$holders") --yes --timeout 60s
        await 'victim=$(leader $shard | grep n)'
        isxctl dev kill $victim; isxctl dev start $victim || [ $? = 7 ]; await serving"#;
    let (mut load, mut backups) = (Load::start(home), Vec::new());
    std::thread::scope(|scope| {
        let trouble =
            scope.spawn(|| (0..rounds).for_each(|round| _ = on(home, "a", &format!("round={round}{trouble}"))));
        while !trouble.is_finished() {
            let before = load.after(50).len();
            let id = on(home, "a", "isxctl backup create --to b -o name --timeout 20s")
                .trim()
                .to_owned();
            let pending = super::json(home, "a", &format!("backup verify {id} --from b"))["messages"]
                .as_u64()
                .unwrap();
            backups.push((pending, before, id));
        }
    });
    load.stop();
    on(home, "a", "isxctl dev down");
    backups.sort();
    for (nodes, (pending, before, id)) in sizes.iter().zip(backups.iter().rev().cycle()) {
        let name = format!("r{nodes}");
        on(
            home,
            &name,
            &format!("new_cluster {name} {nodes}; isxctl restore run --from b --backup {id} --yes --timeout 20s"),
        );
        let (total, transfers) = books(home, &name);
        println!(
            "one of {} backups on {nodes} nodes: {} transfers, {pending} pending, total {total}",
            backups.len(),
            transfers.len()
        );
        assert_eq!(
            (total, transfers.iter().find(|(_, times)| **times != [1, 1])),
            (TOTAL, None)
        );
        assert!(
            load.after(0)[..*before]
                .iter()
                .all(|transfer| transfers.contains_key(&transfer.id))
        );
        on(home, &name, "isxctl dev down");
    }
}
