//! Two of five nodes are wiped under load, and the cluster is recovered in place.
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::Value;

use super::bank::{self, Load};
use super::{json, on};
use crate::support::{Sandbox, test};

/// The accounts from a-20 to a-39 have the replicas n3, n4 and n5. The others keep a majority without n4 and n5.
const PLACE: &str = r#"
    await '[ "$(holders s-0 | wc -l)" = 5 ]'
    mapfile -t shards < <(isxctl shard list -o name --service account)
    place ${shards[0]} n2 n3 n4; place ${shards[1]} n3 n4 n5; place ${shards[2]} n1 n2 n3"#;

/// Writes to the shards that keep their majority until `stop` is set. No request may fail.
fn write_elsewhere(home: &Sandbox, stop: &AtomicBool) {
    test(async {
        let (client, mut count) = (bank::connect(&home.path("a.toml")).await, 0);
        while !stop.load(Ordering::Relaxed) {
            for key in ["a-0x", "a-4x"] {
                let commit = isx::protocol::commit::Commit::from_json(br#"{"put":{"balance":0}}"#).unwrap();
                client.commit("account", key, commit).await.unwrap();
                count += 1;
            }
        }
        println!("{count} writes to the other shards");
        assert!(count > 0);
    })
}

struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The survivor n3 stops `lag` transfers before the loss.
pub fn wipe_two_of_five(lag: usize) {
    let (home, stop) = (&Sandbox::empty(), &AtomicBool::new(false));
    bank::open(home, 5);
    on(home, "a", PLACE);
    let mut load = Load::start(home);
    load.after(100);
    on(home, "a", "fails 5 'n4 is running' isxctl recover plan --lost n4,n5");
    if lag > 0 {
        on(home, "a", "isxctl dev kill n3");
        load.after(lag);
    }
    let wipe = r#"
        isxctl dev kill n4 & isxctl dev kill n5; wait; rm -r dev/a/n{4,5}/data
        isxctl dev start n3 || true
        await 'isxctl entity account get a-00 && isxctl entity account get a-40'"#;
    on(home, "a", wipe);
    let (plan, recovered) = std::thread::scope(|scope| {
        let (writer, stopper) = (scope.spawn(|| write_elsewhere(home, stop)), StopOnDrop(stop));
        let plan = json(home, "a", "recover plan --lost n4,n5");
        let refusals = r#"
            fails 3 'no node' isxctl recover plan --lost n4,n9
            fails 13 '--confirm n4,n5' isxctl recover run --lost n4,n5 --to b --yes
            isxctl backup create --to left --lost n4,n5; isxctl backup verify --from left"#;
        on(home, "a", refusals);
        let recovered = json(home, "a", "recover run --lost n4,n5 --to b --confirm n4,n5");
        drop(stopper);
        writer.join().unwrap();
        (plan, recovered)
    });
    load.after(50);
    load.stop();
    let afterwards = r#"
        says 'nothing to recover' isxctl recover run --lost n4,n5 --to b --confirm n4,n5
        isxctl backup verify --from b; isxctl backup create --to b
        isxctl entity account get a-20 -o json | grep -E '"version": *1000000[0-9]{3}'
        timeout 60 isxctl entity account watch --all --from-start --limit 60"#;
    on(home, "a", afterwards);

    let accounts = |report: &Value| {
        let ranges = report["ranges"].as_array().unwrap().iter();
        let own = Vec::from_iter(ranges.filter(|range| range["service"] == "account").cloned());
        assert!(
            matches!(&own[..], [range] if range["start"] == "a-20" && range["end"] == "a-40"),
            "{report}"
        );
        own[0]["lostFromMs"].as_u64().unwrap()
    };
    let (lost_from_ms, (_, transfers)) = (accounts(&plan), bank::books(home, "a"));
    assert_eq!(accounts(&recovered), lost_from_ms);
    let is_lost = |transfer: &bank::Transfer| transfers.get(&transfer.id).is_none_or(|[sent, _]| *sent == 0);
    let lost = Vec::from_iter(load.after(0).into_iter().filter(is_lost));
    for transfer in &lost {
        let is_in_range = ("a-20".."a-40").contains(&transfer.from.as_str());
        assert!(
            is_in_range && transfer.acknowledged_ms >= lost_from_ms,
            "{transfer:?} in {plan}"
        );
    }
    assert!(transfers.values().flatten().all(|&times| times <= 1));
    println!(
        "{} transfers, {} lost, pairs: {}",
        transfers.len(),
        lost.len(),
        recovered["pairs"].as_array().unwrap().len()
    );
    assert!(lag == 0 || !lost.is_empty());
}
