//! Decisions on made-up clusters, and the restart command. `tests/cluster/sweep/upgrade` runs real upgrades.
use std::time::Duration;

use super::baseline::{Baseline, UPGRADE, problems};
use super::plan::Plan;
use super::restart::Restarter;
use super::status::Phase;
use super::survey::{CatchUp, Survey};
use super::version::Version;
use super::{Selection, finalize};
use crate::command::health::findings::findings;
use crate::exit;
use crate::link::{Cluster, sample};
use crate::render::shell::Typed;
use isx_protocol::id::{NodeId, OpId};
use isx_protocol::level::{NEWEST, NodeLevels, Progress, SERVED};
use isx_protocol::op::{Goal, Intent, Op};
use isx_protocol::request::NodeStatus;

/// The supported, fenced and active level of a node.
type Levels = (u32, u32, u32);
const OLD: Levels = (SERVED, SERVED, SERVED);
const NEW: Levels = (NEWEST, SERVED, SERVED);
const FENCED: Levels = (NEWEST, NEWEST, SERVED);
const FINAL: Levels = (NEWEST, NEWEST, NEWEST);
const FUTURE: Levels = (NEWEST + 1, NEWEST, NEWEST);

/// n1 leads the directory.
fn cluster(nodes: [Levels; 3]) -> Cluster {
    let mut cluster = sample::cluster();
    let survey = &mut *cluster;
    for (node, (supported, fenced, active)) in survey.nodes.iter_mut().zip(nodes) {
        let status = survey.answered.get_mut(&node.id).expect("it answers");
        node.version = match supported {
            SERVED => "0.3.0",
            NEWEST => env!("CARGO_PKG_VERSION"),
            _ => "99.0.0",
        }
        .to_owned();
        status.version.clone_from(&node.version);
        let mut progress = Progress::at(active);
        progress.fenced = fenced;
        status.levels = NodeLevels::new(supported, progress, [].into_iter());
    }
    cluster
}

fn status(cluster: &mut Cluster, node: u64) -> &mut NodeStatus {
    cluster.answered.get_mut(&NodeId(node)).expect("it answers")
}

/// Plans after n3 was drained once for each reason. Returns the steps, or the exit code.
fn plan(mut cluster: Cluster, reasons: &[&str], to: Option<&str>) -> Result<String, u8> {
    let mut ops = Vec::new();
    for (id, reason) in (1..).zip(reasons) {
        cluster.nodes[2].overlay.intent = Intent::DrainLeaders;
        let goal = Goal::Drain {
            node: NodeId(3),
            everything: false,
        };
        ops.push(Op {
            id: OpId(id),
            goal,
            because: (*reason).to_owned(),
            ..sample::counted()
        });
    }
    let selection = Selection {
        to: to.map(|to| to.parse().expect("a version")),
        ..Selection::default()
    };
    let plan = Plan::new(&Survey { cluster, ops }, &selection).map_err(|error| error.exit)?;
    let steps = plan
        .steps
        .iter()
        .map(|step| format!("{} {}", step.node.name, step.actions().join(",")));
    Ok(Vec::from_iter(steps).join("; "))
}

#[test]
fn the_directory_leader_restarts_last() {
    let steps = "n3 drain,restart,check,undrain; n1 drain,restart,check,undrain";
    assert_eq!(plan(cluster([OLD, NEW, OLD]), &[], None).as_deref(), Ok(steps));
}

#[test]
fn a_run_resumes_at_its_own_drain_and_keeps_an_operators() {
    let own = &*Baseline::of(&[]).reason(UPGRADE);
    let down = || cluster([NEW, NEW, OLD]).without(&[NodeId(3)]);
    for (cluster, reasons, expected) in [
        (cluster([NEW, NEW, OLD]), &[own][..], Ok("n3 restart,check,undrain")),
        (
            cluster([NEW, OLD, NEW]),
            &[own],
            Ok("n3 check,undrain; n2 drain,restart,check,undrain"),
        ),
        (cluster([NEW, NEW, OLD]), &[own, "new disk"], Ok("n3 restart,check")),
        (cluster([NEW; 3]), &[""], Ok("")),
        (down(), &[own], Ok("n3 restart,check,undrain")),
        (down(), &[""], Err(exit::REFUSED)),
        (down(), &[], Err(exit::REFUSED)),
    ] {
        assert_eq!(plan(cluster, reasons, None), expected.map(str::to_owned), "{reasons:?}");
    }
}

#[test]
fn going_back_is_explicit_and_ends_with_the_first_fence() {
    assert!(plan(cluster([NEW; 3]), &[], Some("0.3.0")).is_ok());
    assert_eq!(plan(cluster([NEW, FENCED, NEW]), &[], Some("0.3.0")), Err(exit::SKEW));
    assert_eq!(plan(cluster([FINAL, FINAL, FUTURE]), &[], None), Err(exit::SKEW));
    assert!("0.10.0-rc.1".parse::<Version>().ok() > "0.9.0".parse().ok());
}

