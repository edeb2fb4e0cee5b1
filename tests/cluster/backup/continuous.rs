//! Continuous backup and standbys. The runs under load are in `sweep::backup::continuous`.
use super::on;
use crate::support::Sandbox;

#[test]
fn the_pinned_continuous_backup_restores_to_each_of_its_times() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/format-2.sh"; check"#,
    );
}

#[test]
fn the_continuous_backup_of_25c77517_restores_whole() {
    on(
        &Sandbox::empty(),
        "a",
        r#"new_cluster a 1; . "$REPO/tests/compat/backups/25c77517.sh"; check continuous signal child step cancel timer"#,
    );
}
