//! The spans of time to which a destination can restore.
use isx_state::backup::follow::round::Anchor;

use super::Repository;
use super::rounds::Chain;
use crate::error::CtlError;
use crate::exit;

/// Times are in ms since 1970. Both ends can be restored.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Span {
    pub(crate) cluster: String,
    pub(crate) from_ms: u64,
    pub(crate) to_ms: u64,
}

/// Turns a missing or altered round into `None`.
fn unless_damaged<T>(result: Result<T, CtlError>) -> Result<Option<T>, CtlError> {
    match result {
        Err(error) if error.exit == exit::INVALID => Ok(None),
        other => other.map(Some),
    }
}

impl Repository {
    /// The earliest time that can be restored from a base, if the rounds up to `last` reach it.
    pub(super) async fn serves_from(&self, chain: &Chain, anchor: Anchor, last: u64) -> Result<Option<u64>, CtlError> {
        for number in anchor.needs()..=last {
            let header = self.round(chain, number).await?.header;
            if header.frontier.is_cut && header.frontier.settled >= anchor.needs() {
                return Ok(Some(header.ended_ms));
            }
        }
        Ok(None)
    }

    /// The spans in whole seconds, in order, and the paths of the missing rounds that end some of them.
    ///
    /// It lists every round but reads only a few, so it can miss an altered one.
    pub(crate) async fn spans(&self) -> Result<(Vec<Span>, Vec<String>), CtlError> {
        let (bases, mut spans, mut missing) = (self.bases().await?, Vec::new(), Vec::new());
        for chain in self.chains().await? {
            let numbers = self.round_numbers(&chain, 0).await?;
            for (_, stored) in bases.iter().filter(|(_, stored)| stored.chain() == chain) {
                let anchor = stored.anchor;
                let later = &numbers[numbers.partition_point(|&(number, _)| number < anchor.first)..];
                let count = later
                    .iter()
                    .zip(anchor.first..)
                    .take_while(|((number, _), next)| number == next)
                    .count();
                let end = anchor.first + count as u64;
                missing.extend((count < later.len()).then(|| self.url(&chain.path(end))));
                let last = end.saturating_sub(1);
                let Some(from_ms) = unless_damaged(self.serves_from(&chain, anchor, last).await)?.flatten() else {
                    continue;
                };
                let Some(round) = unless_damaged(self.round(&chain, last).await)? else {
                    missing.push(self.url(&chain.path(last)));
                    continue;
                };
                let frontier = round.header.frontier;
                let starts = [0].into_iter().chain(frontier.gaps.iter().map(|gap| gap.1));
                let ends = frontier.gaps.iter().map(|gap| gap.0).chain([frontier.time_ms]);
                spans.extend(starts.zip(ends).map(|(start_ms, end_ms)| Span {
                    cluster: chain.cluster.clone(),
                    from_ms: start_ms.max(from_ms).next_multiple_of(1_000),
                    to_ms: end_ms - end_ms % 1_000,
                }));
            }
        }
        missing.sort();
        missing.dedup();
        Ok((join(spans), missing))
    }
}

fn join(mut spans: Vec<Span>) -> Vec<Span> {
    spans.retain(|span| span.from_ms <= span.to_ms);
    spans.sort();
    spans.dedup_by(|later, earlier| {
        let overlaps = later.cluster == earlier.cluster && later.from_ms <= earlier.to_ms;
        if overlaps {
            earlier.to_ms = earlier.to_ms.max(later.to_ms);
        }
        overlaps
    });
    spans.sort_by_key(|span| span.from_ms);
    spans
}
