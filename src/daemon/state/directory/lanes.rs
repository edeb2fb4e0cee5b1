//! A host's lanes in the directory. Each is a member with a store of its own, and takes all else from its host.
use super::Directory;
use crate::rows::State;
use isx_protocol::codec;
use isx_protocol::id::{DIRECTORY_SHARD, NodeId};
use isx_protocol::key::Position;
use isx_protocol::lanes::LANES_MAX;
use isx_protocol::op::TaskStep;
use isx_protocol::request::Response;
use isx_protocol::shard_map::{MAP_BASE_BYTES_MAX, Membership, NodeInfo};

impl Directory {
    /// The lanes of a host that are members, without lane 0.
    pub fn lanes_of(&self, host: NodeId) -> impl Iterator<Item = &NodeInfo> {
        let lanes = self.map.nodes.range(NodeId(0).with_lane(1)..).map(|(_, lane)| lane);
        lanes.filter(move |lane| lane.id.host() == host && lane.membership != Membership::Gone)
    }

    /// The rows that `SetLanes` would write. A lane that is not wanted first leaves, and is gone once it is empty.
    pub fn lane_changes(&self, host: NodeId, count: u32, lost: &[NodeId]) -> Vec<NodeInfo> {
        let Some(host) = self.map.nodes.get(&host).filter(|host| host.id.lane() == 0) else {
            return Vec::new();
        };
        let (mut changes, mut numbers) = (Vec::new(), Vec::new());
        for lane in self.lanes_of(host.id) {
            numbers.push(lane.id.lane());
            let is_wanted = lane.id.lane() < count && !lost.contains(&lane.id) && !lane.is_given_up();
            let membership = match lane.membership {
                Membership::Leaving if is_wanted && lane.store_id == 0 => Membership::Joining,
                Membership::Leaving if is_wanted => Membership::Active,
                Membership::Leaving if self.is_unused(lane.id) => Membership::Gone,
                Membership::Joining | Membership::Active if !is_wanted => Membership::Leaving,
                _ => continue,
            };
            changes.push(NodeInfo {
                membership,
                ..lane.clone()
            });
        }
        let missing = (1..count.min(LANES_MAX)).filter(|number| !numbers.contains(number));
        let mut new = Vec::from_iter(missing.filter_map(|number| self.new_lane(host, number)));
        let fits = |new: &Vec<NodeInfo>| self.map.base_bytes() + codec::length(new) <= MAP_BASE_BYTES_MAX;
        if !new.is_empty() && host.membership == Membership::Active && fits(&new) {
            changes.append(&mut new);
        }
        changes
    }

    fn new_lane(&self, host: &NodeInfo, number: u32) -> Option<NodeInfo> {
        let mut ids = std::iter::successors(Some(host.id.with_lane(number)), |id| id.next_generation());
        let id = ids.find(|id| !self.map.nodes.contains_key(id))?;
        Some(NodeInfo {
            id,
            membership: Membership::Joining,
            store_id: 0,
            signs: false,
            ..host.clone()
        })
    }

    /// Whether a lane has no replica, and no task is about to give it one.
    fn is_unused(&self, lane: NodeId) -> bool {
        let mut tasks = self.ledger.tasks.values();
        !tasks.any(|task| matches!(task.step, TaskStep::Swap { add: Some((to, _)), .. } if to == lane))
            && self.map.shards_on(lane).next().is_none()
            && self.knows_all_shards()
    }

    /// False while the directory has heard of only one half of a split. The other half may be in any lane.
    fn knows_all_shards(&self) -> bool {
        let mut shards = self.map.shards().filter(|shard| shard.id != DIRECTORY_SHARD);
        shards.all(|shard| {
            let (service, end) = (shard.range.service(), &shard.range.end);
            self.map.find(&Position::new(service, "")).is_some()
                && (*end == Position::end_of(service) || self.map.find(end).is_some())
        })
    }

    pub(super) fn set_lanes(&mut self, host: NodeId, count: u32, lost: &[NodeId], state: &mut dyn State) -> Response {
        for lane in self.lane_changes(host, count, lost) {
            self.update_node(lane, state);
        }
        Response::Asked
    }

