//! Applies every log command twice, after newer commands, and over newer rows.
//!
//! `table` maps each variant to its cases, `case` runs the checks, and `replica` calls [`super::apply`]. The other files hold the cases.
mod backups;
mod case;
mod cluster;
mod handlers;
mod jobs;
mod messages;
mod nodes;
mod operations;
mod orders;
mod replica;
mod requests;
mod restores;
mod retention;
mod services;
mod shape;
mod shop;
mod table;
mod timers;
mod writes;

use std::collections::{BTreeMap, BTreeSet};

#[test]
fn stale_commands_change_nothing() {
    let (mut covered, mut failures) = (BTreeMap::new(), Vec::new());
    for row in table::rows() {
        let variants = covered.entry(row.function).or_insert_with(|| {
            let mut variants = BTreeSet::new();
            match case::catch(row.cases) {
                Ok(cases) => cases.into_iter().for_each(|case| {
                    variants.extend(table::variants(case.command()));
                    failures.extend(case.finish());
                }),
                Err(why) => failures.push(format!("the set-up of {} failed: {why}", row.function)),
            }
            variants
        });
        if !variants.contains(row.variant) {
            failures.push(format!("{} has no case of {}", row.function, row.variant));
        }
    }
    failures.extend(table::unlisted().iter().map(|variant| format!("{variant} has no row")));
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}
