//! Lane 0 tells the directory's leader which lanes its host wants, and how busy they are.
use super::Control;
use crate::effect::Effects;
use crate::group::ShardGroup;
use crate::turn::turn;
use isx_protocol::id::NodeId;
use isx_protocol::lanes::HostLanes;
use isx_protocol::message::Message;
use isx_state::directory::DirectoryCommand;

const LANES_TOPIC: u64 = 4 << 40;

impl Control {
    pub(super) fn report_lanes(&mut self, group: &mut ShardGroup, directory: Option<NodeId>, effects: &mut Effects) {
        let host = group.config.node;
        let mut lanes = group.cluster.map.nodes.range(host.with_lane(1)..).map(|(_, lane)| lane);
        // Until its driver has spoken, a host does not know how many lanes it wants.
        let is_due = !self.lanes.utilization.is_empty()
            && (self.lanes.count() > 1 || lanes.any(|lane| lane.id.host() == host && lane.membership.is_member()));
        match directory.filter(|_| is_due) {
            Some(leader) if leader == host => self.lanes_reported(group, host, &self.lanes.clone()),
            Some(leader) => turn!(group, effects).send(leader, Message::Lanes(Box::new(self.lanes.clone()))),
            None => {}
        }
    }

    pub(crate) fn lanes_reported(&mut self, group: &mut ShardGroup, host: NodeId, lanes: &HostLanes) {
        let Some(directory) = group.serving_directory().filter(|_| host.lane() == 0) else {
            return;
        };
        self.conductor.utilization_reported(host, lanes);
        let own = directory.lanes_of(host).map(|lane| lane.id);
        let (count, lost) = (
            lanes.count(),
            Vec::from_iter(own.filter(|lane| lanes.lost.contains(lane))),
        );
        if !directory.lane_changes(host, count, &lost).is_empty() {
            let command = DirectoryCommand::SetLanes { host, count, lost };
            self.registrar
                .propose(LANES_TOPIC | host.0, command, &mut group.shards, group.clock.now);
        }
    }
}
