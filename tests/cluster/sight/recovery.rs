//! Damaged logs, older disk images and damaged replicas on real nodes.
use std::os::unix::fs::FileExt;

use super::up;
use crate::support::{Sandbox, items};

const BLOCK: usize = 4_096;

fn await_finding(place: &Sandbox, code: &str, text: &str) {
    place.until("isxctl health", code, |health| {
        items(health)
            .iter()
            .any(|item| item["code"] == code && item.to_string().contains(text))
    });
}

/// Flips a bit of the write `acknowledged` in a node's log. With `is_last`, the records behind it are erased.
fn damage_log(place: &Sandbox, node: &str, is_last: bool) {
    let path = place.sh(&format!("realpath dev/{node}/data/log.wal"));
    let log = std::fs::read(path.trim()).unwrap();
    let at = log.windows(12).position(|bytes| bytes == b"acknowledged").unwrap();
    let file = std::fs::OpenOptions::new().write(true).open(path.trim()).unwrap();
    file.write_all_at(b"A", at as u64).unwrap();
    if is_last {
        file.write_all_at(&vec![0; 64 * BLOCK], at.next_multiple_of(BLOCK) as u64)
            .unwrap();
    }
}

/// n3 is down and holds the only sound copy of `c-2`; n1 and n2 run.
fn with_a_damaged_tail() -> Sandbox {
    with_a_tail(|place| damage_log(place, "n2", true))
}

fn with_a_tail(damage: impl FnOnce(&Sandbox)) -> Sandbox {
    let place = after_a_power_cut();
    damage(&place);
    place.sh("isxctl dev start n1; isxctl dev start n2");
    await_finding(&place, "LOG_RECOVERING", "must hear from n3 ");
    place
}