    /// Passes a change of a host on to its lanes. It is no event of their own.
    pub(super) fn update_lanes(&mut self, host: &NodeInfo, state: &mut dyn State) {
        let update = |lane: &NodeInfo| {
            let is_gone = host.membership == Membership::Gone;
            let updated = NodeInfo {
                name: host.name.clone(),
                zone: host.zone.clone(),
                overlay: host.overlay.clone(),
                membership: if is_gone { Membership::Gone } else { lane.membership },
                ..lane.clone()
            };
            (updated != *lane).then_some(updated)
        };
        for lane in Vec::from_iter(self.lanes_of(host.id).filter_map(update)) {
            self.store_node(lane, state);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::DirectoryCommand;
    use super::*;
    use crate::testing::Rows;
    use isx_protocol::error::Code;
    use isx_protocol::op::NodeChange;

    const HOST: NodeId = NodeId(1);

    struct Cluster(Directory, Rows);

    impl Cluster {
        fn new() -> Self {
            let host = NodeInfo {
                id: HOST,
                name: "a".to_owned(),
                address: "a:1".to_owned(),
                zone: String::new(),
                membership: Membership::Active,
                store_id: 7,
                version: String::new(),
                overlay: Default::default(),
                key: None,
                signs: true,
            };
            let mut cluster = Self(Directory::default(), Rows::default());
            cluster.apply(DirectoryCommand::Found {
                nodes: vec![host],
                services: Vec::new(),
                shards: Vec::new(),
            });
            cluster
        }

        fn apply(&mut self, command: DirectoryCommand) -> Response {
            let response = self.0.apply(&command, 0, &mut self.1);
            assert_eq!(Directory::load(&self.1).unwrap().map.nodes, self.0.map.nodes);
            response
        }

        fn set(&mut self, count: u32, lost: &[NodeId]) -> Vec<(NodeId, Membership)> {
            self.apply(DirectoryCommand::SetLanes {
                host: HOST,
                count,
                lost: lost.to_vec(),
            });
            self.0.lanes_of(HOST).map(|lane| (lane.id, lane.membership)).collect()
        }

        fn change(&mut self, node: NodeId, change: NodeChange) -> Response {
            self.apply(DirectoryCommand::ChangeNode {
                node,
                change,
                wall_ms: 0,
            })
        }
    }

    #[test]
    fn a_lane_that_has_left_returns_under_a_new_id() {
        use Membership::{Joining, Leaving};
        let (mut cluster, [one, two]) = (Cluster::new(), [1, 2].map(|lane| HOST.with_lane(lane)));
        assert_eq!(cluster.set(3, &[]), [(one, Joining), (two, Joining)]);
        assert_eq!(cluster.set(2, &[]), [(one, Joining), (two, Leaving)]);
        assert_eq!(cluster.set(3, &[]), [(one, Joining), (two, Joining)]);
        assert_eq!(cluster.set(3, &[one]), [(one, Leaving), (two, Joining)]);
        assert_eq!(cluster.set(3, &[one]), [(two, Joining)]);
        assert_eq!(
            cluster.set(3, &[one]),
            [(two, Joining), (one.next_generation().unwrap(), Joining)]
        );
        assert_eq!(cluster.0.lane_changes(HOST, 3, &[]), []);
    }

    #[test]
    fn a_lane_registers_its_store() {
        let (mut cluster, lane) = (Cluster::new(), HOST.with_lane(1));
        cluster.set(2, &[]);
        let listed = cluster.0.map.nodes[&lane].clone();
        cluster.apply(DirectoryCommand::Register(NodeInfo { store_id: 8, ..listed }));
        assert_eq!(cluster.set(2, &[]), [(lane, Membership::Active)]);
    }

    #[test]
    fn lanes_follow_their_host_and_take_no_orders() {
        let (mut cluster, lane) = (Cluster::new(), HOST.with_lane(1));
        cluster.set(2, &[]);
        let refusal = cluster.change(lane, NodeChange::Forget);
        assert!(matches!(refusal, Response::Error(error) if error.code == Code::NoSuchNode));
        cluster.change(
            HOST,
            NodeChange::Label([("zone".to_owned(), Some("b".to_owned()))].into()),
        );
        let info = &cluster.0.map.nodes[&lane];
        assert_eq!(
            (&*info.name, &*info.zone, info.store_id, info.signs),
            ("a", "b", 0, false)
        );
        cluster.change(HOST, NodeChange::Forget);
        assert_eq!(cluster.set(2, &[]), []);
    }
}
