//! How a pair stands.
use clap::ValueEnum;

use crate::command::activity::pairs::outstanding;
use isx_protocol::activity::{ActivityFilter, SendView};

/// How a pair stands. One may be several at once.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Standing {
    /// Messages await acknowledgement
    Pending,
    /// Delivery is paused, or refused messages are parked
    Parked,
    /// Reservations are open
    Tentative,
    /// No messages remain and the session is closing
    Closed,
}

impl Standing {
    pub(crate) fn is(self, sends: &SendView) -> bool {
        match self {
            Standing::Pending => outstanding(sends) > 0,
            Standing::Parked => sends.held.is_some() || sends.parked > 0,
            Standing::Tentative => sends.open > 0,
            Standing::Closed => sends.closing,
        }
    }

    pub(crate) fn filter(wanted: &[Self]) -> ActivityFilter {
        match wanted {
            [Standing::Pending] => ActivityFilter::Pending,
            [Standing::Parked] => ActivityFilter::Parked,
            [Standing::Tentative] => ActivityFilter::Tentative,
            _ => ActivityFilter::All,
        }
    }
}

/// The state that tells most.
pub(crate) fn state(sends: &SendView) -> &'static str {
    let first = |(standing, word): (Standing, &'static str)| standing.is(sends).then_some(word);
    [
        (Standing::Parked, "parked"),
        (Standing::Pending, "pending"),
        (Standing::Tentative, "tentative"),
        (Standing::Closed, "closed"),
    ]
    .into_iter()
    .find_map(first)
    .unwrap_or("idle")
}
