//! Recovery in place with other sources than a survivor, and after it was interrupted.
use crate::backup::{in_place, on};
use crate::support::Sandbox;

#[test]
#[ignore = "sweep"]
fn two_of_five_disks_are_wiped_under_load() {
    for lag in [0, 60, 500] {
        in_place::wipe_two_of_five(lag);
    }
}

#[test]
#[ignore = "sweep"]
fn a_range_without_survivors_comes_from_the_continuous_backup() {
    let script = r#"
        new_cluster a 5; settle
        isxctl service create single --replicas 1
        await 'isxctl entity single put early --data {}'
        follow --to b
        isxctl entity single put late --data {}
        stop collector; isxctl backup follow --to b --once
        node=$(holders "$(isxctl shard list -o name --service single)")
        isxctl dev kill $node; rm -r dev/a/$node/data
        isxctl backup create --to b --lost $node; isxctl backup prune --from b --keep 1 --yes
        fails 13 'nothing has the keys' isxctl recover run --lost $node --to none --confirm $node
        fails 10 'single .* none' isxctl backup create --to empty --lost $node
        says 'single .* backup' isxctl recover plan --lost $node --from b
        says 'not all affected pairs' isxctl recover plan --lost $node --from b
        isxctl recover run --lost $node --from b --confirm $node
        [ "$(isxctl entity single list -o name | xargs)" = "early late" ]
        isxctl entity single put after --data {}
        isxctl backup follow --to b --once
        isxctl dev down; new_cluster c 1; isxctl restore run --from b --yes
        [ "$(isxctl entity single list -o name | xargs)" = "after early late" ]"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_recovery_that_is_killed_while_it_loads_continues() {
    let script = r#"
        new_cluster a 5; settle; fill 30000
        await '[ "$(holders s-0 | wc -l)" = 5 ]'
        for shard in $(isxctl shard list -o name --service campaign); do place $shard n3 n4 n5; done
        before=$(contents); earlier=$(isxctl backup create --to earlier -o name)
        isxctl dev kill n4; isxctl dev kill n5
        isxctl recover run --lost n4,n5 --to b --confirm n4,n5 -o json &> recover.log &
        echo $! > recover.pid
        kill_loading_recovery
        grep 'isx.message.*MAY BE LOST' recover.log
        fails 4 'being recovered' isxctl backup create --to other
        says 'has not finished' isxctl recover plan --lost n4,n5
        fails 3 'name an earlier one' isxctl recover run --lost n4,n5 --to earlier --confirm n4,n5
        case $starts_over in
            0) fails 0 'an earlier recovery has not finished' isxctl backup create --lost n4,n5 --to b
               isxctl backup prune --from b --keep 1 --yes ;;
            1) rm -r b; isxctl recover run --lost n4,n5 --from earlier --backup $earlier --confirm n4,n5 ;;
            2) rm -r b; isxctl recover run --lost n4,n5 --from earlier --allow-gaps --confirm n4,n5 ;;
        esac
        isxctl recover run --lost n4,n5 --to b --confirm n4,n5
        [ "$(contents)" = "$before" ]
        await '! finding RESTORE_UNFINISHED'
        (isxctl health || true) | grep 'n4 .*was given up'
        # The node may still be running when the command returns.
        isxctl dev start n4 || true
        await 'grep -q "n4 was given up" $ISX_DEV_DIR/n4/log'"#;
    for starts_over in 0..3 {
        on(&Sandbox::empty(), "a", &format!("starts_over={starts_over}{script}"));
    }
}

