//! Operators who order small things and ask for them back, through any nodes and in each other's way. `check/operators.rs` judges the
//! answers.
use super::task::Kind;
use super::{Client, Turn};
use isx_protocol::id::ShardId;
use isx_protocol::message::Role;
use isx_protocol::op::{Goal, NodeChange};
use isx_protocol::operator::{Order, Question};
use isx_protocol::request::Request;

impl Client {
    pub(super) fn start_order(&mut self, turn: &mut Turn<'_>) {
        self.uses_map = false;
        let id = self.request_id();
        let node = turn.stage.nodes[self.rng.usize(..turn.stage.nodes.len())];
        // A name lasts for some requests, so that a user is made and then removed.
        let name = format!("c{}-{}", self.number, self.next_number / 8);
        let request = match self.rng.u32(..32) {
            0..4 => Request::Order {
                order: Order::CreateUser {
                    name,
                    role: Role::Viewer,
                },
                id,
                dry_run: false,
            },
            4..6 => Request::Order {
                order: Order::RemoveUser { name },
                id,
                dry_run: false,
            },
            6..14 => Request::Question(Question::Users { name: None }),
            14..18 => Request::ListOps { all: true },
            18..20 => Request::Question(Question::Plan {
                goal: Goal::Rebalance,
                pace: None,
                at: None,
            }),
            20..28 => Request::ChangeNode {
                node,
                change: NodeChange::Label([(name, Some("x".to_owned()))].into()),
                id,
                dry_run: false,
            },
            28 => Request::HoldShard {
                shard: ShardId(self.rng.u64(1..4)),
                for_ms: self.rng.u64(..900),
                id,
                dry_run: false,
            },
            29 => Request::ChangeNode {
                node: turn.stage.nodes[0],
                change: NodeChange::Undrain,
                id,
                dry_run: false,
            },
            _ => Request::StartOp {
                goal: Goal::Drain {
                    node: turn.stage.nodes[0],
                    everything: self.rng.bool(),
                },
                pace: None,
                protect_p99_us: None,
                because: String::new(),
                at: (self.rng.u32(..4) == 0).then_some(1),
                undoes: None,
                id,
                dry_run: false,
            },
        };
        self.begin(turn, Kind::Order, request, Role::Admin);
    }
}
