//! The mark that lets a node start without data, once.
pub use isx_durable::first_start::{Found, HOLDS_FOR, MARK, consume_mark, find_mark, write_mark, write_mark_of};
