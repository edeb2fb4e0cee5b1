//! Serves those who follow the changes of entities. `watchers` has who waits for more, and `news` what they are answered.
mod news;
mod versions;
mod watchers;

pub(crate) use watchers::Watchers;
