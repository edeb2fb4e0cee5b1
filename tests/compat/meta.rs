//! Reduces a replica's meta to one number.
use isx_state::slice::mix;
use isx_state::stored::ReplicaMeta;

/// A hash of the parts of a meta that apply computes.
pub fn meta_hash(seed: u64, meta: &ReplicaMeta) -> u64 {
    let state = &meta.conf_state;
    let members = [
        &state.voters,
        &state.learners,
        &state.voters_outgoing,
        &state.learners_next,
    ];
    let members = members.map(std::collections::BTreeSet::from_iter);
    let counts = (meta.applied, meta.entities, meta.bytes, meta.history, meta.written_off);
    let parts = (&meta.shard, &meta.clock, &meta.clients, &meta.schema, members, counts);
    mix(seed, &meta.extension.encode_after(&parts))
}
