//! Comparisons of replicas that do not complete.
use super::*;

/// This cluster's driver never hashes a slice, so every comparison times out.
#[test]
fn comparisons_that_stay_incomplete_are_a_finding() {
    let mut cluster = Cluster::configured(3, |config| config.verify_every = Span::secs(2));
    let is_reported = |cluster: &mut Cluster| {
        (1..=3).any(|node| match cluster.ask(node, Request::Status) {
            Response::Status(status) => status.findings.iter().any(|text| text.starts_with("VERIFY_INCOMPLETE")),
            other => panic!("{other:?}"),
        })
    };
    cluster.run(400);
    assert!(!is_reported(&mut cluster), "one incomplete pass is no finding");
    cluster.run(800);
    assert!(is_reported(&mut cluster));
}
