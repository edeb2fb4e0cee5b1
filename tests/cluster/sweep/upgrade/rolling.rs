//! A cluster in which nodes of the previous release run beside those of this build.
use super::PREVIOUS_VERSION;
use super::counters::{Counters, SCHEMA};
use super::hosts::{Hosts, RUN};
use super::load::Load;

/// Splits a shard of each service and merges it again, while `leader` leads it and the directory.
fn split_and_merge(hosts: &Hosts, load: &Load, leader: &str) {
    for (service, shard) in [("campaign", "s-2"), ("profile", "s-5")] {
        hosts.sh(&format!(
            "lead {leader} s-0 {shard}; isxctl shard split {shard} --at g --yes --timeout 60s"
        ));
        load.advance(&format!("{leader} split {shard}"));
        let right = hosts.cluster.home.until_text(
            &format!("isxctl shard list --service {service} --filter START=g -o name 2> /dev/null"),
            "s-",
        );
        hosts.sh(&format!(
            "isxctl shard merge {shard} {} --yes --timeout 60s",
            right.trim()
        ));
        load.advance(&format!("{leader} merged {shard}"));
    }
    hosts.sh("verify_shards");
}

/// What the old `isxctl` grants and revokes before the upgrade.
const GRANT: &str = "isxctl user create shop --role writer --scope counter/busy; isxctl token create --http --user shop --out shop.token
    for name in valid revoked; do
        isxctl cert issue shop --out $name; sed \"s|c/admin|$name/shop|\" contexts.toml > $name.toml
    done
    isxctl cert revoke revoked/shop.pem --yes";

/// Checks the scope and the revocation at each node, and that the token is still known.
fn check_access(hosts: &Hosts) {
    for endpoint in &hosts.cluster.context.endpoints {
        hosts.sh(&format!(
            "get() {{ ISX_CONFIG=$1.toml isxctl --endpoint {endpoint} --timeout 60s entity counter get $2; }}
             get valid busy; fails 6 scope get valid held; fails 6 revoked get revoked busy"
        ));
    }
    hosts.sh("isxctl token list | grep 'for shop'");
}

#[test]
#[ignore = "sweep"]
fn a_cluster_of_25c77517_is_upgraded_under_load() {
    let hosts = Hosts::start(3, &[]);
    std::fs::write(hosts.cluster.home.path("counter.toml"), SCHEMA).expect("written");
    hosts.sh(&format!(
        "PATH=~/old:$PATH; isxctl service create counter --schema counter.toml --timeout 60s; {GRANT}"
    ));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let load = runtime.block_on(async { Load::start(hosts.cluster.client().await).await });
    let counters = runtime.block_on(async { Counters::start(hosts.cluster.client().await).await });
    let advance = |stage: &str| {
        load.advance(stage);
        runtime.block_on(counters.advance(stage));
    };
    let lead_counters = |node: &str| {
        hosts.sh(&format!("lead {node} $(isxctl shard list --service counter -o name)"));
        advance(&format!("{node} leads the counters"));
    };
    advance("old");
    hosts.expect("not-started", &["old"; 3]);
    hosts.sh(&format!("fails 14 'n1 runs {PREVIOUS_VERSION}' finalize"));

    hosts.sh(&format!("{RUN} 'sh restart.sh new' --node n1"));
    hosts.expect("mixed", &["new", "old", "old"]);
    hosts.sh("await 'finding VERSION_SKEW'; fails 1 '' finding UPGRADE_NOT_FINALIZED");
    lead_counters("n1");
    split_and_merge(&hosts, &load, "n1");
    hosts.sh(&format!("{RUN} 'sh restart.sh new' --node n2"));
    lead_counters("n3");
    split_and_merge(&hosts, &load, "n3");
    hosts.sh(&format!("fails 14 'n3 runs {PREVIOUS_VERSION}' finalize"));

    let upgrade = format!("{RUN} 'sh restart.sh new'; await 'finding UPGRADE_NOT_FINALIZED'");
    hosts.sh(&upgrade);
    hosts.sh("finalize --dry-run; fails 13 '--confirm test' isxctl upgrade finalize --yes");
    advance("new, for the first time");
    hosts.sh(&format!("{RUN} 'sh restart.sh old' --to {PREVIOUS_VERSION}"));
    hosts.expect("not-started", &["old"; 3]);
    advance("back");
    hosts.sh("verify_shards");
    check_access(&hosts);

    hosts.sh(&upgrade);
    advance("new");
    hosts.expect("not-finalized", &["new"; 3]);
    hosts.sh("finalize; ! finding 'UPGRADE|VERSION'");
    hosts.expect("complete", &["new"; 3]);
    advance("finalized");
    check_access(&hosts);
    fill_lanes(&hosts);
    advance("lanes");
    check_access(&hosts);
    runtime.block_on(load.finish());
    runtime.block_on(counters.finish());
    hosts.sh("await delivered; verify_shards");
    the_old_release_is_refused(&hosts);
}

/// Restarts each node with three lanes and spreads the shards. The old `isxctl` must still see three nodes, and their lanes.
fn fill_lanes(hosts: &Hosts) {
    for node in ["n1", "n2", "n3"] {
        hosts
            .cluster
            .home
            .configure(&format!("c/{node}"), "[runtime]\nlanes = 3");
        hosts.sh(&format!(
            "drainable {node}; isxctl node drain {node} --yes --timeout 60s; restart new {node}
             await 'serving && [ $(isxctl node show {node} | grep -c \"^lane .* active\") = 3 ]'; isxctl node undrain {node} --yes"
        ));
    }
    hosts.sh(r#". "$REPO/tests/cluster/lanes/scenarios.sh"
        for service in campaign profile; do scatter $service; for age in old new; do is '0 1 2' $age lanes_of $service; done; done
        old await serving; is 'n1 n2 n3' old isxctl node list -o name; old isxctl backup create --to lanes --timeout 60s"#);
}

fn the_old_release_is_refused(hosts: &Hosts) {
    hosts.fails(
        &format!("{RUN} 'sh restart.sh old' --to {PREVIOUS_VERSION}"),
        14,
        "cannot go back",
    );
    hosts.sh(
        "isxctl token create --name n4 --zone z1 --no-approval --out token
         fails 78 'feature level 4.*install a newer isxd' ./isxd-old join --token-file token --name n4 --zone z1 --listen $SPARE --dir c/n4
         is 'n1 n2 n3' isxctl node list -o name
         for node in n1 n2 n3; do
             restart stop $node; fails 80 'format 8' ./isxd-old run --config c/$node/isxd.toml; restart new $node; await serving
         done",
    );
}

#[test]
#[ignore = "sweep"]
fn the_programs_of_both_releases_talk_to_the_nodes_of_both() {
    let hosts = Hosts::start(3, &["mixed"]);
    hosts.sh("old create_notes; restart new n1; await serving");
    for (leader, other) in [("n1", "n2"), ("n2", "n1")] {
        hosts.sh(&format!("lead_notes {leader}; work_through {other}"));
        for age in ["old", "new"] {
            hosts.sh(&format!("{age} talk_to {leader} {other}"));
        }
    }
    hosts.sh("join old n4 n1");
    hosts.sh("join new n5 n2");
}
