//! Names that release be0e491 had in the core.

#[deprecated(note = "use `directory::birth`")]
pub mod birth {
    pub use isx_state::directory::birth::{FIRST_SHARDS_MAX, NewService};
}

#[deprecated(note = "use `directory::catalog`")]
pub mod catalog {
    pub use isx_state::directory::catalog::{Catalog, CatalogCommand, SCHEMAS_AT_ONCE, VERSIONS_KEPT};
}

#[deprecated(note = "use `directory::history`")]
pub mod history {
    pub use isx_state::directory::history::History;
}

#[deprecated(note = "use `directory::ledger`")]
pub mod ledger {
    pub use isx_state::directory::ledger::{Ledger, LedgerCommand, LedgerOutcome, OPS_RUNNING_MAX};
}

#[deprecated(note = "use `integrity::slice`")]
pub mod verify {
    pub use isx_state::slice::{
        SLICE_BYTES, SLICE_EVERY, SLICE_ROWS, SLICE_TIMEOUT, SLICES_AT_ONCE, Slice, Summing, mix, ranges_from,
    };
}