#[test]
fn an_earlier_upgrade_must_be_finalized_first() {
    let unfinalized = (SERVED, SERVED - 1, SERVED - 1);
    assert_eq!(plan(cluster([unfinalized; 3]), &[], None), Err(exit::SKEW));
    let refusal = finalize::check(&cluster([unfinalized; 3])).unwrap_err();
    assert!(refusal.message.contains("the isxctl of 0.3.0"));
    // A node that has just started has not heard of the level yet.
    assert!(plan(cluster([OLD, OLD, (SERVED, SERVED, 1)]), &[], None).is_ok());
}

#[test]
fn phase_finding_and_finalize_follow_the_levels() {
    let codes = |cluster: &Cluster| {
        let codes = findings(&Typed::default(), cluster, Some(&[]))
            .into_iter()
            .map(|finding| finding.code);
        String::from_iter(codes.filter(|code| code.starts_with("UPGRADE") || code.starts_with("VERSION")))
    };
    let without_n3 = |nodes| cluster(nodes).without(&[NodeId(3)]);
    for (cluster, phase, code, finalized) in [
        (cluster([OLD; 3]), Phase::NotStarted, "", Err(exit::SKEW)),
        (cluster([NEW, NEW, OLD]), Phase::Mixed, "VERSION_SKEW", Err(exit::SKEW)),
        (without_n3([NEW, NEW, OLD]), Phase::Mixed, "", Err(exit::REFUSED)),
        (cluster([NEW; 3]), Phase::NotFinalized, "UPGRADE_NOT_FINALIZED", Ok(())),
        (cluster([FENCED; 3]), Phase::Finalizing, "", Ok(())),
        (cluster([FINAL, FINAL, NEW]), Phase::Finalizing, "", Ok(())),
        (without_n3([FINAL; 3]), Phase::Complete, "", Ok(())),
    ] {
        let checked = finalize::check(&cluster).map_err(|error| error.exit);
        assert_eq!(
            (Phase::of(&cluster), &*codes(&cluster), checked),
            (phase, code, finalized)
        );
    }
    let mut founding = cluster([NEW; 3]);
    founding.nodes.iter_mut().for_each(|node| node.store_id = 0);
    assert_eq!(codes(&founding), "");
}

#[test]
fn a_known_finding_is_new_on_another_node() {
    let mut cluster = cluster([OLD, NEW, OLD]);
    status(&mut cluster, 1).findings.push("disk short".to_owned());
    let baseline = Baseline::from_reason(&Baseline::of(&problems(&cluster)).reason(UPGRADE)).expect("its own reason");
    assert_eq!(baseline.new_findings(&cluster), []);
    status(&mut cluster, 2).findings.push("disk short".to_owned());
    assert_eq!(baseline.new_findings(&cluster)[0].code, "DISK_SHORT");
}

#[test]
fn catching_up_ends_under_load() {
    let (mut cluster, mut progress) = (sample::cluster(), CatchUp::default());
    for node in 1..=3 {
        assert_eq!(progress.obstacle(&cluster), Some(format!("n{node} is behind in s-0")));
        for replica in &mut status(&mut cluster, node).replicas {
            (replica.applied, replica.committed) = (replica.committed, replica.committed + 10);
        }
    }
    assert_eq!(progress.obstacle(&cluster), None);
}

#[tokio::test]
async fn the_restart_command_gets_the_node_as_text_and_has_a_time_limit() {
    let folder = tempfile::tempdir().expect("a directory");
    let restarter = Restarter::lock(folder.path().into()).expect("the lock");
    assert_eq!(
        Restarter::lock(folder.path().into()).err().map(|error| error.exit),
        Some(exit::CONFLICT)
    );
    let mut node = sample::cluster().nodes.remove(0);
    (node.name, node.address) = ("$(echo a); 'b'".to_owned(), "[::1]:7401".to_owned());
    let command = r#"echo $NODE_NAME "$NODE_HOST" "$NODE_ADDRESS" >&2; exit 3"#;
    let error = restarter
        .restart(command, &node, Duration::MAX)
        .await
        .expect_err("it fails");
    assert_eq!(
        (error.exit, &*error.causes[0]),
        (exit::UNEXPECTED, "$(echo a); 'b' ::1 [::1]:7401")
    );
    let hanging = restarter.restart("trap '' TERM; sleep 600", &node, Duration::from_millis(50));
    assert_eq!(hanging.await.map_err(|error| error.exit), Err(exit::TIME_LIMIT));
}
