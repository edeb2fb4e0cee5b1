//! Twenty faults, caused on real nodes: `isxctl why` names each. With `--nocapture` the answers are printed.
use serde_json::Value;

use super::up;
use crate::support::{Sandbox, items};

/// Its name; the lines that cause it; the object; the causes wanted, each below the one before; the lines that end it.
///
/// A cause is a code and a part of its sentence, or of who ordered it.
type Fault = (
    &'static str,
    &'static str,
    &'static str,
    &'static [(&'static str, &'static str)],
    &'static str,
);

const OF_OPERATORS: [Fault; 6] = [
    ("hibernation wake", "", "s-4", &[("ASLEEP", "wake")], ""),
    (
        "frozen shard",
        "isxctl shard freeze s-1 --for 10m",
        "campaign/c-1",
        &[("FROZEN", "operator")],
        "isxctl shard thaw s-1",
    ),
    (
        "merge waiting",
        "isxctl shard freeze s-2 --for 10m; isxctl shard merge s-1 s-2 --yes --no-wait",
        "s-1",
        &[("OPERATION", "merge s-1 and s-2"), ("FROZEN", "s-2")],
        "",
    ),
    (
        "paused op",
        "isxctl op pause $(newest_op merge)",
        "$(newest_op merge)",
        &[("OPERATION_PAUSED", "operator")],
        "isxctl op cancel $(newest_op merge); isxctl shard thaw s-2",
    ),
    (
        "parked message",
        "isxctl campaign put c-1 --data '{}'; isxctl profile put p-1 --data '{}'
         isxctl campaign send c-1 --to profile/p-1 --action pause
         isxctl activity park campaign/c-1 profile/p-1 --because 'a test'",
        "campaign/c-1 profile/p-1",
        &[("MESSAGES_PARKED", "a test")],
        "isxctl activity unpark campaign/c-1 profile/p-1",
    ),
    (
        "unbuilt index",
        r#"isxctl service create shop; isxctl entity shop put s --data '{"town":"Ulm"}'
           isxctl shard freeze $(isxctl shard list --service shop -o name) --for 1m --yes
           printf '%s\n' 'service = "shop"' '[fields]' 'town = { type = "string", index = true }' | isxctl schema apply -f - --timeout 3s"#,
        "shop.by-town",
        &[("INDEX_UNBUILT", "operator")],
        "isxctl shard thaw $(isxctl shard list --service shop -o name)",
    ),
];

/// `lone` is a service with one copy, and the file `lone` names its node.
const OF_MACHINES: [Fault; 8] = [
    ("full disk", "isxctl dev chaos full-disk n2", "campaign/c-1", &[("DISK_FULL", "n2")], "isxctl dev chaos heal"),
    ("slow disk", "isxctl dev chaos slow-disk n2; puts 5 c-1", "n2", &[("DISK_SLOW", "a sync took")], "isxctl dev chaos heal"),
    (
        "lagging follower",
        "isxctl shard lead s-1 --on n1 --timeout 60s; isxctl dev chaos slow-disk n2 --delay 10s; puts 1000 c-1 > /dev/null 2>&1 &",
        "s-1",
        &[("FOLLOWER_BEHIND", "n2"), ("DISK_SLOW", "n2")],
        "isxctl dev chaos heal",
    ),
    (
        "receiver unreachable",
        "isxctl entity lone put l-1 --timeout 60s --data '{\"stock\":5}'; leader $(isxctl shard list --service lone -o name) > lone
         isxctl activity reserve profile/p-1 lone/l-1 --resource stock --amount 1 --deadline 5s --timeout 30s; isxctl dev kill $(cat lone)
         isxctl campaign send c-1 --to lone/l-1 --action pause --timeout 60s",
        "campaign/c-1",
        &[("MESSAGES", "lone/l-1"), ("NO_QUORUM", ""), ("NODE_SILENT", "")],
        "",
    ),
    (
        "tentative past deadline",
        "",
        "profile/p-1",
        &[("TENTATIVE_LATE", "lone/l-1"), ("NO_QUORUM", ""), ("NODE_SILENT", "")],
        "isxctl dev up",
    ),
    (
        "damaged copy",
        "isxctl dev chaos damage $(cat lone) --shard $(isxctl shard list --service lone -o name)",
        "lone/l-1",
        &[("REPLICA_DAMAGED", "damaged on purpose")],
        "",
    ),
    ("dead leader", "isxctl shard lead s-1 --on n3 --timeout 60s; isxctl dev kill n3", "s-1", &[("NODE_SILENT", "n3")], ""),
    ("no quorum", "isxctl dev kill n2", "campaign/c-1", &[("NO_QUORUM", "n2, n3"), ("NODE_SILENT", "n2")], ""),
];

const OF_LOAD: [Fault; 2] = [
    ("hot shard", "puts 4000 'z-&'", "s-2", &[("HOT_SHARD", "s-2")], ""),
    (
        "throttled caller",
        "isxctl dev down; ISX_NETWORK_CALLER_RATE=20 isxctl dev up; puts 200 'c-&' > /dev/null 2>&1 &",
        "caller/operator",
        &[("CALLER_THROTTLED", "operator")],
        "",
    ),
];

