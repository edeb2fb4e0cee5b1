//! Pairs of faults, and limits, on real processes.
use crate::support::Sandbox;

/// Damages one follower of a shard, after another is lost.
const LOSE_AND_DAMAGE: &str = r#"settle; isxctl cluster set --heal-after 10s --yes
    isxctl service create job; isxctl entity job put k --data '{"n":1}'
    shard=$(isxctl shard list --service job -o name)
    nodes() { isxctl shard show $shard -o json | grep -oE '"node": *"n[0-9]"' | grep -oE 'n[0-9]' | sort -u; }
    set -- $(nodes | grep -v "$(leader $shard)")
    isxctl dev kill $1; isxctl dev chaos damage $2 --shard $shard
    # The repair can be over before health is asked.
    await "! nodes | grep $1 && [ \$(nodes | wc -l) = $VOTERS ] && ! finding 'SHARD_AT_RISK|REPLICA_' && idle"
    says '"n": ?1' isxctl entity job get k -o json
    isxctl entity job put k --data '{"n":2}'
    # With two replicas of three, the result is partial.
    fails $((VOTERS == 3 ? 0 : 10)) same isxctl shard verify $shard --timeout 60s"#;

fn run(options: &str, script: &str) {
    Sandbox::empty().sh(&format!(
        "isxctl dev up {options} || [ $? = 7 ]; await serving\n{script}"
    ));
}

#[test]
#[ignore = "sweep"]
fn a_shard_with_a_lost_node_and_a_damaged_row_heals_onto_a_free_node() {
    run("--nodes 4 --presplit 1", &format!("VOTERS=3; {LOSE_AND_DAMAGE}"));
}

#[test]
#[ignore = "sweep"]
fn a_shard_with_a_lost_node_and_a_damaged_row_heals_without_a_free_node() {
    run("--nodes 3 --presplit 1", &format!("VOTERS=2; {LOSE_AND_DAMAGE}"));
}

#[test]
#[ignore = "sweep"]
fn a_merge_on_slow_disks_reports_what_happened() {
    run(
        "",
        r#"settle; for node in n1 n2 n3; do isxctl dev chaos slow-disk $node --delay 700ms; done
        code=0; isxctl shard merge s-1 s-2 --yes --timeout 60s || code=$?
        isxctl dev chaos heal; await 'idle && serving'
        if isxctl shard list -o name | grep -x s-2; then [ $code = 5 ]; else [ $code = 0 ]; fi"#,
    );
}

#[test]
#[ignore = "sweep"]
fn services_with_schemas_are_created_in_parallel() {
    run(
        "",
        r#"for node in n1 n2 n3; do isxctl dev chaos slow-disk $node --delay 20ms; done
        for name in s{a..h}; do printf 'service = "%s"\n' $name > $name.toml; done
        printf '%s\n' s{a..h} | xargs -P 8 -I NAME isxctl service create NAME --schema NAME.toml --timeout 60s
        for name in s{a..h}; do isxctl schema show $name; done"#,
    );
}

#[test]
#[ignore = "sweep"]
fn a_cluster_with_1200_initial_shards_splits_and_creates_services() {
    run(
        "--nodes 1 --presplit 600",
        r#"isxctl campaign put zzzzz --data '{"a":1}'
        isxctl shard split s-600 --at zzzz --yes --timeout 60s; isxctl campaign get zzzzz
        isxctl service create q --replicas 1; isxctl entity q put k --data '{}'
        [ $(isxctl shard list -o name | wc -l) = 1203 ]; ! finding KEYS_WITHOUT_SHARD"#,
    );
}

#[test]
#[ignore = "sweep"]
fn deleted_data_directories_are_reported_and_can_be_backed_up() {
    run(
        "",
        r#"settle; isxctl campaign put c --data '{"v":"kept"}'; data=dev
        mv $data/n1/data aside; await 'finding DATA_DELETED'
        await '! isxctl node ok-to-stop n2'
        isxctl campaign put d --data '{}' --timeout 60s
        mv aside $data/n1/data; await '! finding DATA_DELETED && isxctl node ok-to-stop n2'
        rm -r $data/n[123]/data; await '[ $(isxctl health -o name | grep -c DATA_DELETED) = 3 ]'
        await "(isxctl campaign put e --data '{}' 2>&1 || true) | grep 'files were deleted'"
        fails 16 'files were deleted' isxctl campaign delete c --yes
        if finding 'SHARD_NO_QUORUM|DISK_FULL'; then false; fi
        isxctl backup create --to rescue --timeout 60s
        isxctl dev up --fresh --yes; isxctl restore run --from rescue --yes; says kept isxctl campaign get c"#,
    );
}

#[test]
#[ignore = "sweep"]
fn an_answered_id_of_the_library_takes_effect_once() {
    run(
        "--nodes 1",
        r#"isxctl service create job --replicas 1
        isxctl entity job put first --data '{}'; isxctl entity job watch --all -o jsonl > changes &
        await "isxctl entity job put first --data '{}' && [ -s changes ]"
        isxctl bench --service job --clients 1 --keys 1 --rate 100 --warmup 0s --duration 1s
        await 'line=$(grep -v first changes | grep -m1 "\"version\":3,")'; kill $!
        key=$(grep -oP '"key":"\K[^"]+' <<< $line | head -1); id=$(grep -oP 'r-[0-9a-z]{26}' <<< $line)
        fails 9 unknown isxctl entity job put $key --data '{"late":1}' --request-id $id --timeout 1s
        ! isxctl entity job get $key | grep late"#,
    );
}

#[test]
#[ignore = "sweep"]
fn a_cancelled_merge_on_slow_disks_reports_what_happened() {
    run(
        "",
        r#"settle; for node in n1 n2 n3; do isxctl dev chaos slow-disk $node --delay 300ms; done
        isxctl shard merge s-1 s-2 --yes --no-wait --timeout 60s; op=$(newest_op merge)
        await "isxctl shard show s-2 -o json | grep 'frozen for s-1' || ! isxctl shard show s-2"
        said=$(isxctl op cancel $op --timeout 60s 2>&1) || true; echo "$said"
        isxctl dev chaos heal; await 'idle && serving'
        if isxctl shard list -o name | grep -x s-2; then ! grep -E 'anyway|done' <<< $said; else grep -E 'anyway|done' <<< $said; fi"#,
    );
}
