//! The public paths that releases had for what has moved since. Each lists its names, so that a new one is not promised by accident.
//! No other module of the core uses them.
#![allow(missing_docs, reason = "the items are documented where they are defined")]

pub mod aliases;
mod planted;
#[doc(hidden)]
pub mod slips;

pub mod access {
    pub use crate::cluster::access::redact;
}

pub mod changes {
    pub use crate::replica::changes::Changes;
    pub use isx_state::entity::write::context::Noted;
}

pub mod integrity {
    pub use isx_state::apply::is_guarded;
    pub use isx_state::slice;
}

pub mod levels {
    pub use isx_state::local::fence_row;
}

pub mod recovery {
    pub use isx_state::local::Suspicion;
}

#[doc(hidden)]
pub mod backup {
    pub use isx_state::backup::{Cluster, Survey, answer, directory_step, interrupted, survey};

    pub mod audit {
        pub use isx_state::backup::audit::{Audit, Damage, Finding, Repairs};
    }

    pub mod cut {
        pub use isx_state::backup::cut::take;
    }

    pub mod json {
        pub use isx_state::backup::json::{append_line, line, lines};
    }

    pub mod manifest {
        pub use isx_state::backup::manifest::{Catalog, Chunk, Manifest, Shard};
    }

    pub mod record {
        pub use isx_state::backup::record::{Data, Entity, MessageBody, Record, export};
    }

    pub mod restore {
        pub use isx_state::backup::restore::{Restore, check};
    }

    pub mod salvage {
        pub use isx_state::backup::salvage::{Piece, Plan, Salvage, SalvagedReplica, Source};
    }
}

pub mod directory {
    pub use isx_state::directory::{Directory, DirectoryCommand, FIRST_ALLOCATED_ID, range};

    pub mod audit {
        pub use isx_state::directory::audit::Audit;
    }

    pub mod birth {
        pub use isx_state::directory::birth::{FIRST_SHARDS_MAX, NewService};
    }

    pub mod catalog {
        pub use isx_state::directory::catalog::{Catalog, CatalogCommand, SCHEMAS_AT_ONCE, VERSIONS_KEPT};
    }

    pub mod history {
        pub use isx_state::directory::history::History;
    }

    pub mod ledger {
        pub use isx_state::directory::ledger::{Ledger, LedgerCommand, LedgerOutcome, OPS_RUNNING_MAX};
    }
}

pub mod entity {

    pub mod context {
        pub use isx_state::entity::write::context::{Context, Delta, TimerNews};
    }

    pub mod draft {
        pub use isx_state::entity::write::draft::{Draft, Lasts, Stop, patched, refuse};
    }

    pub mod due {
        pub use isx_state::entity::timers::due::fire;
    }

    pub mod effects {
        pub use isx_state::entity::write::effects::{NoRules, Relay, RelayRules, Rules, receive_plainly};
    }

    pub mod head {
        pub use isx_state::entity::document::head::{Expiry, Head, Remembered, SchemaMark};
    }

    pub mod inbox {
        pub use isx_state::entity::messages::inbox::{Delivered, deliver, inspect};
    }

    pub mod machine {
        pub use isx_state::entity::write::machine::{
            Context, Delta, apply, apply_among, decode_current, decode_head, entity, history, patched, read, recall,
            show_request,
        };
    }

    pub mod message {
        pub use isx_state::entity::messages::message::{
            Acknowledgement, Fate, Filed, Held, Known, Letter, Outgoing, PairNews, ParkNews, Parked, Partner,
            Rejections, Source, Tally, body_row, body_uses_row, filed, outbox_row, parked_row, partner_row, read_filed,
            read_letter, read_recorded, read_row, rejections_row, shared_body, source_row, split_parked_rest,
            split_trace, tally_row,
        };
    }

    pub mod outbox {
        pub use isx_state::entity::messages::outbox::acknowledge;
    }

    pub mod outcomes {
        pub use isx_state::entity::pools::outcomes::list;
    }

    pub mod pair {
        pub use isx_state::entity::messages::pair::view;
    }

    pub mod pool {}

    pub mod schema {
        pub use isx_state::entity::schemas::schema::{BySchema, ChildRow, Sums, aggregates, child_rest, children};
    }

    pub mod spans {
        pub use isx_state::entity::write::spans::Spans;
    }

    pub mod tentative {
        pub use isx_state::entity::pools::tentative::{
            Requests, Reservation, Sums, integer, operations, reservation_rest, sums_rest,
        };
    }

    pub mod timer {
        pub use isx_state::entity::timers::timer::{Timer, TimerNews, fire};
    }

    pub mod traces {
        pub use isx_state::entity::messages::traces::traces;
    }

    pub mod past {
        pub use isx_state::entity::document::past::{current, keep_current, made_by, makes};
    }

    #[doc(hidden)]
    pub use pool as ledger;
}

pub mod marks {
    pub use isx_state::marks::{Mark, Reached, take};
}

pub mod state {
    pub use isx_state::rows::{RowVisitor, State, StateError, Undo};
    pub use isx_state::stored::{
        Install, LogBatch, LogSeq, Recovered, ReplicaMeta, ShardWrite, StagedCopy, StoreIdentity,
    };
}
