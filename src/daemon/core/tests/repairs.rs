//! For random schemas and mistakes, an undo or a restore leaves each entity as before or lists it, and repeats nothing.
//!
//! Each campaign has an account for its parent and profiles for its children. The account counts what the campaign's actions do.
use std::collections::BTreeSet;

use super::handlers::commit;
use super::*;
use isx_protocol::history::At;
use isx_protocol::job::Work;
use isx_protocol::op::OpState;
use isx_protocol::reinstate::Saved;
use isx_protocol::request::{ListContent, ListItem};
use isx_protocol::units::instant_text;
use serde_json::{Value, json};

const CAMPAIGNS: usize = 5;
const MONEY: i64 = 100;
const ACCOUNT: &str = r#"
service = "account"
fields.fees = { type = "integer", default = 0 }
fields.rings = { type = "integer", default = 0 }
child_relation.campaigns.service = "campaign"
aggregate.campaign_count = { of = "campaigns", count = true }
accept = [
    { call = "fee", from = "campaign", ops = [{ op = "inc", path = "fees", value = 1 }] },
    { call = "rang", from = "campaign", ops = [{ op = "inc", path = "rings", value = 1 }] },
]
"#;
const CAMPAIGN: &str = r#"
service = "campaign"
fields.name.type = "string"
fields.note.type = "string"
fields.status.type = "string"
fields.ends.type = "timestamp"
fields.rings = { type = "integer", default = 0 }
fields.money = { type = "integer", default = 0 }
fields.budget = { type = "integer", default = 1000 }
pool.budget = {}
timer.ring.at = "ends"
parent_relation.account.service = "account"
compensation = [{ call = "deposit", to = "campaign", ops = [{ op = "inc", path = "money", value = 10 }] }]
accept = [
    { call = "deposit", from = "campaign", ops = [{ op = "inc", path = "money", value = 10 }] },
    { call = "ring", from = "campaign", ops = [{ op = "inc", path = "rings", value = 1 }] },
]
"#;
const PROFILE: &str = r#"
service = "profile"
fields.status.type = "string"
parent_relation.campaign.service = "campaign"
"#;
const RANG: &str = "name = 'rang'\non = ['put', 'patch']\nwhen = { field = 'rings', changed = true, equals = 1 }\nto = 'account'\ncall = 'rang'";
const ACTIONS: [&str; 4] = [
    "name = 'fee'\non = ['put', 'patch']\nwhen = { field = 'status', changed = true, equals = 'held' }\nto = 'account'\ncall = 'fee'",
    "name = 'exit'\non = ['delete']\nto = 'account'\ncall = 'fee'",
    "name = 'inherit'\non = ['put', 'patch']\nwhen = { field = 'status', changed = true }\nto = 'profiles'\ncopy = { status = 'status' }",
    "name = 'greet'\non = ['attach']\nto = 'profiles'\nset = { status = 'new' }",
];

struct Trial {
    cluster: Cluster,
    rng: fastrand::Rng,
    /// The money that deletes have removed, by campaign.
    lost: BTreeMap<String, i64>,
    /// The last note that the other user gave each campaign.
    notes: BTreeMap<String, Value>,
    /// The amount of each campaign's budget that has been confirmed.
    spent: BTreeMap<String, i64>,
    steps: Vec<String>,
}

type States = BTreeMap<String, ListItem>;

fn document(item: &ListItem) -> Value {
    serde_json::from_slice(&item.document).unwrap()
}

fn total(states: &States, field: &str) -> i64 {
    states.values().filter_map(|item| document(item)[field].as_i64()).sum()
}

