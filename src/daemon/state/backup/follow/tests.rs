//! Which entries a replay releases, and which times it can restore.
use super::replay::Replay;
use super::round::{Entry, Header, Round};
use isx_protocol::codec;
use isx_protocol::id::{Epoch, ShardId};
use isx_protocol::journal::Stamp;

/// Makes one round per second, from the first on.
struct Rounds {
    replay: Replay,
    last: Round,
    has_catalog: bool,
}

impl Rounds {
    fn until(until_ms: u64) -> Self {
        Self {
            replay: Replay::until(until_ms),
            last: Round::default(),
            has_catalog: false,
        }
    }

    /// Each entry has the round of its stamp and its time. Returns the times of the entries that the new cut adds.
    fn add(&mut self, entries: &[(u64, u64)], change: impl FnOnce(&mut Header)) -> Option<Vec<u64>> {
        let entry = |&(round, wall_ms): &(u64, u64)| Entry {
            shard: ShardId(1),
            epoch: Epoch(1),
            number: 0,
            time_ms: wall_ms,
            row: codec::encode(&Stamp {
                journal: 1,
                round,
                wall_ms,
            }),
        };
        let last = &self.last.header;
        let mut header = Header {
            number: last.number + 1,
            previous: self.last.digest(),
            since_ms: last.began_ms,
            began_ms: last.began_ms + 1_000,
            ended_ms: last.began_ms + 1_000,
            restructured_in: last.restructured_in,
            ..Header::default()
        };
        change(&mut header);
        self.last = Round {
            header,
            entries: entries.iter().map(entry).collect(),
        };
        let cut = self.replay.add(Round::decode(&self.last.encode()).unwrap()).unwrap()?;
        self.has_catalog |= cut.catalog.is_some();
        Some(cut.entries.iter().map(|entry| entry.time_ms).collect())
    }

    fn plain(&mut self, entries: &[(u64, u64)]) -> Option<Vec<u64>> {
        self.add(entries, |_| ())
    }
}

#[test]
fn an_entry_waits_while_a_later_round_finds_a_stamp_that_is_not_higher() {
    let mut rounds = Rounds::until(u64::MAX);
    rounds.plain(&[]);
    assert_eq!(rounds.plain(&[(1, 1_200), (1, 1_900)]), Some(vec![]));
    assert_eq!(rounds.plain(&[(1, 1_900), (2, 2_500)]), Some(vec![1_200]));
    assert_eq!(rounds.replay.frontier.time_ms, 1_900);
    assert_eq!(rounds.plain(&[]), Some(vec![1_900, 1_900, 2_500]));
    assert!(rounds.replay.is_current());
}

#[test]
fn no_entry_after_the_time_is_released_even_if_its_stamp_is_low() {
    let mut rounds = Rounds::until(1_500);
    rounds.plain(&[]);
    rounds.plain(&[(1, 1_200), (1, 1_600), (2, 1_400)]);
    assert_eq!(rounds.plain(&[]), Some(vec![1_200]));
    assert!(rounds.replay.is_done());
}

#[test]
fn a_schema_change_without_a_collector_leaves_a_gap() {
    let mut rounds = Rounds::until(u64::MAX);
    rounds.plain(&[]);
    let after_an_hour = |header: &mut Header| (header.began_ms, header.restructured_in) = (3_600_000, 2);
    assert_eq!(rounds.add(&[(1, 60_000)], after_an_hour), None);
    assert_eq!(rounds.replay.frontier.time_ms, 1_000);
    assert_eq!(rounds.plain(&[]), Some(vec![60_000]));
    assert_eq!(rounds.replay.frontier.gaps, [(1_000, 3_601_000)]);
}

#[test]
fn no_cut_has_services_from_after_its_time() {
    let mut rounds = Rounds::until(1_800);
    rounds.plain(&[]);
    assert_eq!(rounds.add(&[(1, 1_200)], |header| header.restructured_in = 2), None);
    assert_eq!(rounds.plain(&[]), None);
    assert!(rounds.replay.is_done() && rounds.replay.frontier.time_ms == 1_000);
}

#[test]
fn no_cut_has_settings_from_after_its_time() {
    for (until_ms, has_catalog) in [(1_800, false), (2_000, true)] {
        let mut rounds = Rounds::until(until_ms);
        rounds.plain(&[]);
        rounds.add(&[(1, 1_200)], |header| header.catalog = Some(Box::default()));
        assert_eq!(rounds.plain(&[]), Some(vec![1_200]));
        assert_eq!(rounds.has_catalog, has_catalog);
    }
}

#[test]
fn the_round_of_another_collector_is_refused() {
    let mut rounds = Rounds::until(u64::MAX);
    rounds.plain(&[]);
    let mut other = Round::default();
    other.header.number = 2;
    assert!(rounds.replay.add(other).is_err());
}
