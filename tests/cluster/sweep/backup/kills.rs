//! Kills isxctl or a node at later and later steps of each command, until the command ends before the kill.
use crate::backup::on;
use crate::support::Sandbox;

const ISXCTL: &str = "kill -9 $PPID";
const NODE: &str =
    "node=n$((FAULT_AT % 3 + 1)); isxctl dev kill $node && { isxctl dev start $node > /dev/null 2>&1 & }";

fn source() -> Sandbox {
    let home = Sandbox::empty();
    let script = r#"cc -shared -fPIC -o fault.so "$REPO/tests/cluster/sweep/backup/fault.c" -ldl
        new_cluster a 3; fill 3000; contents > expected; isxctl backup create --to b"#;
    on(&home, "a", script);
    home
}

/// `script` runs the victim as `struck isxctl ...`. What it prints to the file `states` is listed.
fn at_each_step(home: &Sandbox, fault: &str, next: fn(u32) -> u32, script: &str) {
    let struck =
        format!("struck() {{ FAULT='{fault}' FAULT_AT=$step LD_PRELOAD=$HOME/fault.so \"$@\"; }}; rm -f struck");
    let kills = std::iter::successors(Some(1), |&step| Some(next(step))).take_while(|step| {
        on(home, "a", &format!("step={step}; {struck}\n{script}"));
        home.path("struck").exists()
    });
    let kills = kills.count();
    println!(
        "{kills} times `{fault}`\n{}",
        home.sh("touch states; sort states | uniq -c; rm states")
    );
    assert!(kills >= 5);
}

#[test]
#[ignore = "sweep"]
fn a_killed_backup_or_prune_is_finished_by_the_next_run() {
    let home = &source();
    let create = "rm -rf k; struck isxctl backup create --to k || [ $? = 137 ]
        echo $(ls k/backups | wc -l) manifests, $(find k/chunks -type f | wc -l) chunks >> states
        isxctl backup create --to k; isxctl backup prune --from k --keep 9
        for id in $(isxctl backup list --from k -o name); do says '3000 entities' isxctl backup verify $id --from k; done
        [ -z \"$(find k/chunks k/backups -name '*#*')\" ]";
    at_each_step(home, ISXCTL, |step| step + 1 + step / 30, create);
    // The command itself outlasts a node.
    let create = "rm -rf k; struck isxctl backup create --to k; says '3000 entities' isxctl backup verify --from k; await serving";
    at_each_step(home, NODE, |step| step + 4 + step / 4, create);

    on(
        home,
        "a",
        "for round in 1 2; do fill 30; isxctl backup create --to b; done; cp -r b pruned; isxctl backup prune --from pruned --keep 1 --yes",
    );
    let prune = "rm -rf k; cp -r b k; struck isxctl backup prune --from k --keep 1 --yes || [ $? = 137 ]
        for id in $(isxctl backup list --from k -o name); do isxctl backup verify $id --from k; done
        isxctl backup prune --from k --keep 1 --yes; diff -r -x locks k pruned";
    at_each_step(home, ISXCTL, |step| step + 1, prune);
}

#[test]
#[ignore = "sweep"]
fn a_killed_restore_is_finished_by_the_next_run() {
    let home = &source();
    on(home, "a", "isxctl dev down");
    let restore = r#"new_cluster r 3; struck isxctl restore run --from b --yes || [ $? = 137 ]
        serves=$(isxctl campaign export -q --timeout 300ms | wc -l) || serves=nothing
        [[ $serves =~ ^(nothing|0|3000)$ ]]
        echo serves $serves, $(isxctl health -o name | grep -E 'RESTORE|FROZEN' | uniq) >> states
        isxctl restore run --from b --yes; contents | cmp - expected
        await 'serving && ! finding "RESTORE|FROZEN"'; for node in n1 n2 n3; do isxctl dev kill $node; done; rm -r dev/r r.toml"#;
    at_each_step(home, ISXCTL, |step| step + 7 + step / 4, restore);
    at_each_step(home, NODE, |step| step + 16 + step / 2, restore);
}
