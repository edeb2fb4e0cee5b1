//! `upgrade run` on nodes of the previous release, with failures, interruptions and small clusters.
use isx::protocol::level::NEWEST;

use super::PREVIOUS_VERSION;
use super::hosts::{Hosts, RUN};

#[test]
#[ignore = "sweep"]
fn a_run_stops_at_a_failure_and_resumes() {
    let hosts = Hosts::start(3, &[]);
    let upgrade = format!("{RUN} 'sh restart.sh new'");
    hosts.sh("restart stop n3; await idle");
    hosts.fails(&upgrade, 5, "n3 does not answer");
    hosts.sh("restart old n3; await serving");

    hosts.fails(
        &format!("{RUN} 'sh restart.sh old' --node n1"),
        14,
        &format!("n1 restarted on version {PREVIOUS_VERSION}"),
    );
    hosts.fails(&format!("{RUN} 'sh restart.sh stop; exit 3'"), 1, "for n1 failed");
    hosts.expect("not-started", &["old drained down", "old", "old"]);

    let freeze = "sh restart.sh new; isxctl shard freeze s-1 --for 1h";
    hosts.fails(&format!("{RUN} '{freeze}' --grace 1s"), 5, "SHARD_FROZEN");
    hosts.fails(&format!("{upgrade} --grace 1s"), 5, "SHARD_FROZEN");
    hosts.expect("mixed", &["new drained", "old", "old"]);
    hosts.sh(&format!("isxctl shard thaw s-1; {RUN} false --node n1"));

    hosts.sh("await 'isxctl node ok-to-stop n2'; drainable n2; isxctl node drain n2 --yes");
    hosts.fails(&upgrade, 5, "isxctl node undrain n2");
    hosts.sh(&format!("{upgrade} --node n2"));
    hosts.expect("mixed", &["new", "new drained", "old"]);
    hosts.sh(&format!("isxctl node undrain n2; {upgrade}"));
    hosts.expect("not-finalized", &["new"; 3]);

    hosts.sh("restart stop n3; await idle");
    hosts.fails("isxctl upgrade finalize --confirm test", 5, "n3 does not answer");
    hosts.sh("restart old n3");
    hosts.expect("mixed", &["new", "new", "old"]);
}

#[test]
#[ignore = "sweep"]
fn a_run_resumes_after_a_signal_at_each_step() {
    let hosts = Hosts::start(4, &[]);
    // The directory starts on all four founders, and drops one replica by itself.
    hosts.sh("await 'idle && isxctl shard list -o plain --filter SHARD=s-0 --columns REPLICAS | grep -qx n.,n.,n.'");
    let placement = "isxctl shard list -o plain --columns SHARD,REPLICAS,EPOCH";
    let before = hosts.sh(placement);
    let run = format!(
        "{RUN} 'echo $NODE_NAME >> restarts; timeout 120 sh -c \"until [ -e go ]; do sleep 0.1; done\"; sh restart.sh new'"
    );
    let stop = |signal: &str, condition: &str, code: i32| {
        let script = format!(": > progress; {run} 2> progress & await '{condition}'; kill -{signal} $!; wait $!");
        hosts.fails(&script, code, "");
    };
    let command_ends = "flock state/isx/upgrade/*/lock true";
    for (upgraded, signal, code) in [(1, "KILL", 137), (2, "INT", 130)] {
        stop(
            signal,
            &format!("[ $(cat restarts 2> /dev/null | wc -l) = {upgraded} ]"),
            code,
        );
        hosts.fails(&run, 4, "still running");
        hosts.sh(&format!(
            "touch go; {command_ends}; rm go
             await '[ $(isxctl upgrade status -o name --filter SUPPORTS={NEWEST} | wc -l) = {upgraded} ]'"
        ));
    }
    hosts.sh("touch go");
    for step in ["draining", "catching up"] {
        stop("KILL", &format!("grep -q \"{step}\" progress"), 137);
        hosts.sh(command_ends);
    }
    hosts.sh(&run);
    hosts.expect("not-finalized", &["new"; 4]);
    assert_eq!(hosts.sh("sort restarts"), "n1\nn2\nn3\nn4\n");
    assert_eq!(hosts.sh(placement), before, "no replica moves");
}

#[test]
#[ignore = "sweep"]
fn one_or_two_nodes_are_upgraded_with_downtime() {
    for count in [1, 2] {
        let hosts = Hosts::start(count, &[]);
        hosts.sh("isxctl campaign put c-1 --data '{}'");
        hosts.fails(&format!("{RUN} 'sh restart.sh new'"), 5, "--allow-downtime");
        hosts.sh(&format!("{RUN} 'sh restart.sh new' --allow-downtime"));
        hosts.sh("isxctl upgrade finalize --confirm test; isxctl campaign get c-1");
        hosts.expect("complete", &vec!["new"; count]);
    }
}
