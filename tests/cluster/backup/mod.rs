//! Backups, restores and recovery with real processes. The larger runs are in `sweep::backup`.
pub mod bank;
mod continuous;
mod credentials;
mod damage;
mod documents;
mod fail_closed;
mod findings;
pub mod in_place;
pub mod recover;

use serde_json::Value;

use crate::support::Sandbox;

/// Runs a script with the functions of `prelude.sh`, on the local cluster of this name.
#[track_caller]
pub fn on(home: &Sandbox, cluster: &str, script: &str) -> String {
    home.sh(&format!(
        ". \"$REPO/tests/cluster/backup/prelude.sh\"; use {cluster}\n{script}"
    ))
}

#[track_caller]
pub fn json(home: &Sandbox, cluster: &str, command: &str) -> Value {
    serde_json::from_str(&on(home, cluster, &format!("isxctl {command} -o json"))).unwrap()
}

#[test]
fn the_pinned_backup_of_format_1_restores_whole() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/format-1.sh"; check"#,
    );
}

#[test]
fn the_pinned_backup_with_open_sessions_applies_each_message_once() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/format-1-sessions.sh"; check"#,
    );
}

#[test]
fn the_runs_of_the_pinned_backup_continue() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/format-2-workflows.sh"; check"#,
    );
}

#[test]
fn the_pinned_backup_with_inboxes_and_timers_restores_whole() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/format-1-handlers.sh"; check"#,
    );
}

#[test]
fn the_full_backup_of_25c77517_restores_whole() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/25c77517.sh"; check full signal child step"#,
    );
}

#[test]
#[ignore = "slow"]
fn a_bank_under_load_is_restored_on_another_number_of_nodes() {
    bank::back_up_and_restore(1, &[1]);
}
