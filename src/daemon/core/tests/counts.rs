//! The commands and rows that each workload costs a replica, with all that follows from it. A change must not raise them unnoticed.
use std::cell::Cell;

use serde_json::{Value, json};

use super::*;
use isx_protocol::commit::Commit;
use isx_state::command::Payload;

thread_local! {
    /// Gets and scans of this thread's rows.
    pub(super) static READS: Cell<u64> = const { Cell::new(0) };
    pub(super) static WRITES: Cell<u64> = const { Cell::new(0) };
}

const ENTITIES: usize = 200;
const FIELDS: &str = "service = 'campaign'\nfields.state.type = 'string'\nfields.balance.type = 'integer'\n";
const DEPOSITS: &str =
    "[[accept]]\ncall = 'deposit'\nfrom = 'campaign'\nops = [{ op = 'inc', path = 'balance', param = 'amount' }]";
/// Sessions have closed by then.
const SETTLES_IN_TICKS: u64 = 600;

fn commit(key: usize, commit: Value) -> Request {
    let commit = Commit::from_json(commit.to_string().as_bytes()).unwrap();
    Request::write(Write::new("campaign", &format!("k{key}"), Change::Commit(commit)), None)
}

fn put(key: usize, state: &str) -> Request {
    let document = json!({"state": state, "balance": 100}).to_string();
    Request::write(
        Write::new("campaign", &format!("k{key}"), Change::Put(document.into())),
        None,
    )
}

impl Cluster {
    /// Sends the requests one after the other. Returns the commands, row reads and row writes until all that follows has ended.
    fn count(&mut self, requests: impl Iterator<Item = Request>) -> [u64; 3] {
        let (logged, ticks) = (self.logs[&NodeId(1)].len(), self.now.0 / TICK.0);
        let before = [READS.get(), WRITES.get()];
        for mut request in requests {
            if let Request::Write { write, .. } = &mut request {
                write.id = self.fresh_id(0);
            }
            let answer = self.ask(1, request);
            assert!(!matches!(answer, Response::Error(_)), "{answer:?}");
        }
        self.run(ENTITIES as u64 + SETTLES_IN_TICKS - (self.now.0 / TICK.0 - ticks));
        let writes = self.logs[&NodeId(1)][logged..]
            .iter()
            .flat_map(|(_, batch)| &batch.shards);
        let payloads = writes
            .flat_map(|write| &write.entries)
            .flat_map(|entry| Payload::decode(&entry.data));
        let commands = payloads.map(|payload| payload.commands.len() as u64).sum();
        [commands, READS.get() - before[0], WRITES.get() - before[1]]
    }
}

/// The counts for one operation, rounded.
fn costs(schema: &str, request: impl Fn(usize) -> Request) -> [u64; 3] {
    let mut cluster = Cluster::with(1, true);
    cluster.run(200);
    cluster.declare_indexes(&format!("{FIELDS}{schema}"));
    cluster.count((0..ENTITIES).map(|key| put(key, "old")));
    let counts = cluster.count((0..ENTITIES).map(request));
    counts.map(|count| (count + ENTITIES as u64 / 2) / ENTITIES as u64)
}

#[test]
fn each_workload_costs_so_many_commands_row_reads_and_row_writes() {
    let get = |key| Request::Get {
        service: "campaign".into(),
        key: format!("k{key}"),
    };
    let increment = |key| commit(key, json!({"ops": [{"op": "inc", "path": "balance", "value": 1}]}));
    let transfer = |key| {
        let deposit =
            json!({"to": format!("campaign/k{}", (key + 7) % ENTITIES), "action": "deposit", "data": {"amount": 1}});
        commit(
            key,
            json!({"if": ["balance >= 1"], "ops": [{"op": "dec", "path": "balance", "value": 1}], "send": [deposit]}),
        )
    };
    let found = [
        ("get", costs("", get)),
        ("put", costs("", |key| put(key, "new"))),
        ("increment", costs("", increment)),
        ("transfer", costs(DEPOSITS, transfer)),
        ("indexed put", costs("fields.state.index = true", |key| put(key, "new"))),
    ];
    let held = [
        ("get", [0, 2, 0]),
        ("put", [1, 1, 1]),
        ("increment", [1, 2, 1]),
        ("transfer", [5, 19, 14]),
        ("indexed put", [3, 11, 8]),
    ];
    assert_eq!(found, held);
}
