//! Rolling upgrades under load.
use super::counters::{Counters, SCHEMA};
use super::hosts::{Hosts, RUN};
use super::load::Load;
use crate::support::items;

const FINALIZE: &str = "isxctl upgrade finalize --confirm test --timeout 20s";
const VERIFY: &str =
    "shards=$(isxctl shard list -o name); for shard in $shards; do isxctl shard verify $shard --timeout 60s; done";

/// Splits a shard of each service and merges it again, while `leader` leads it and the directory.
fn split_and_merge(hosts: &Hosts, load: &Load, leader: &str) {
    for (service, shard) in [("campaign", "s-2"), ("profile", "s-5")] {
        hosts.sh(&format!(
            "for shard in s-0 {shard}; do isxctl shard lead $shard --on {leader} --timeout 60s; done
             isxctl shard split {shard} --at g --yes --timeout 60s"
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
    hosts.sh(VERIFY);
}

#[test]
#[ignore = "sweep"]
fn a_cluster_of_bbddf4b_is_upgraded_under_load() {
    let hosts = Hosts::start("bbddf4b", 3);
    let home = &hosts.cluster.home;
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let load = runtime.block_on(async { Load::start(hosts.cluster.client().await).await });
    load.advance("old");
    hosts.expect("not-started", &["old"; 3]);
    hosts.fails(FINALIZE, 14, "n1 runs 0.1.0");

    hosts.sh(&format!("{RUN} 'sh restart.sh new' --node n1"));
    hosts.expect("mixed", &["new", "old", "old"]);
    hosts.sh("await 'finding VERSION_SKEW'; ! finding UPGRADE_NOT_FINALIZED");
    split_and_merge(&hosts, &load, "n1");
    hosts.sh(&format!("{RUN} 'sh restart.sh new' --node n2"));
    split_and_merge(&hosts, &load, "n3");
    hosts.fails(FINALIZE, 14, "n3 runs 0.1.0");

    // Level 1 halves the totals, although all entities stay on the left.
    hosts.sh("isxctl shard split s-6 --at z --yes --timeout 60s");
    hosts.sh(&format!("{RUN} 'sh restart.sh old' --node n1 --to 0.1.0"));
    hosts.expect("mixed", &["old", "new", "old"]);
    load.advance("n1 went back");
    hosts.sh(VERIFY);

    println!("{}", hosts.sh(&format!("{RUN} 'sh restart.sh new' 2>&1")));
    hosts.sh(&format!("await 'finding UPGRADE_NOT_FINALIZED'; {FINALIZE} --dry-run"));
    hosts.fails("isxctl upgrade finalize --yes", 13, "--confirm test");
    load.advance("new");
    hosts.expect("not-finalized", &["new"; 3]);
    home.until_text("isxctl shard show s-6", "~2 entities");

    hosts.sh(&format!("{FINALIZE}; ! finding 'UPGRADE|VERSION'"));
    hosts.expect("complete", &["new"; 3]);
    load.advance("finalized");
    runtime.block_on(load.finish());
    hosts.sh(&format!("await delivered; {VERIFY}"));
    home.until("isxctl shard list --service profile", "exact counts", |list| {
        let counts = items(list).iter().map(|shard| shard["entities"].as_u64());
        counts.eq([4, 8, 4, 0].map(Some)) && items(list).iter().all(|shard| shard["estimated"] == false)
    });
    the_old_release_is_refused(&hosts, "0.1.0");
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
fn a_cluster_of_6edffc8_is_upgraded_under_load() {
    let hosts = Hosts::start("6edffc8", 3);
    std::fs::write(hosts.cluster.home.path("counter.toml"), SCHEMA).expect("written");
    let create = "isxctl service create counter --schema counter.toml --timeout 60s";
    hosts.sh(&hosts.old.script(&format!("{create}; {GRANT}")));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let load = runtime.block_on(async { Load::start(hosts.cluster.client().await).await });
    let counters = runtime.block_on(async { Counters::start(hosts.cluster.client().await).await });
    let advance = |stage: &str| {
        load.advance(stage);
        runtime.block_on(counters.advance(stage));
    };
    let lead_counters = |node: &str| {
        hosts.sh(&format!(
            "for shard in $(isxctl shard list --service counter -o name); do isxctl shard lead $shard --on {node} --timeout 60s; done"
        ));
        advance(&format!("{node} leads the counters"));
    };
    advance("old");
    hosts.expect("not-started", &["old"; 3]);
    hosts.fails(FINALIZE, 14, "n1 runs 0.2.0");

    hosts.sh(&format!("{RUN} 'sh restart.sh new' --node n1"));
    hosts.expect("mixed", &["new", "old", "old"]);
    lead_counters("n1");
    split_and_merge(&hosts, &load, "n1");
    hosts.sh(&format!("{RUN} 'sh restart.sh new' --node n2"));
    lead_counters("n3");
    split_and_merge(&hosts, &load, "n3");
    hosts.fails(FINALIZE, 14, "n3 runs 0.2.0");

    hosts.sh(&format!("{RUN} 'sh restart.sh old' --node n1 --to 0.2.0"));
    hosts.expect("mixed", &["old", "new", "old"]);
    lead_counters("n1");
    check_access(&hosts);

    hosts.sh(&format!(
        "{RUN} 'sh restart.sh new'; await 'finding UPGRADE_NOT_FINALIZED'"
    ));
    advance("new");
    hosts.expect("not-finalized", &["new"; 3]);
    hosts.sh(&format!("{FINALIZE}; ! finding 'UPGRADE|VERSION'"));
    hosts.expect("complete", &["new"; 3]);
    advance("finalized");
    check_access(&hosts);
    fill_lanes(&hosts);
    advance("lanes");
    check_access(&hosts);
    runtime.block_on(load.finish());
    runtime.block_on(counters.finish());
    hosts.sh(&format!("await delivered; {VERIFY}"));
    the_old_release_is_refused(&hosts, "0.2.0");
}

/// Restarts each node with three lanes and spreads the shards. The old `isxctl` must still see three healthy nodes.
fn fill_lanes(hosts: &Hosts) {
    for node in ["n1", "n2", "n3"] {
        hosts
            .cluster
            .home
            .configure(&format!("c/{node}"), "[runtime]\nlanes = 3");
        hosts.sh(&format!(
            "drainable {node}; isxctl node drain {node} --yes --timeout 60s; NODE_NAME={node} sh restart.sh new
             await 'serving && [ $(isxctl node show {node} | grep -c \"^lane .* active\") = 3 ]'; isxctl node undrain {node} --yes"
        ));
    }
    hosts.sh(r#". "$REPO/tests/cluster/lanes/scenarios.sh"
        for service in campaign profile; do scatter $service; [ "$(lanes_of $service)" = "0 1 2" ]; done"#);
    hosts.sh(&hosts.old.script(&format!(
        r#"await serving; [ "$(isxctl node list -o name | xargs)" = "n1 n2 n3" ]
           isxctl shard lead s-1 --on n2 --timeout 60s; isxctl backup create --to lanes --timeout 60s; {VERIFY}"#
    )));
}

fn the_old_release_is_refused(hosts: &Hosts, version: &str) {
    hosts.fails(
        &format!("{RUN} 'sh restart.sh old' --to {version}"),
        14,
        "cannot go back",
    );
    hosts.sh("isxctl token create --name n4 --zone z1 --no-approval --out token");
    let address = hosts.cluster.home.address();
    let join = format!("join --token-file token --name n4 --zone z1 --listen {address} --dir c/n4");
    hosts.fails(&format!("./isxd-old {join}"), 78, "feature level 3");
    assert_eq!(hosts.sh("isxctl node list -o name"), "n1\nn2\nn3\n");
    for node in ["n1", "n2", "n3"] {
        hosts.sh(&format!("NODE_NAME={node} sh restart.sh stop"));
        // The old release would refuse this setting before it looks at the store.
        hosts.sh(&format!("sed '/^lanes = /d' c/{node}/isxd.toml > c/{node}/old.toml"));
        hosts.fails(&format!("./isxd-old run --config c/{node}/old.toml"), 80, "format 7");
        hosts.sh(&format!("NODE_NAME={node} sh restart.sh new; await serving"));
    }
    hosts.sh(VERIFY);
}
