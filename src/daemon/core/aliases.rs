//! Names that release be0e491 had in the core.

#[deprecated(note = "use `directory::birth`")]
pub mod birth {
    pub use crate::directory::birth::{FIRST_SHARDS_MAX, NewService};
}

#[deprecated(note = "use `directory::catalog`")]
pub mod catalog {
    pub use crate::directory::catalog::{Catalog, CatalogCommand, SCHEMAS_AT_ONCE, VERSIONS_KEPT};
}

#[deprecated(note = "use `directory::history`")]
pub mod history {
    pub use crate::directory::history::History;
}

#[deprecated(note = "use `directory::ledger`")]
pub mod ledger {
    pub use crate::directory::ledger::{Ledger, LedgerCommand, LedgerOutcome, OPS_RUNNING_MAX};
}

#[deprecated(note = "use `integrity::slice`")]
pub mod verify {
    pub use crate::integrity::slice::{
        SLICE_BYTES, SLICE_EVERY, SLICE_ROWS, SLICE_TIMEOUT, SLICES_AT_ONCE, Slice, Summing, mix, ranges_from,
    };
}

#[deprecated(note = "the core does not read this limit")]
pub mod limits {
    use crate::time::Span;

    pub const CERTIFICATE_WARNING: Span = Span::secs(30 * 86_400);
    pub const CHANGES_NODE_BYTES_MAX: usize = 128 << 20;
    pub const PARK_FOR: Span = Span::secs(2);
    pub const RESYNC_ROWS_MAX: usize = 4_096;
}
