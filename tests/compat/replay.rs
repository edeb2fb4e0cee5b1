//! Applies log entries on a follower whose clock stands still, so no election, planner or timer adds to the log.
use isx_core::effect::{Effect, Effects};
use isx_core::node::{Hibernation, Node, NodeConfig};
use isx_core::replica::Replica;
use isx_protocol::id::{ClusterId, NodeId};
use isx_state::limits;
use isx_state::memory::Memory;
use isx_state::rows::State;
use isx_state::stored::Recovered;
use isx_state::time::{Clock, Span, Time};

const CLOCK: Clock = Clock {
    now: Time(1),
    wall_ms: 0,
};

pub fn start(config: NodeConfig, recovered: Recovered, state: &mut dyn State) -> Node {
    Node::new(config, recovered, CLOCK, state, &mut Vec::new()).expect("the node starts")
}

/// Applies all committed entries.
pub fn settle(node: &mut Node, state: &mut dyn State) -> Effects {
    let (mut effects, mut before) = (Vec::new(), None);
    loop {
        node.settle(CLOCK, state, &mut effects);
        assert_eq!(
            effects.iter().find(|effect| matches!(effect, Effect::Halt { .. })),
            None
        );
        let reached: Vec<u64> = node.replicas().map(Replica::reached).collect();
        if before.replace(reached.clone()) == Some(reached) {
            return effects;
        }
    }
}

pub fn config() -> NodeConfig {
    let never = Span::secs(1 << 20);
    NodeConfig {
        cluster: ClusterId(1),
        node: NodeId(1),
        name: String::new(),
        address: String::new(),
        zone: String::new(),
        store_id: 1,
        key: None,
        signs: false,
        version: String::new(),
        seed: 1,
        founders: Vec::new(),
        services: Vec::new(),
        conducts: false,
        requests_max: limits::PENDING_REQUESTS_MAX,
        memory: Memory::USUAL,
        turn_work: limits::TURN_WORK_MAX,
        log_tail_entries: limits::LOG_TAIL_ENTRIES_MAX,
        checkpoint_every: never,
        hibernation: Hibernation::NEVER,
        close_sessions_after: never,
        unseal_after: never,
        tells_messages: false,
        verify_every: never,
        scrub_every: never,
        skips: Default::default(),
    }
}
