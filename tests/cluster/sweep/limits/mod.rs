//! The limits of the manual that take long to reach. `limits/mod.rs` explains the tables.
use crate::limits::{Limit, MIB, QUICK, check, run};
use crate::support::Sandbox;

#[rustfmt::skip]
const SLOW: &[Limit] = &[
    ("commit_items", 1_000, "the commit has 1001 conditions"),
    ("commit_receivers", 1_000, "the commit has 1001 conditions"),
    ("schema_accepts", 64, "accept: 65 are too many"),
    ("accept_conditions", 64, "at most 64 conditions"),
    ("accept_operations", 64, "ops: 65 are too many"),
    ("schema_compensations", 64, "compensation: 65 are too many"),
    ("compensation_operations", 64, "ops: 65 are too many"),
    ("conditions_mib", 16, "if[16] `list exists`: the change would read more than 16 MiB"),
    ("operations_mib", 16, "ops[16] `append list`: the change would read more than 16 MiB"),

    ("result_document_bytes", MIB, "1048577 bytes, the limit is 1048576"),
    ("work_body_bytes", 2 * MIB, "a body has at most 2097152 bytes"),
    ("batch_messages", 256, r#""committed":256,"#),
    ("schema_handlers", 64, "handler: 65 are too many"),

    ("index_fields", 4, "an index has 1 to 4 fields"),
    ("sort_fields", 4, "at most 4 fields"),
    ("query_conditions", 16, "17 conditions exceed the limit of 16"),
    ("sorted_text_bytes", 512, "found a b c"),
    ("indexed_items", 1_000, "at most 1000 items"),
    ("schema_indexes", 64, "65 fields have `index = true`"),
];

#[rustfmt::skip]
const FILES: &[Limit] = &[
    ("record json", 4 * MIB, "the record is longer than 4 MiB"),
    ("record csv", 4 * MIB, "the record is longer than 4 MiB"),
    ("workbook_bytes", 128 * MIB, "128 MiB for the file"),
    ("sheet_bytes", 1_024 * MIB, "1024 MiB for its unpacked sheets"),
    ("shared_bytes", 64 * MIB, "64 MiB for its distinct texts and styles"),
];

fn cluster(nodes: usize) -> Sandbox {
    Sandbox::with_nodes(nodes, "--presplit 1")
}

#[test]
#[ignore = "sweep"]
fn each_limit_can_be_reached_and_not_passed_on_three_nodes() {
    let home = cluster(3);
    check(&home, QUICK);
    check(&home, SLOW);
}

#[test]
#[ignore = "sweep"]
fn the_largest_records_and_workbooks_are_imported() {
    let home = cluster(1);
    check(&home, FILES);
    run(&home, "oversize json; oversize csv");
}
