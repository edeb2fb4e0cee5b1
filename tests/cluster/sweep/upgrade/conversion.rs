//! The logs of be0e491, and the local clusters of all releases, opened by this build.
#[path = "../../../compat/data/contents.rs"]
mod contents;
#[path = "../../../compat/meta.rs"]
mod meta;
#[path = "../../../compat/replay.rs"]
mod replay;

use self::meta::meta_hash;
use super::{PREVIOUS, TOO_OLD};
use crate::support::{Cluster, Release, Sandbox};

fn with_workload(release: &Release, script: &str) -> String {
    let schemas = release.path("source/examples/schemas");
    format!("export SCHEMAS={schemas:?}; . \"$REPO/tests/compat/data/workload.sh\"\n{script}")
}

#[test]
#[ignore = "sweep"]
fn converted_logs_give_the_rows_that_be0e491_computes() {
    let release = Release::named("be0e491");
    for phases in ["founding writes changes", "limits"] {
        let mut cluster = Cluster::prepare_release(&release, 3);
        let address = cluster.home.address();
        for phase in phases.split(' ') {
            let script = format!("SPARE_ADDRESS={address} bash \"$REPO/tests/compat/data/record.sh\" {phase}");
            cluster.home.sh(&release.script(&with_workload(&release, &script)));

            contents::assert_log_gives_checkpoint(&cluster.home.path("stores"), phase);
        }
        if cluster.home.path("c/n4").exists() {
            cluster.nodes.push(None);
        }
        // n1 has applied the entries that the others still have in their logs.
        cluster.serve();
        cluster.home.sh(&with_workload(
            &release,
            "isxctl entity load put new --data {}; verify_all",
        ));
    }
}

#[test]
#[ignore = "sweep"]
fn dev_up_starts_the_local_cluster_of_each_release() {
    for name in TOO_OLD.into_iter().chain([PREVIOUS]) {
        let home = Sandbox::empty();
        home.sh(&Release::named(name)
            .script(r#"isxctl dev up; isxctl campaign put c-1 --data '{"name":"spring"}'; isxctl dev down"#));
        assert!(home.sh("isxctl dev up; isxctl campaign get c-1").contains("spring"));
    }
}
