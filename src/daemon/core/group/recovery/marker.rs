//! The rows that carry an unfinished recovery across restarts. They lie outside every shard's range and are never replicated.
use std::collections::BTreeMap;

use isx_protocol::codec;
use isx_protocol::id::ShardId;
use isx_state::local::local_row;
use isx_state::rows::{State, StateError};

/// Diverged replicas, each with the log index at which the conflict showed.
pub(super) type Diverged = BTreeMap<ShardId, u64>;

const DIVERGED: &[u8] = b"\x03\0diverged";

pub(super) fn load_diverged(state: &dyn State) -> Result<Diverged, StateError> {
    match state.get(&local_row(DIVERGED)) {
        Ok(Some(row)) => codec::decode(&row).map_err(|error| StateError::Io(format!("diverged replicas: {error}"))),
        Ok(None) | Err(StateError::Checksum { .. }) => Ok(Diverged::new()),
        Err(error) => Err(error),
    }
}

pub(super) fn store_diverged(diverged: &Diverged, state: &mut dyn State) {
    state.put(
        local_row(DIVERGED),
        (!diverged.is_empty()).then(|| codec::encode(diverged)),
    );
}
