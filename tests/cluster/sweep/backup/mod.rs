//! `cargo xtask sweep backup`.
mod continuous;
mod in_place;
mod kills;
mod seams;

use crate::backup::{bank, on, recover};
use crate::support::Sandbox;

#[test]
#[ignore = "sweep"]
fn a_bank_under_splits_moves_and_kills_is_restored_exactly() {
    bank::back_up_and_restore(4, &[1, 3, 5]);
}

#[test]
#[ignore = "sweep"]
fn two_of_three_disks_are_wiped_under_load() {
    for (lag, nodes) in [(0, 3), (0, 3), (50, 1), (500, 3)] {
        recover::wipe_two_of_three(lag, nodes);
    }
}

#[test]
#[ignore = "sweep"]
fn ranges_without_a_survivor_come_from_the_backup() {
    let script = r#"
        new_cluster a 5
        # A new cluster of five moves replicas into separate zones, and a recovery cannot rule out a loss during a move.
        await 'isxctl rebalance plan | grep "zones that may be lost: 1 before" > /dev/null'
        settle; fill 260; isxctl backup create --to b
        isxctl campaign export | sed 's/"budget"/"later"/' > later.jsonl; isxctl campaign import later.jsonl
        # The planner decides which node holds some of the three shards, and not all.
        survivor=$(isxctl shard list --service campaign -o plain --columns REPLICAS | grep -o 'n[0-9]' | sort | uniq -c | awk '$1 < 3 && !found++ { print $2 }')
        for node in n1 n2 n3 n4 n5; do isxctl dev kill $node; done
        [ -z "$(isxctl recover plan dev/a/n{1,2,3,4}/isxd.toml -o json | grep mayBeLost | grep -v nothing)" ]
        isxd inspect --salvage --config dev/a/$survivor/isxd.toml --out one.salvage
        fails 17 'the same node' isxctl recover plan one.salvage dev/a/$survivor/isxd.toml
        sed '1s/campaign/Campaign/' one.salvage > altered; fails 17 checksum isxctl recover plan altered
        head -3 one.salvage > truncated; fails 17 incomplete isxctl recover plan truncated
        new_cluster new 3
        fails 13 allow-gaps isxctl recover run one.salvage --to b --yes
        says 'campaign .* backup ' isxctl recover run one.salvage --from b --yes
        isxctl campaign export > recovered
        [ $(wc -l < recovered) = 260 ]; grep -q '"later"' recovered; grep -q '"budget"' recovered"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn one_command_brings_back_100_000_deleted_entities() {
    let script = r#"
        new_cluster a 3; fill 100000; before=$(contents); isxctl backup create --to b
        delete_all; [ -z "$(isxctl campaign export -q)" ]
        time says 'missing +100000 created' isxctl restore run --from b --only-missing --yes
        [ "$(contents)" = "$before" ]
        isxctl audit | grep -E 'Delete +campaign'"#;
    print!("{}", on(&Sandbox::empty(), "a", script));
}

#[test]
#[ignore = "sweep"]
fn backups_work_on_s3() {
    let home = Sandbox::empty();
    let ports = [(); 8].map(|()| home.address().port().to_string()).join(" ");
    on(
        &home,
        "a",
        &format!("PORTS='{ports}'; . \"$REPO/tests/cluster/sweep/backup/s3.sh\""),
    );
}

#[test]
#[ignore = "sweep"]
fn a_large_round_crosses_a_slow_link() {
    let script = r#". "$REPO/tests/cluster/backup/fail_closed.sh"; a_large_round_crosses_a_slow_link"#;
    on(&Sandbox::empty(), "a", script);
}