impl Trial {
    fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut cluster = Cluster::configured(1, |config| {
            config.conducts = true;
            config.services.extend(["profile", "account"].map(|name| ServiceConfig {
                name: name.into(),
                replicas: 1,
                cuts: Vec::new(),
            }));
        });
        cluster.run(160);
        let on_delete = ["cascade", "detach"][rng.usize(..2)];
        let actions = String::from_iter(
            ACTIONS
                .iter()
                .filter(|_| rng.bool())
                .chain([&RANG])
                .map(|action| format!("[[action]]\n{action}\n")),
        );
        let campaign = format!(
            "{CAMPAIGN}child_relation.profiles = {{ service = 'profile', on_delete = '{on_delete}' }}\n{actions}"
        );
        cluster.apply_schemas(&[ACCOUNT, &campaign, PROFILE]);
        cluster.until_rebuilt();
        ["account", "campaign", "profile"]
            .iter()
            .for_each(|service| cluster.keep_history(service));
        let mut trial = Self {
            cluster,
            rng,
            lost: BTreeMap::new(),
            notes: BTreeMap::new(),
            spent: BTreeMap::new(),
            steps: vec![campaign],
        };
        for key in (0..CAMPAIGNS).map(|n| format!("k{n}")) {
            let ends = instant_text(trial.cluster.clock().wall_ms + trial.rng.u64(1..20_000));
            let status = ["held", "open"][trial.rng.usize(..2)];
            trial.commit("app", "account", &key, json!({"put": {}}));
            trial.commit(
                "app",
                "campaign",
                &key,
                json!({"put": {"name": "right", "status": status, "money": MONEY, "ends": ends, "account": key}}),
            );
            for child in 0..trial.rng.usize(..3) {
                trial.commit(
                    "app",
                    "profile",
                    &format!("{key}-{child}"),
                    json!({"put": {"campaign": key}}),
                );
                trial.commit(
                    "app",
                    "profile",
                    &format!("{key}-{child}"),
                    json!({"patch": {"status": format!("own {child}")}}),
                );
            }
            if trial.rng.bool() {
                trial.spend(&key);
            }
        }
        trial
    }

    /// Writes, and lets the messages arrive.
    fn write(&mut self, user: &str, service: &str, key: &str, change: Change) -> Response {
        let write = Write {
            id: self.cluster.fresh_id(0),
            ..Write::new(service, key, change)
        };
        let response = self.cluster.ask_as_admin(user, Request::write(write, None));
        self.cluster.run(6);
        response
    }

    fn commit(&mut self, user: &str, service: &str, key: &str, json: Value) -> Option<Written> {
        self.steps.push(format!(
            "{} {user} {service}/{key} {json}",
            self.cluster.clock().wall_ms
        ));
        match self.write(user, service, key, Change::Commit(commit(json))) {
            Response::Written(written) => Some(written),
            _ => None,
        }
    }

    fn spend(&mut self, key: &str) {
        let reserve = json!({"reserve": [{"holder": format!("campaign/{key}"), "resource": "budget", "amount": 7}]});
        let number = self.commit("app", "account", key, reserve).unwrap().sent[0]
            .operation
            .unwrap();
        if self
            .commit("app", "account", key, json!({"confirm": [{"reservation": number}]}))
            .is_some()
        {
            *self.spent.entry(key.to_owned()).or_default() += 7;
        }
    }

    fn states(&mut self, service: &str) -> States {
        let list = Request::List {
            from: Position::new(service, ""),
            to: Position::end_of(service),
            limit: 1_000,
            content: ListContent::States,
        };
        let Response::Listed { items, next: None } = self.cluster.ask(1, list) else {
            panic!()
        };
        items.into_iter().map(|item| (item.key.clone(), item)).collect()
    }

    /// One mistake, or one write of another user.
    fn step(&mut self) {
        let [key, other] = [0; 2].map(|_| format!("k{}", self.rng.usize(..=CAMPAIGNS)));
        let live = self.states("campaign").get(&key).map(document);
        let transfer = json!({"ops": [{"op": "dec", "path": "money", "value": 10}], "send": [{"to": format!("campaign/{other}"), "action": "deposit"}]});
        let status = ["held", "open", "paused"][self.rng.usize(..3)];
        let (user, change) = match (self.rng.u32(..12), live) {
            (0..6, None) => ("oops", json!({"put": {"name": "new", "status": status}})),
            (0 | 1, _) => ("oops", json!({"patch": {"name": "wrong"}})),
            (2 | 3, _) => ("oops", json!({"patch": {"status": status}})),
            (4, _) => ("oops", json!({"patch": {"ends": null}})),
            (5..8, Some(live)) => {
                *self.lost.entry(key.clone()).or_default() += live["money"].as_i64().unwrap();
                ("oops", json!({"delete": true}))
            }
            (8, _) if key != other => (["oops", "other"][self.rng.usize(..2)], transfer),
            (9, Some(_)) => {
                self.notes.insert(key.clone(), json!(status));
                ("other", json!({"patch": {"note": status}}))
            }
            (10, Some(_)) if key != format!("k{CAMPAIGNS}") => return self.spend(&key),
            _ => return self.cluster.run(self.rng.u64(..200)),
        };
        self.commit(user, "campaign", &key, change);
    }

    /// Returns the entities that it has skipped.
    fn undo(&mut self, since_ms: u64) -> BTreeSet<String> {
        let work = Work::UndoUser {
            name: "oops".into(),
            since: At::Time(since_ms),
            until: None,
            services: Vec::new(),
        };
        let job = self.cluster.start_job(work, 0);
        let (job, listed) = self.cluster.finish_job(job);
        self.steps.push(format!("{job:?} {listed:?}"));
        assert_eq!(job.state, OpState::Done, "{job:?}");
        listed.iter().map(|listed| listed.entity.to_string()).collect()
    }

    fn restore(&mut self, service: &str, saved: &States) -> BTreeSet<String> {
        let mut skipped = BTreeSet::new();
        for (key, item) in saved {
            let extras = item.extras.as_deref().cloned().unwrap_or_default();
            let saved = Saved {
                document: item.document.clone(),
                expires_ms: item.expires_ms,
                version: item.version,
                updated_ms: item.updated_ms,
                extras,
                is_forced: false,
            };
            match self.write("app", service, key, Change::Reinstate(Box::new(saved))) {
                Response::Written(_) => {}
                Response::Error(error) if error.code == Code::ConditionFailed => {
                    _ = skipped.insert(format!("{service}/{key}"))
                }
                other => panic!("{other:?}"),
            }
        }
        self.steps.push(format!("restored {service} without {skipped:?}"));
        skipped
    }
}

