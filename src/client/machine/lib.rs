//! Routing, retries and hedging of the client, as a pure state machine.
//!
//! A [`Call`] is one request with all its attempts. A driver gives [`Call::step`] an [`Input`], first [`Input::Wake`], and carries
//! out the [`Effect`] that it returns, until that is [`Effect::Done`]. Each effect replaces the timer of the one before.
//!
//! The machine picks nodes, corrects the map, backs off, hedges, and decides the [`Outcome`]. The driver owns connections and
//! clocks: it dials, measures silence, and fetches the map while requests are slow.
mod call;
mod cluster;
#[cfg(test)]
mod tests;

use std::time::Duration;

pub use call::Call;
#[doc(hidden)]
pub use cluster::position_of;
pub use cluster::{Cluster, Link, View, learn};
use isx_protocol::error::{Code, WireError};
use isx_protocol::id::NodeId;
use isx_protocol::request::{Response, RouteHint};

/// Readings of two clocks, each from an origin of the driver's choice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Clock {
    /// Never goes back, but may stop while the host is suspended. Deadlines and timers use it.
    pub monotonic: Duration,
    /// Runs while the host is suspended, but may be set. Only the age of a request uses it.
    pub wall: Duration,
}

impl Clock {
    /// For a driver that has one clock.
    pub fn at(now: Duration) -> Self {
        Self {
            monotonic: now,
            wall: now,
        }
    }
}

/// What happened to a call. An input about an attempt that has already ended only corrects the map.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a box would cost every answer an allocation")]
pub enum Input {
    /// The call begins, its wait is over, or its deadline has come.
    Wake,
    /// A node answered.
    Answer {
        /// From [`Effect::Send`].
        attempt: u32,
        /// May be an error.
        response: Response,
        /// Where the request should have gone.
        hint: Option<Box<RouteHint>>,
    },
    /// The connection broke, and the attempt may have arrived. The driver marks the link as down first: the retry has no pause.
    Lost {
        /// From [`Effect::Send`].
        attempt: u32,
        /// For the error message.
        reason: String,
    },
    /// Like [`Input::Lost`], but the attempt certainly did not leave.
    NotSent {
        /// From [`Effect::Send`].
        attempt: u32,
    },
    /// The attempt did not leave, because the connection's queue is full. The driver may wake the call early when there is room.
    Full {
        /// From [`Effect::Send`].
        attempt: u32,
    },
    /// An attempt has waited for long, and the map may have a newer leader by now.
    Silent,
    /// The wait of [`Effect::Dial`] is over.
    Dialled {
        /// What became of the dials, for the error message.
        tried: String,
    },
}

/// What the driver does next.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a box would cost every answer an allocation")]
pub enum Effect {
    /// Send the request, then wait. [`Input::Wake`] is due at the deadline.
    Send {
        /// Names this attempt in later inputs; counts from 0 in each call.
        attempt: u32,
        /// Its link is not down.
        to: NodeId,
        /// Why it is sent.
        cause: Cause,
        /// A node to dial in the background: the leader if its link was unusable, or a replica if no leader is known.
        dial: Option<NodeId>,
    },
    /// Wait for the next input.
    Wait {
        /// When [`Input::Wake`] is due. While an attempt is under way this is the deadline.
        until: Duration,
    },
    /// No link is usable: dial all nodes.
    Dial {
        /// When [`Input::Dialled`] is due, if no dial ends before.
        until: Duration,
    },
    /// The call is over and takes no more inputs. Abandon the attempts that are under way.
    Done(Outcome),
}

/// Why an attempt is made.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// No attempt of this call has left yet.
    First,
    /// All earlier attempts failed.
    Retry,
    /// An earlier attempt is still under way.
    Hedge,
}

/// What the caller is told. All but `Answer` and `Unknown` promise that no attempt took effect, or ever will.
#[derive(Debug, Clone, PartialEq)]
#[allow(clippy::large_enum_variant, reason = "a box would cost every answer an allocation")]
pub enum Outcome {
    /// The request was served. Never [`Response::Error`].
    Answer(Response),
    /// The cluster refused it.
    Refused(WireError),
    /// No attempt left before the deadline.
    Unreachable,
    /// No attempt succeeded before the deadline.
    TimedOut {
        /// The last error that a node answered.
        code: Option<Code>,
        /// The last failure, for the error message.
        last: String,
    },
    /// The request may have taken effect, or still may. Never the outcome of a read.
    Unknown {
        /// The last failure, for the error message.
        last: String,
    },
}
