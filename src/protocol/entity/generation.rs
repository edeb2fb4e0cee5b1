//! Generations keep a service apart from dropped services of the same name, and a restored service from its source.
//!
//! Each generation owns a block of epochs, a block of places in the change history, and a block of versions. A drop moves the name's
//! first epoch to the next block. A new shard derives its first place from that epoch, and a new entity its first version from its
//! place. No row or message needs a field for the generation, so released clients are protected too.
use crate::error::{Code, WireError};
use crate::id::Epoch;

const EPOCHS: u64 = 1_000_000_000;
const PLACES: u64 = 1 << 46;
const VERSIONS: u64 = 10_000_000_000;
/// Later services of the name share this generation.
const LAST: u64 = 250_000;
// Higher epochs identify drops, and JavaScript rounds higher versions.
const _: () = assert!((LAST + 1) * EPOCHS < 1 << 48 && (LAST + 1) * VERSIONS < 1 << 53 && LAST < u64::MAX / PLACES);

/// How often a cluster can be recovered in place. Each time takes a part of the generation's epochs, places and versions.
pub const RECOVERIES_MAX: u64 = 60;
const RECOVERY_EPOCHS: u64 = 10_000_000;
const RECOVERY_PLACES: u64 = 1 << 40;
const RECOVERY_VERSIONS: u64 = 1_000_000_000;
/// A recovery raises each counter by at least this much, which exceeds what one entity can have lost.
pub const RECOVERY_JUMP: u64 = RECOVERY_VERSIONS / 2;
const _: () = assert!(RECOVERIES_MAX < EPOCHS / RECOVERY_EPOCHS && RECOVERIES_MAX < PLACES / RECOVERY_PLACES);

/// The first epoch of the shards that the recovery with this number creates in the generation of `epoch`.
///
/// A recovery stays within the generation, because released clients cannot watch a service whose shards are in several.
pub fn recovery_epoch(epoch: Epoch, number: u64) -> Epoch {
    Epoch(epoch.0 - epoch.0 % EPOCHS + number * RECOVERY_EPOCHS)
}

/// The number of the last recovery that has replaced a part of a shard with this epoch, or 0.
pub fn recovery_of(epoch: Epoch) -> u64 {
    epoch.0 % EPOCHS / RECOVERY_EPOCHS
}

/// Whether a recovery creates shards with this epoch.
pub fn is_recovery_epoch(epoch: Epoch) -> bool {
    recovery_of(epoch) > 0 && epoch.0.is_multiple_of(RECOVERY_EPOCHS)
}

/// The place at which a shard that a recovery has created with this epoch opens.
pub fn recovery_place(epoch: Epoch) -> u64 {
    first_place(epoch) + recovery_of(epoch) * RECOVERY_PLACES
}

/// Raises a version, or a number of a session or a reservation, above those that may have been lost. Even a counter from an old
/// backup ends above those of all earlier recoveries.
pub fn after_recovery(counter: u64, epoch: Epoch) -> u64 {
    let block = session_base(first_place(epoch)) + recovery_of(epoch) * RECOVERY_VERSIONS;
    block.max(counter.saturating_add(RECOVERY_JUMP))
}

/// The first epoch of the generation that follows this epoch's.
pub fn next_epoch(epoch: Epoch) -> Epoch {
    later_epoch(epoch, 1)
}

/// The first epoch of a later generation.
pub fn later_epoch(epoch: Epoch, generations: u64) -> Epoch {
    epoch.max(Epoch((epoch.0 / EPOCHS).saturating_add(generations).min(LAST) * EPOCHS))
}

/// The place at which the history of a new service's shard starts.
pub fn first_place(epoch: Epoch) -> u64 {
    (epoch.0 / EPOCHS).min(LAST) * PLACES
}

/// The first place of this place's generation.
pub fn origin(place: u64) -> u64 {
    place - place % PLACES
}

/// The version that a change at `place` makes. `current` is 0 for a key that was never written.
pub fn next_version(current: u64, place: u64) -> u64 {
    // A restored entity enters the generation without taking the version that means "created".
    current.max(place / PLACES * VERSIONS + u64::from(current > 0)) + 1
}

/// The session numbers of this place's generation lie above the result. They have blocks of the same size as versions.
pub fn session_base(place: u64) -> u64 {
    place / PLACES * VERSIONS
}

/// The first version of this version's generation.
pub fn first_version(version: u64) -> u64 {
    version.saturating_sub(1) / VERSIONS * VERSIONS + 1
}

/// Whether the first write of a key makes this version.
pub fn is_first_version(version: u64) -> bool {
    version == first_version(version)
}

/// Checks a reader's place against a shard's `current` place. Place 0 precedes every generation.
///
/// # Errors
/// [`Code::NoService`] if the reader has followed a dropped service.
pub fn check_place(service: &str, place: u64, current: u64) -> Result<(), WireError> {
    if place == 0 || place >= origin(current) {
        return Ok(());
    }
    let text = format!(
        "the watched service `{service}` was dropped and created again, or restored: watch the new one from its start"
    );
    Err(WireError::new(Code::NoService, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_recovery_starts_above_the_previous_one_and_stays_in_its_generation() {
        for first in [Epoch(1), later_epoch(Epoch(1), 17)] {
            let (mut epoch, mut place, mut version) = (first, first_place(first), 5);
            for number in 1..=RECOVERIES_MAX {
                let next = recovery_epoch(first, number);
                assert!(next > epoch && is_recovery_epoch(next) && recovery_of(next) == number);
                assert!(recovery_place(next) > place && origin(recovery_place(next)) == first_place(first));
                assert!(after_recovery(5, next) > version);
                (epoch, place) = (Epoch(next.0 + 100_000), recovery_place(next) + (1 << 39));
                version = after_recovery(version, next) + RECOVERY_JUMP - 1;
            }
        }
    }

    #[test]
    fn each_generation_starts_above_the_previous_one() {
        let (mut epoch, mut place, mut version) = (Epoch(1), 1, 1);
        assert_eq!(next_version(0, first_place(epoch) + 1), version);
        for _ in 0..LAST {
            epoch = next_epoch(Epoch(epoch.0 + 10_000));
            assert!(check_place("a", place, first_place(epoch)).is_err());
            place = first_place(epoch) + 1;
            version += VERSIONS;
            assert_eq!(next_version(0, place), version);
            assert!(is_first_version(version) && !is_first_version(next_version(version, place)));
        }
        assert_eq!(next_epoch(Epoch(epoch.0 + 7)), Epoch(epoch.0 + 7));
    }
}