/// Returns how many entities were put back, and how many were skipped.
fn repair(seed: u64) -> (usize, usize) {
    let (mut trial, is_undo) = (Trial::new(seed), seed.is_multiple_of(2));
    let (campaigns, profiles) = (trial.states("campaign"), trial.states("profile"));
    let since_ms = trial.cluster.clock().wall_ms;
    (0..12).for_each(|_| trial.step());
    let (accounts, spoiled) = (trial.states("account"), trial.states("campaign"));
    let skipped = match is_undo {
        true => trial.undo(since_ms),
        false => &trial.restore("campaign", &campaigns) | &trial.restore("profile", &profiles),
    };
    // Each timer falls due.
    trial.cluster.now = trial.cluster.now + Span::secs(20);
    trial.cluster.run(200);
    let [accounts_after, campaigns_after, profiles_after] =
        ["account", "campaign", "profile"].map(|service| trial.states(service));
    let context = format!("seed {seed}:\n{}", trial.steps.join("\n"));
    let is_skipped = |key: &str| skipped.contains(&format!("campaign/{key}"));

    assert_eq!(
        total(&accounts_after, "fees"),
        total(&accounts, "fees"),
        "an action ran; {context}"
    );
    let lost: i64 = trial
        .lost
        .iter()
        .filter(|(key, _)| is_skipped(key) || !campaigns.contains_key(*key))
        .map(|(_, money)| money)
        .sum();
    assert_eq!(
        total(&campaigns_after, "money") + lost,
        MONEY * CAMPAIGNS as i64,
        "money; {context}"
    );
    let mut put_back = 0;
    for key in (0..=CAMPAIGNS).map(|n| format!("k{n}")) {
        let rings = accounts_after
            .get(&key)
            .map_or(0, |account| document(account)["rings"].as_i64().unwrap());
        assert!(rings <= 1, "the timer of {key} fired again; {context}");
        let (before, after) = (campaigns.get(&key), campaigns_after.get(&key));
        if is_skipped(&key) || !is_undo && before.is_none() {
            continue;
        }
        // The mistakes change only these fields, and the money.
        let own = |item: Option<&ListItem>| {
            item.map(document)
                .map(|all| ["name", "status", "ends", "account"].map(|field| all[field].clone()))
        };
        assert_eq!(own(after), own(before), "{key}; {context}");
        put_back += usize::from(own(spoiled.get(&key)) != own(before));
        let Some(after) = after else { continue };
        assert_eq!(
            (rings, &document(after)["rings"]),
            (1, &json!(1)),
            "the timer of {key}; {context}"
        );
        let confirmed = after
            .extras
            .iter()
            .flat_map(|extras| &extras.confirmed)
            .map(|(_, amount)| amount)
            .sum::<i64>();
        assert_eq!(
            confirmed,
            trial.spent.get(&key).copied().unwrap_or(0),
            "the pool of {key}; {context}"
        );
        if let Some(note) = trial
            .notes
            .get(&key)
            .filter(|_| is_undo && !trial.lost.contains_key(&key))
        {
            assert_eq!(document(after)["note"], *note, "the note of {key}; {context}");
        }
        for (child, item) in profiles
            .iter()
            .filter(|(child, _)| child.starts_with(&key) && !skipped.contains(&format!("profile/{child}")))
        {
            assert_eq!(
                profiles_after.get(child).map(document),
                Some(document(item)),
                "{child}; {context}"
            );
        }
    }
    (put_back, skipped.len())
}

fn repair_all(seeds: std::ops::Range<u64>) {
    let (put_back, skipped): (Vec<_>, Vec<_>) = seeds.map(repair).unzip();
    let [put_back, skipped] = [put_back, skipped].map(|counts| counts.iter().sum::<usize>());
    assert!(
        put_back > skipped / 4 && skipped > 0,
        "{put_back} put back, {skipped} skipped"
    );
}

#[test]
fn a_repair_puts_back_or_lists_each_entity_and_repeats_nothing() {
    repair_all(0..24);
}

mod sweep {
    #[test]
    #[ignore = "sweep"]
    fn many_repairs_repeat_nothing() {
        super::repair_all(24..2_000);
    }
}
