//! Clusters of each release, opened by this build after all their nodes were killed. `killed.sh` has the steps.
use serde_json::Value;

use super::hosts::Hosts;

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

fn opens_whole(release: &str) {
    let hosts = Hosts::prepare(release, 3, &["killed"]);
    let read_all = |prefix: &str| documents(&hosts.sh(&format!("{prefix} read_all")));
    let has_backups = !["be0e491", "bbddf4b"].contains(&release);
    hosts.sh("old found; old fill 1; old fill 2; old merge 2");
    hosts.sh("old lose_n3; old fill 3");
    let before = read_all("old");
    hosts.sh("old hold_messages");
    if has_backups {
        hosts.sh("old isxctl backup create --to backups");
    }
    hosts.sh("old kill_all");

    hosts.sh("open_without_n3");
    assert_eq!(losses("", &before, &read_all("new")), [""; 0]);
    hosts.sh("work_without_n3");
    hosts.sh(&format!("bring_n3_back {release}"));
    if has_backups {
        hosts.sh("restore");
        let mut lost = losses("", &before, &read_all("use restored;"));
        // The new cluster has its own shard ids and schema revisions.
        lost.retain(|loss| !loss.contains("/shard: ") && !loss.contains("/revision: "));
        assert_eq!(lost, [""; 0]);
    }
}

fn opens_during_a_merge(release: &str) {
    let hosts = Hosts::prepare(release, 3, &["killed"]);
    hosts.sh("old found; old kill_during_merge");
    hosts.sh("open_sealed n1 n2 n3");
    hosts.sh("open_sealed n2 n3");
}

macro_rules! releases {
    ($($module:ident: $release:literal,)+) => {
        $(mod $module {
            #[test]
            #[ignore = "sweep"]
            fn a_killed_cluster_opens_whole() {
                super::opens_whole($release);
            }

            #[test]
            #[ignore = "sweep"]
            fn a_cluster_killed_during_a_merge_opens_whole() {
                super::opens_during_a_merge($release);
            }
        })+
    };
}

releases! {
    from_be0e491: "be0e491",
    from_bbddf4b: "bbddf4b",
    from_6edffc8: "6edffc8",
    from_25c77517: "25c77517",
}
