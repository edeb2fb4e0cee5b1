//! Findings about stored schemas.
use super::findings::{Found, Severity};
use crate::command::schema_text;
use crate::link::Cluster;
use crate::render::shell::command;

pub(super) fn look(cluster: &Cluster, found: &mut Found) {
    for schema in &cluster.schemas {
        for what in schema_text::misread(&schema.text) {
            let next = command!("isxctl schema show {}", schema.service);
            found.add(
                "SCHEMA_MISREAD",
                Severity::Warn,
                None,
                format!("{}: {what}", schema.service),
                next,
            );
        }
    }
}
