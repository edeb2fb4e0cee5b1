//! A node with two lanes fails, and is inspected, as one.
use super::*;
use crate::inspect::{Inspection, Tail};
use crate::shell::inbox::{DiskReport, Inbox, Report};

async fn second_lane(node: &RunningNode) -> Arc<Inbox> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        let (sender, lane) = tokio::sync::oneshot::channel();
        node.inbox.push(Report::Run(Box::new(|driver| {
            drop(sender.send(driver.lanes().running(1)))
        })));
        if let Some(lane) = lane.await.unwrap() {
            return lane.inbox.clone();
        }
        assert!(Instant::now() < deadline, "lane 1 does not start");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn start(cluster: &Cluster) -> RunningNode {
    RunningNode::start(cluster.config_with(1, "lanes = 2"), Surroundings::default()).unwrap()
}

#[test]
fn a_lane_that_fails_stops_its_node() {
    let failed_write = Report::Disk(DiskReport::Failed {
        what: "the log",
        why: "broken".to_owned(),
        is_full: false,
    });
    let faults = [
        (
            failed_write,
            StopReason::Disk("lane 1: writing the log failed: broken".to_owned()),
        ),
        (
            Report::Run(Box::new(|_| panic!("on purpose"))),
            StopReason::Died("lane 1: its thread panicked".to_owned()),
        ),
    ];
    for (fault, reason) in faults {
        let cluster = Cluster::of(1);
        let node = start(&cluster);
        test(second_lane(&node)).push(fault);
        let (sender, ended) = std::sync::mpsc::channel();
        std::thread::spawn(move || sender.send(node.join()));
        assert_eq!(ended.recv_timeout(PATIENCE).expect("the node goes on"), reason);
    }
}

#[test]
fn an_inspection_reads_every_lane() {
    let cluster = Cluster::of(1);
    let (node, config) = (start(&cluster), cluster.config(1));
    test(second_lane(&node));
    node.stop_at_once();
    assert_eq!(node.join(), StopReason::Asked);
    let inspect = || Inspection::open(&config.data_dir, Some(&config), Tail::LeaveOut).unwrap();
    assert_eq!(inspect().log_warning(), None);
    std::fs::write(config.data_dir.join("lanes/1/state.redb"), "damaged").unwrap();
    assert!(
        inspect()
            .log_warning()
            .expect("lane 1 was not read")
            .starts_with("lane 1 is left out")
    );
}
