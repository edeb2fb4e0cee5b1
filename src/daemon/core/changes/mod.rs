//! The changes of entities, for those who follow them.
//!
//! `latest` has what each shard remembers, `watchers` who waits for more, `news` what they are answered.
mod latest;
mod news;
mod watchers;

pub use isx_state::entity::write::context::Noted;
pub use latest::Changes;
pub(crate) use news::check_ranges;
pub(crate) use watchers::Watchers;