#[test]
#[ignore = "sweep"]
fn a_collector_and_a_standby_with_the_old_key_stop() {
    let script = r#"
        new_cluster a 1
        for key in old new; do openssl rand -hex 32 > $key.key; done
        follow --to b --key-file old.key
        new_cluster s 1
        isxctl standby follow --from b --key-file old.key --yes &> standby.log &
        await 'grep -q ^following standby.log'
        use a; isxctl backup rekey --from b --key-file old.key --new-key-file new.key --yes
        await 'isxctl campaign put c-1 --data {} > /dev/null; grep -q "key of b was changed" collector.log'
        isxctl backup follow --to b --key-file new.key --once
        await 'grep -q "key of b was changed" standby.log'
        use s; isxctl standby promote --from b --key-file new.key --yes; isxctl campaign get c-1"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn survivors_in_any_lane_and_a_lost_lane_are_recovered() {
    let script = r#"
        use a; isxctl dev up --nodes 5 --lanes 2 --presplit 10 > /dev/null || [ $? = 7 ]; await serving
        await '[ "$(holders s-0 | wc -l)" = 5 ]'
        isxctl rebalance auto off --yes; fill 2000; before=$(contents)
        in_lane_1() { isxctl shard list -o plain --columns SHARD,LANES --service campaign | awk '$2 !~ /0/ { print $1 }'; }
        await 'isxctl shard scatter --service campaign --goal load --yes --timeout 60s && [ "$(in_lane_1)" ]'
        shard=$(in_lane_1 | sed -n 1p); read -r first second third <<< "$(holders $shard | xargs)"
        isxctl dev kill $first; isxctl dev kill $second
        rm -r dev/a/$second/data/lanes/1; isxd forget-lane 1 --config dev/a/$second/isxd.toml --yes
        isxctl dev start $second || [ $? = 7 ]
        lost=$first,$second/1
        says "$third/1" isxctl recover plan --lost $lost
        isxctl recover run --lost $lost --to b --confirm $lost
        [ "$(contents)" = "$before" ]"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn a_loss_during_a_recovery_is_recovered_from_its_backup() {
    let script = r#"
        new_cluster a 5; settle
        await '[ "$(holders s-0 | wc -l)" = 5 ]'
        isxctl service create single --replicas 1; await 'isxctl entity single put early --data {}'
        isxctl backup create --to earlier
        campaigns 30000 > rows.jsonl; isxctl entity single import rows.jsonl -q --timeout 60s > /dev/null
        rows() { isxctl entity single export -q --timeout 60s | cksum; }
        holder() { holders "$(isxctl shard list -o name --service single)"; }
        before=$(rows); isxctl backup create --to b
        first=$(holder); isxctl dev kill $first; await 'isxctl user list'
        isxctl recover run --lost $first --to b --confirm $first &> recover.log &
        echo $! > recover.pid
        kill_loading_recovery
        next=$(holder); isxctl dev kill $next; await 'isxctl user list'
        fails 3 'has saved the survivors' isxctl recover run --lost $next --from earlier --confirm $next
        isxctl recover run --lost $next --from earlier --to b --confirm $next
        [ "$(rows)" = "$before" ]"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn the_loss_of_all_signers_is_reported_before_a_join_can_hang() {
    let script = r#"
        new_cluster a 5; settle
        await '[ "$(holders s-0 | wc -l)" = 5 ]'
        place $(isxctl shard list -o name --service campaign | sed -n 1p) n1 n2 n3
        isxctl dev kill n1; isxctl dev kill n2; await 'isxctl user list'
        says 'give a remaining node the CA key' isxctl recover run --lost n1,n2 --to b --confirm n1,n2
        (isxctl health || true) | grep 'SIGNERS_FEW.*copy ca.key'
        fails 7 'no node with the CA key' isxctl dev add
        says 'without it, no node can sign' isxctl node add --replaces n1"#;
    on(&Sandbox::empty(), "a", script);
}

#[test]
#[ignore = "sweep"]
fn queries_by_time_work_while_a_recovery_checks_the_indexes() {
    let script = r#"
        new_cluster a 3; settle
        isxctl service create single --replicas 1
        isxctl service create event --schema - <<< 'service = "event"
            fields.at = { type = "timestamp", index = true }'
        isxctl entity event put e --data '{"at":"2027-01-02T00:00:00Z"}'; await delivered
        # The check cannot pass a frozen shard.
        isxctl shard freeze "$(isxctl shard list -o name --service event)" --for 1h --yes
        node=$(holders "$(isxctl shard list -o name --service single)")
        isxctl dev kill $node
        isxctl recover run --lost $node --to b --allow-gaps --confirm $node
        says '^e$' isxctl entity event list --where 'at>2027-01-01T00:00:00Z' -o name
        for other in $(printf 'n%d\n' 1 2 3 | grep -v $node); do isxctl dev kill $other; isxctl dev start $other || [ $? = 7 ]; done
        says '^e$' isxctl entity event list --where 'at>2027-01-01T00:00:00Z' -o name --timeout 60s"#;
    on(&Sandbox::empty(), "a", script);
}
