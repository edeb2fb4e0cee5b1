//! Erasure, access, settings, destinations and promotions under default settings. `fail_closed.sh` has the steps.
use super::on;
use crate::support::Sandbox;

macro_rules! scenarios {
    ($($name:ident)+) => {$(
        #[test]
        #[ignore = "slow"]
        fn $name() {
            on(&Sandbox::empty(), "a", concat!(r#". "$REPO/tests/cluster/backup/fail_closed.sh"; "#, stringify!($name)));
        }
    )+};
}

scenarios! {
    no_restore_undoes_an_erasure
    access_needs_a_user
    concurrent_settings_all_hold
    a_destination_has_an_identity
    a_source_has_one_successor
    an_expelled_node_is_refused_at_once
    a_store_needs_no_conditional_writes
}
