//! Two of three disks are wiped under load.
use super::bank::{self, Load};
use super::{json, on};
use crate::support::Sandbox;

/// The survivor stops `lag` transfers before the others.
pub fn wipe_two_of_three(lag: usize, nodes: u32) {
    let home = &Sandbox::empty();
    bank::open(home, 3);
    let mut load = Load::start(home);
    load.after(200);
    if lag > 0 {
        on(home, "a", "isxctl dev kill n1");
        load.after(lag);
    }
    on(
        home,
        "a",
        "isxctl dev kill n2 & isxctl dev kill n3; wait; rm -r dev/a/n{2,3}/data",
    );
    if lag == 0 {
        // Silence alone does not show that data is lost. The nodes report it when they fail to start.
        let restart = "[ -z \"$( (isxctl health || true) | grep 'isxctl recover')\" ]; for node in n2 n3; do fails 1 'no data in' isxctl dev start $node; done; \
            fails 78 'do not delete this directory' isxd inspect dev/a/n1; \
            fails 78 'do not delete this file' isxd inspect dev/a/n1/data/state.redb";
        on(home, "a", restart);
        let advice = "await \"(isxctl status || true) | grep 'why SHARD_NO_QUORUM'\"; \
            for command in 'why SHARD_NO_QUORUM' health 'why s-1'; do await \"(isxctl $command || true) | grep 'isxctl recover'\"; done";
        on(
            home,
            "a",
            &format!("{advice}; fails 17 'cannot salvage' isxctl recover plan dev/a/n1/data; isxctl dev kill n1"),
        );
    }
    load.stop();

    let plan = json(home, "a", "recover plan dev/a/n1/isxd.toml");
    // The second run finds the work done.
    let recover = "isxctl recover run dev/a/n1/isxd.toml --to b --yes --timeout 20s";
    on(
        home,
        "new",
        &format!("new_cluster new {nodes}; {recover}; {recover}; isxctl backup verify --from b"),
    );
    let (_, transfers) = bank::books(home, "new");
    let lost = Vec::from_iter(
        load.after(0)
            .into_iter()
            .filter(|transfer| transfers.get(&transfer.id).is_none_or(|[sent, _]| *sent == 0)),
    );
    for transfer in &lost {
        let mut ranges = plan["ranges"].as_array().unwrap().iter().rev();
        let range = ranges
            .find(|range| range["service"] == "account" && range["start"].as_str() <= Some(&transfer.from))
            .unwrap();
        assert!(
            (1..=transfer.acknowledged_ms).contains(&range["lostFromMs"].as_u64().unwrap()),
            "{transfer:?} in {range}"
        );
    }
    assert_eq!(
        transfers
            .iter()
            .find(|(_, [sent, received])| *sent > 1 || *received > 1),
        None
    );
    let reported: u64 = plan["pairs"]
        .as_array()
        .unwrap()
        .iter()
        .map(|pair| pair["count"].as_u64().unwrap())
        .sum();
    let unmatched = transfers.values().filter(|[sent, received]| sent != received).count();
    println!(
        "{} transfers, {} lost, {unmatched} with one end, {reported} messages reported",
        transfers.len(),
        lost.len()
    );
    assert!(unmatched as u64 <= reported && lost.len() + 4 >= lag, "{plan}");
}
