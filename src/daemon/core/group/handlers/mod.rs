//! A node's memory of inboxes, workers and callers. Losing it loses no message: see docs/internals/handlers.md.
pub(crate) mod callers;
pub(crate) mod handover;
pub(crate) mod index;
pub(crate) mod suspects;
pub(crate) mod workers;

use isx_protocol::id::RequestId;
use isx_protocol::inbox::CallState;
use isx_protocol::key::Position;

#[derive(Debug, Default)]
pub(crate) struct Handlers {
    pub(crate) index: index::Index,
    pub(crate) suspects: suspects::Suspects,
    pub(crate) workers: workers::Workers,
    pub(crate) callers: callers::Callers,
    /// The outcomes of calls in the entry that is being applied.
    pub(crate) outcomes: Vec<(Position, RequestId, CallState)>,
    /// Workers or work have changed since they were last matched.
    pub(crate) has_changed: bool,
}
