//! Files as users have them, and the rules that hold for every way in. `isx-formats` tests the readers themselves.
mod advice;
mod entry_points;
mod grammar;

use crate::support::Sandbox;

fn run(functions: &str) {
    let home = Sandbox::with_nodes(1, "");
    for function in functions.split(' ') {
        home.sh(&format!(r#". "$REPO/tests/cluster/files/imports.sh"; {function}"#));
    }
}

#[test]
fn files_give_their_right_results() {
    run(
        "keys_of_other_stores exact_values true_counts messages csv_export some_columns lost_items children_of_two_records losses_of_large_families many_lost_fields merges_beside_pools_and_children",
    );
}

#[test]
#[ignore = "slow"]
fn an_import_needs_only_the_shards_of_its_children() {
    Sandbox::with_nodes(3, "").sh(r#". "$REPO/tests/cluster/files/imports.sh"; children_beside_a_lost_shard"#);
}

#[test]
#[ignore = "slow"]
fn an_interrupted_import_accounts_for_every_record() {
    run("interruptions");
}
