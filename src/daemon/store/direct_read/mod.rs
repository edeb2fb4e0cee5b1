//! Point reads that fetch part of a block from the state file without redb's tree.
pub(super) mod loaded;
pub(super) mod paged;
pub(super) mod refill;
pub(super) mod row_shortcut;
pub(super) mod sections;
pub(super) mod shortcut;