/// `n4` is the only node that can take what `n1` holds. The drain's copies are slow, so that it is still under way when that changes.
const OF_PLACEMENT: [Fault; 4] = [
    (
        "blocked drain: no node",
        "isxctl dev chaos slow-disk n4 --delay 2s; isxctl node drain n1 --for leave --yes --no-wait --pace gentle
         isxctl node maintenance on n4 --for 1h; isxctl dev chaos heal",
        "n1",
        &[("OPERATION", "drain n1"), ("NO_TARGET_NODE", "")],
        "",
    ),
    (
        "blocked drain: no zone",
        "isxctl op pause $(newest_op drain); isxctl rule set profile --zones 3 --yes --even-if-unmet; isxctl node label n4 zone=b
         isxctl node maintenance off n4; isxctl op resume $(newest_op drain)",
        "$(newest_op drain)",
        &[("NO_TARGET_ZONE", "")],
        "",
    ),
    (
        "blocked drain: disk",
        "isxctl dev chaos full-disk n4; await 'finding DISK_FULL'; isxctl node label n4 zone=a",
        "$(newest_op drain)",
        &[("DISK_PROJECTED", "n4")],
        "isxctl dev chaos heal; isxctl op wait $(newest_op drain)",
    ),
    ("cooldown", "isxctl node undrain n1; isxctl shard move s-1 --from n4 --to n1 --yes", "s-1", &[("COOLDOWN", "n1")], ""),
];

const OF_IDENTITIES: [Fault; 2] = [
    (
        "expired certificate",
        "isxctl dev down; sed -i /^ca_key/d dev/n?/isxd.toml; cd dev
         isxctl cert issue-node n3 --ca ca.pem --ca-key ca.key --key n3/node.key --out n3/node.pem --ttl 15s; isxctl dev up",
        "n3",
        &[("CERTIFICATE_EXPIRED", "n3")],
        "",
    ),
    (
        "refused node",
        "isxctl dev kill n3; cp -r dev/n3/data old; isxctl dev up; puts 50 'c-&'; isxctl shard verify s-1 --timeout 60s
         isxctl dev kill n3; rm -r dev/n3/data; mv old dev/n3/data; isxctl dev start n3 || true",
        "n3",
        &[("NODE_REFUSED", "n3")],
        "",
    ),
];

/// Whether the wanted causes are there, each below the one before.
fn names(rows: &[Value], wanted: &[(&str, &str)]) -> bool {
    let Some(((code, part), deeper)) = wanted.split_first() else {
        return true;
    };
    rows.iter().enumerate().any(|(at, row)| {
        let below = rows[at + 1..]
            .iter()
            .take_while(|below| below["level"].as_u64() > row["level"].as_u64())
            .count();
        row["code"] == *code
            && format!("{} {}", row["what"], row["by"]).contains(part)
            && names(&rows[at + 1..][..below], deeper)
    })
}

fn cause(place: &Sandbox, faults: &[Fault]) {
    for (name, cause, object, wanted, end) in faults {
        place.sh(cause);
        let found = place.until(&format!("isxctl why {object}"), name, |document| {
            names(items(document), wanted)
        });
        let rows = items(&found)
            .iter()
            .map(|row| format!("\n  {} {} {}", row["level"], row["code"], row["what"]));
        println!("{name}: {}{}", found["summary"], rows.collect::<String>());
        place.sh(end);
    }
}

#[test]
#[ignore = "slow"]
fn what_operators_cause() {
    let place = up("");
    assert!(!names(
        items(&place.until("isxctl why s-1", "an answer", Value::is_object)),
        &[("FROZEN", "")]
    ));
    cause(&place, &OF_OPERATORS);
}

#[test]
#[ignore = "slow"]
fn what_machines_cause() {
    let place = up(
        r#"printf '%s\n' 'service = "lone"' '[fields]' 'stock = { type = "integer" }' '[pool.stock]' > lone.toml
        isxctl service create lone --replicas 1 --schema lone.toml --timeout 30s
        isxctl profile put p-1 --data '{}'"#,
    );
    cause(&place, &OF_MACHINES);
    // Two of three are dead: each screen answers, and names them.
    for screen in ["status", "health", "why", "node list", "doctor", "top", "config show"] {
        place.until(&format!("isxctl {screen}"), "who is missing", |document| {
            document["missing"] == serde_json::json!(["n2", "n3"])
        });
    }
    assert!(place.sh("isxctl status --stale 2>&1").contains("stale: "));
}

#[test]
#[ignore = "slow"]
fn what_load_causes() {
    cause(&up(""), &OF_LOAD);
}

#[test]
#[ignore = "slow"]
fn what_placement_causes() {
    // A gentle drain begins 16 moves at a time, and the slow disk holds those up. So others are left for the faults to block.
    let setup = "seq -f n%g 10 45 | isxctl shard split s-4 --keys-from - --yes --timeout 60s; isxctl dev add";
    cause(&up(setup), &OF_PLACEMENT);
}

#[test]
#[ignore = "slow"]
fn what_identities_cause() {
    cause(&up(""), &OF_IDENTITIES[..1]);
    cause(&up(""), &OF_IDENTITIES[1..]);
}