/// All nodes are down, and n1 lacks `c-2`.
fn after_a_power_cut() -> Sandbox {
    up(r#"isxctl campaign put c-1 --data '{}' --timeout 60s
        isxctl dev kill n1
        pids=$(isxctl dev status | awk '$1 == "n2" || $1 == "n3" {print $3}')
        isxctl campaign put c-2 --data '{"v":"acknowledged"}' --timeout 60s
        kill -STOP $pids; isxctl dev kill n2; isxctl dev kill n3"#)
}

#[test]
#[ignore = "slow"]
fn a_damaged_last_record_is_restored_from_the_sound_copy() {
    let place = with_a_damaged_tail();
    await_finding(&place, "SHARD_NO_QUORUM", "s-1");
    assert!(place.run("isxctl why s-1").out.contains("LOG_RECOVERING"));
    assert!(place.sh("cat dev/n2/log").contains("was discarded"));
    assert!(
        place
            .sh("isxctl dev start n3; isxctl campaign get c-2 --timeout 60s")
            .contains("acknowledged")
    );
    await_finding(&place, "LOG_RECOVERED", "n2");
}

#[test]
#[ignore = "slow"]
fn an_operator_can_give_up_on_the_missing_voter() {
    let place = with_a_damaged_tail();
    let accept = "isxd accept-loss --config dev/n2/isxd.toml";
    assert_ne!(place.run(&format!("{accept} --yes")).code, 0, "the node runs");
    assert_eq!(place.run(&format!("isxctl dev kill n2; {accept}")).code, 2);
    place.sh("says 'may lack its latest acknowledged writes' isxd inspect dev/n2/data");
    assert!(place.sh(&format!("{accept} --yes")).contains("will vote"));
    place.sh("isxctl dev start n2; isxctl campaign get c-1 --timeout 60s");
    await_finding(&place, "LOSS_ACCEPTED", "the cluster refuses n3");
    place.sh(r#"isxctl campaign put c-2 --data '{"v":"again"}' --timeout 60s
        await 'isxctl events | grep "accept loss.* s-1"'
        fails 78 'given up' timeout 60 isxd run --config dev/n3/isxd.toml
        says acknowledged isxd inspect --config dev/n3/isxd.toml --export campaign --assume-committed"#);
}

#[test]
#[ignore = "slow"]
fn a_loss_accepted_before_any_restart_protects_the_missing_voter() {
    let place = after_a_power_cut();
    damage_log(&place, "n2", true);
    // n1 and n2 are a majority, but neither has `c-2`.
    place.sh(r#"isxctl recover plan dev/n1/isxd.toml dev/n2/isxd.toml > plan
        grep '^campaign.* writes from' plan; grep 'n2: this node may lack its latest acknowledged writes' plan"#);
    place.sh(
        r#"for run in 1 2; do says 'will vote' isxd accept-loss --yes --config dev/n2/isxd.toml; done
        isxctl dev start n1; isxctl dev start n2; isxctl campaign put c-2 --data '{}' --timeout 60s
        fails 78 'given up' timeout 60 isxd run --config dev/n3/isxd.toml
        says acknowledged isxd inspect --config dev/n3/isxd.toml --export campaign --assume-committed"#,
    );
}

#[test]
#[ignore = "slow"]
fn an_erased_end_of_the_log_is_restored_from_the_sound_copy() {
    let place = with_a_tail(|place| {
        let path = place.sh("realpath dev/n2/data/log.wal");
        let mut log = std::fs::read(path.trim()).unwrap();
        let at = log.windows(12).position(|bytes| bytes == b"acknowledged").unwrap() / BLOCK * BLOCK;
        log[at..at + 64 * BLOCK].fill(0);
        std::fs::write(path.trim(), log).unwrap();
    });
    place.sh("isxctl dev start n3; says acknowledged isxctl campaign get c-2 --timeout 60s");
}

#[test]
#[ignore = "slow"]
fn damage_to_a_closed_log_is_not_taken_for_a_torn_write() {
    let place = up(
        r#"isxctl dev kill n1; isxctl campaign put c-1 --data '{"v":"acknowledged"}' --timeout 60s
        isxctl dev kill n3; isxctl dev down"#,
    );
    damage_log(&place, "n2", false);
    assert_eq!(place.run("isxd inspect dev/n2/data").code, 74);
}

#[test]
#[ignore = "slow"]
fn a_peer_that_saw_a_later_start_refuses_the_image() {
    // The put needs n1 and n2, so n1 has accepted the second start of n2.
    let place = up(
        "isxctl dev kill n2; cp -r dev/n2/data image; isxctl dev kill n3; isxctl dev start n2
        isxctl campaign put c-1 --data '{}' --timeout 60s
        isxctl dev kill n1; isxctl dev kill n2; rm -r dev/n2/data; mv image dev/n2/data; isxctl dev start n1",
    );
    let refused = place.run("timeout 60 isxd run --config dev/n2/isxd.toml");
    assert_eq!(refused.code, 78);
    assert!(refused.err.contains("older image"));
    // At its next start the image no longer repeats a known start. It still may not vote.
    place.sh("isxctl dev kill n1; isxctl dev start n2");
    await_finding(&place, "LOG_RECOVERING", "refused");
}

#[test]
#[ignore = "slow"]
fn a_leader_with_a_slower_disk_compares_and_repairs() {
    let place = up(
        "isxctl shard lead s-1 --on n2 --pin 1h --timeout 60s; puts 3 'c-&'; isxctl dev chaos slow-disk n2 --delay 50ms",
    );
    let verify = "isxctl shard verify s-1 --timeout 60s";
    let replicas = |verified: &serde_json::Value| {
        items(verified)
            .iter()
            .map(|item| item["replica"].clone())
            .collect::<Vec<_>>()
    };
    let before = replicas(&serde_json::from_str(&place.sh(&format!("{verify} -o json"))).unwrap());
    place.sh("isxctl dev chaos damage n3 --shard s-1");
    let repaired = place.until(verify, "a new replica", |verified| {
        verified["result"] == "same" && replicas(verified) != before
    });
    assert_eq!(items(&repaired).len(), 3, "two replicas of three do not pass");
}
