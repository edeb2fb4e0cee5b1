//! What broken links between running nodes mean for a majority. The planner and `isxctl health` share this rule.
use crate::id::NodeId;

/// Leaves out the node with the most broken links until the rest all reach each other, and returns those left out.
pub fn cut_off(mut nodes: Vec<NodeId>, is_broken: impl Fn(NodeId, NodeId) -> bool) -> Vec<NodeId> {
    let mut left_out = Vec::new();
    loop {
        let broken = |&node: &NodeId| nodes.iter().filter(|&&other| is_broken(node, other)).count();
        match nodes.iter().map(|node| (broken(node), *node)).max() {
            Some((1.., worst)) => {
                nodes.retain(|&node| node != worst);
                left_out.push(worst);
            }
            _ => return left_out,
        }
    }
}
