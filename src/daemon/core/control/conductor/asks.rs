//! What the conductor wants done.
use crate::event::Event;
use crate::waiting::{Waiter, Waiting};
use isx_protocol::id::OpId;
use isx_protocol::op::OpState;
use isx_protocol::request::{Request, Response};
use isx_state::directory::DirectoryCommand;
use isx_state::directory::ledger::LedgerCommand;

/// What one round of the conductor wants done, in order. The node does it when the round is over: nothing that the round
/// looks at depends on it.
#[derive(Debug, Default)]
pub(crate) struct Asks(pub(crate) Vec<Ask>);

/// One thing that the conductor wants done.
#[derive(Debug)]
pub(crate) enum Ask {
    /// Ask a shard, or the directory, as the cluster itself.
    Request { waiter: Waiter, request: Request },
    /// Propose a command to the directory.
    Propose(DirectoryCommand),
    /// The same, unless something was proposed about this topic a moment ago.
    ProposeOnce { topic: u64, command: DirectoryCommand },
    /// The same, for a caller who waits for its outcome.
    ProposeFor {
        waiting: Waiting,
        command: DirectoryCommand,
    },
    /// Answer a waiting caller.
    Answer { waiting: Waiting, response: Response },
    /// Tell people and metrics.
    Tell(Event),
}

impl Asks {
    pub(super) fn request(&mut self, waiter: Waiter, request: Request) {
        self.0.push(Ask::Request { waiter, request });
    }

    pub(super) fn propose(&mut self, command: DirectoryCommand) {
        self.0.push(Ask::Propose(command));
    }

    pub(super) fn propose_once(&mut self, topic: u64, command: DirectoryCommand) {
        self.0.push(Ask::ProposeOnce { topic, command });
    }

    pub(super) fn propose_for(&mut self, waiting: Waiting, command: DirectoryCommand) {
        self.0.push(Ask::ProposeFor { waiting, command });
    }

    pub(super) fn answer(&mut self, waiting: Waiting, response: Response) {
        self.0.push(Ask::Answer { waiting, response });
    }

    pub(super) fn tell(&mut self, event: Event) {
        self.0.push(Ask::Tell(event));
    }

    /// Proposes a change of the operations and tasks.
    pub(super) fn ledger(&mut self, command: LedgerCommand) {
        self.propose(DirectoryCommand::Ledger(command));
    }

    /// Proposes that an operation has another state.
    pub(super) fn turn(&mut self, wall_ms: u64, op: OpId, state: OpState, result: String) {
        self.ledger(LedgerCommand::Turn {
            op,
            state,
            result,
            wall_ms,
        });
    }
}
