//! Clusters that an earlier release wrote, opened by this build after all their nodes were stopped or killed.
#[path = "../../../compat/data/contents.rs"]
mod contents;
#[path = "../../../compat/meta.rs"]
mod meta;
#[path = "../../../compat/replay.rs"]
mod replay;

use serde_json::Value;

use self::meta::meta_hash;
use crate::support::{Cluster, Release, Sandbox};

fn with_workload(release: &Release, script: &str) -> String {
    let schemas = release.path("source/examples/schemas");
    format!("export SCHEMAS={schemas:?}; . \"$REPO/tests/compat/data/workload.sh\"\n{script}")
}

fn documents(text: &str) -> Value {
    let values = serde_json::Deserializer::from_str(text).into_iter::<Value>();
    values.map(|value| value.expect(text)).collect()
}

/// Lists what `old` has and `new` lacks.
fn losses(path: &str, old: &Value, new: &Value) -> Vec<String> {
    match (old, new) {
        (Value::Object(members), _) if !path.ends_with("/document") => members
            .iter()
            .flat_map(|(name, old)| losses(&format!("{path}/{name}"), old, &new[name]))
            .collect(),
        (Value::Array(old), Value::Array(new)) if old.len() == new.len() => old
            .iter()
            .zip(new)
            .flat_map(|(old, new)| losses(path, old, new))
            .collect(),
        _ if old == new => Vec::new(),
        _ => vec![format!("{path}: {old} became {new}")],
    }
}

fn survives_a_kill(name: &str) -> Cluster {
    let release = Release::named(name);
    let old = |script: &str| release.script(&with_workload(&release, script));
    let new = |script: &str| with_workload(&release, script);
    let mut cluster = Cluster::prepare_release(&release, 3);
    (0..3).for_each(|n| cluster.run_release(n, &release));
    cluster
        .home
        .sh(&old("await serving; create_services; fill 1; fill 2; merge 2"));

    // n3 falls behind. A restart delays n2's checkpoint, so n1 and n2 stop at different applied indexes.
    cluster.kill(2);
    cluster.kill(1);
    cluster.run_release(1, &release);
    cluster.home.sh(&old(
        "touch mark; await '[ c/n1/data/state.redb -nt mark ] && isxctl campaign list'; fill 3",
    ));
    let before = documents(&cluster.home.sh(&old("read_all")));
    let pids = Vec::from_iter(cluster.nodes.iter().flatten().map(|node| node.id().to_string())).join(" ");
    cluster.home.sh(&old(&format!("kill_under_load {pids}")));
    (0..2).for_each(|n| cluster.kill(n));

    cluster.serve();
    let after = documents(&cluster.home.sh(&new("read_all")));
    assert_eq!(losses("", &before, &after), [""; 0]);
    cluster.home.sh(&new("continue_work; verify_all"));
    cluster
}

#[test]
#[ignore = "sweep"]
fn a_killed_cluster_of_be0e491_opens_whole() {
    let mut cluster = survives_a_kill("be0e491");
    cluster.kill(0);
    for name in ["be0e491", "bbddf4b", "6edffc8"] {
        let script = Release::named(name).script("isxd run --config c/n1/isxd.toml");
        let (code, text) = cluster.home.run(&script).merged();
        assert!(code != 0 && text.contains("has format"), "{name}: {code}: {text}");
    }
    cluster.home.sh("rm -r c/n1/data/{log.redb,*.be0e491}");
    cluster.run(0);
    cluster.home.sh("await 'serving && isxctl shard verify s-1'");
}

#[test]
#[ignore = "sweep"]
fn a_killed_cluster_of_bbddf4b_opens_whole() {
    survives_a_kill("bbddf4b");
}

#[test]
#[ignore = "sweep"]
fn a_killed_cluster_of_6edffc8_opens_whole() {
    survives_a_kill("6edffc8");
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
    for name in ["be0e491", "bbddf4b", "6edffc8"] {
        let home = Sandbox::empty();
        home.sh(&Release::named(name)
            .script(r#"isxctl dev up; isxctl campaign put c-1 --data '{"name":"spring"}'; isxctl dev down"#));
        assert!(home.sh("isxctl dev up; isxctl campaign get c-1").contains("spring"));
    }
}
