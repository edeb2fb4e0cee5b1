//! Divides the memory for applied log entries among the replicas that are awake. Sleeping replicas keep a few entries only.
use super::Shards;
use isx_protocol::id::NodeId;

impl Shards {
    /// Shortens the longest tails until all fit into `bytes`. A shard with a silent member keeps its tail: any replica may lead when that
    /// member returns, and a snapshot costs more than the memory.
    pub(crate) fn trim_tails(&mut self, bytes: usize, is_alive: impl Fn(NodeId) -> bool) {
        let awake = self.watch.active().filter_map(|shard| self.replicas.get(shard));
        let Some(each) = level(awake.map(|replica| replica.log().bytes()).collect(), bytes) else {
            return;
        };
        for shard in self.watch.active() {
            if let Some(replica) = self.replicas.get_mut(shard)
                && replica.shard.replicas.iter().all(|member| is_alive(member.node))
            {
                replica.trim_tail(each);
            }
        }
    }
}

/// The largest size at which these fit into `total` together, if the smaller ones stay as they are. `None` where all fit.
fn level(mut sizes: Vec<usize>, mut total: usize) -> Option<usize> {
    sizes.sort_unstable();
    for (smaller, &size) in sizes.iter().enumerate() {
        let each = total / (sizes.len() - smaller);
        if size > each {
            return Some(each);
        }
        total -= size;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_shards_get_what_quiet_ones_leave() {
        assert_eq!(level(vec![900, 0, 10, 0, 500], 100), Some(45));
        assert_eq!(level(vec![90, 0, 10], 100), None);
        assert_eq!(level(Vec::new(), 100), None);
    }
}
