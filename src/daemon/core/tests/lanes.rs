//! When the directory admits a host's lanes.
use super::*;
use isx_protocol::lanes::HostLanes;

#[test]
fn no_lane_is_admitted_while_an_upgrade_can_be_rolled_back() {
    let mut cluster = Cluster::at_level_2();
    for host in [1, 2] {
        cluster.nodes.get_mut(&NodeId(host)).unwrap().0.set_lanes(HostLanes {
            utilization: vec![0; 3],
            lost: Vec::new(),
        });
    }
    cluster.run(200);
    assert_eq!(cluster.map_of(1).nodes.len(), 3, "a lane below level 3");
    cluster.upgrade();
    cluster.run(40);
    assert_eq!(cluster.map_of(1).nodes.len(), 7);
}
