//! The limits of the manual that take long to reach. `limits/mod.rs` explains the tables.
use isx::client::Client;
use isx::protocol::access_list::AccessChange;
use isx::protocol::id::RequestId;
use isx::protocol::operator::Order;
use isx::protocol::request::Request;

use crate::limits::{Limit, MIB, QUICK, check, run};
use crate::support::{Sandbox, test};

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

macro_rules! scenarios {
    ($($name:ident = $nodes:literal $function:literal;)*) => {$(
        #[test]
        #[ignore = "sweep"]
        fn $name() {
            run(&cluster($nodes), $function);
        }
    )*};
}

scenarios! {
    an_entity_has_10_000_messages_outstanding = 3 "outbox_messages";
    an_entity_has_64_mib_of_messages_outstanding = 3 "outbox_bytes";
    one_change_writes_16_mib = 3 "change_bytes";
    an_inbox_holds_10_000_messages = 3 "inbox_messages";
    an_inbox_holds_64_mib = 1 "inbox_bytes";
    a_node_leases_50_000_entities = 1 "leases";
    a_query_sorts_10_000_entities = 1 "sorted_entities";
    all_scopes_have_256_kib = 3 "scope_bytes";
}

#[test]
#[ignore = "sweep"]
fn a_shard_has_a_million_index_updates_outstanding() {
    let home = cluster(1);
    // Each step has its own time limit.
    for step in [
        "frozen_index",
        "put_tagged 1-500",
        "put_tagged 501-1000",
        "full_of_updates",
        "thawed_index",
    ] {
        run(&home, step);
    }
}

#[test]
#[ignore = "sweep"]
fn a_caller_has_1_024_connections_and_a_node_4_096() {
    let home = cluster(1);
    run(&home, &format!("connections {}", home.address()));
}

#[test]
#[ignore = "sweep"]
fn a_silent_connection_is_closed() {
    let home = cluster(1);
    run(&home, &format!("silence {}", home.address()));
}

#[test]
#[ignore = "sweep"]
fn a_cluster_of_16_384_initial_shards_grows_and_loses_nothing() {
    let home = Sandbox::with_nodes(1, "--presplit 8192");
    // Each step has its own time limit.
    for step in ["founding 16384", "more_shards 16384", "restart", "nothing_is_lost"] {
        run(&home, step);
    }
    run(&home, "last_shard_is_searched");
}

#[test]
#[ignore = "sweep"]
fn the_last_of_10_000_revoked_keys_is_enforced() {
    let home = cluster(1);
    test(async {
        let context = isx_ctl::dev::context(&home.path("dev")).expect("a cluster");
        let client = Client::connect(context.into()).await.expect("a node answers");
        for n in 1..10_000 {
            let key = format!("{n:012}");
            let (order, id) = (Order::Access(AccessChange::Revoke { key }), RequestId::random());
            client
                .request(Request::Order {
                    order,
                    id,
                    dry_run: false,
                })
                .await
                .expect("revoked");
        }
    });
    run(&home, "last_revocation");
}
