//! A client that transfers money between accounts, some of which are missing or frozen, and spends and refunds a shared budget.
use super::task::Kind;
use super::{Client, Turn, unexpected};
use crate::check::{Property, Violation};
use isx_protocol::commit::Commit;
use isx_protocol::error::Code;
use isx_protocol::key::Position;
use isx_protocol::message::Role;
use isx_protocol::request::{Change, Condition, Request, Response, Write};
use serde_json::{Value, json};

/// The balance of a new account.
pub const OPENING_BALANCE: i64 = 100;
/// The keys of accounts start with each of these, so that they lie in different shards. The last two are never opened.
const INITIALS: &str = "adgjmpsvyeq";

/// The accounts, in the service `campaign`. The first one holds the shared budget.
pub fn accounts() -> impl Iterator<Item = Position> {
    INITIALS
        .chars()
        .map(|initial| Position::new("campaign", &format!("{initial}~bank")))
}

/// `balance` has no minimum, so that only the condition of a transfer protects it.
pub const SCHEMA: &str = r#"
service = "campaign"

[fields]
balance = { type = "integer" }
frozen = { type = "boolean", default = false }
transfers = { type = "map", items = { type = "integer" } }
budget = { type = "integer", default = 200 }

[pool.budget]

[[accept]]
call = "deposit"
from = "campaign"
if = ["$amount > 0", "frozen = false"]
ops = [{ op = "inc", path = "balance", param = "amount" }]

[[compensation]]
call = "deposit"
to = "campaign"
ops = [{ op = "inc", path = "balance", param = "amount" }]
"#;

const ALLOWED: [Code; 5] = [
    Code::ConditionFailed,
    Code::BadOperation,
    Code::OperationIsOver,
    Code::DiskFull,
    Code::OutboxFull,
];

impl Client {
    pub(super) fn start_bank(&mut self, turn: &mut Turn<'_>) {
        if !turn.stage.is_in_effect {
            return self.start_family(turn);
        }
        let all: Vec<Position> = accounts().collect();
        let mut account = all[self.rng.usize(..all.len() - 2)].clone();
        let amount = self.rng.i64(1..60);
        let latest = self
            .sent
            .iter()
            .rev()
            .filter_map(|(of, sent)| Some((of, sent.first()?.operation?)));
        let mut commit = match (self.rng.u32(..20), latest.take(self.rng.usize(1..4)).last()) {
            (0, _) => json!({"patch": {"frozen": amount < 20}}),
            (1..=2, _) => {
                json!({"reserve": [{"holder": all[0].to_string(), "resource": "budget", "amount": amount, "ttlSeconds": 5}]})
            }
            (draw @ 3..=7, Some((requester, number))) => {
                account = requester.clone();
                let (verb, amount) = if draw < 6 {
                    ("confirm", 1 + amount / 3)
                } else {
                    ("refund", 1 + amount / 9)
                };
                json!({verb: [{"reservation": number, "amount": amount}]})
            }
            _ => json!({
                "if": [format!("balance >= {amount}")],
                "ops": [
                    {"op": "dec", "path": "balance", "value": amount},
                    {"op": "inc", "path": format!("transfers.t{}-{}", self.number, self.next_number), "value": 1},
                ],
                "send": [{"to": all[self.rng.usize(..all.len())].to_string(), "action": "deposit", "data": {"amount": amount}}],
            }),
        };
        commit["initial"] = json!({"balance": OPENING_BALANCE});
        let commit = Commit::from_json(commit.to_string().as_bytes()).expect("a valid commit");
        let write = Write {
            service: "campaign".to_owned(),
            key: account.parts().1.unwrap_or("").to_owned(),
            id: self.request_id(),
            condition: Condition::Always,
            change: Change::Commit(commit.returning()),
        };
        self.begin(turn, Kind::Bank, Request::write(write, None), Role::Writer);
    }

    pub(super) fn take_bank(&mut self, request: &Request, response: Response) -> Result<(), Violation> {
        let done = match response {
            Response::Committed(done) => done,
            Response::Error(error) if ALLOWED.contains(&error.code) => return Ok(()),
            other => return Err(unexpected(request, &other)),
        };
        let document: Value = serde_json::from_slice(done.document.as_deref().unwrap_or_default()).unwrap_or_default();
        if document["balance"].as_i64().is_none_or(|balance| balance < 0) {
            return Err(Violation::new(
                Property::Ledger,
                format!("{request:?} returned {done:?}"),
            ));
        }
        self.sent
            .push((Position::new("campaign", &done.written.key), done.written.sent));
        Ok(())
    }
}
