//! Findings about stored schemas.
use super::{Found, Severity};
use crate::Survey;
use crate::command;
use crate::schema_text;

pub(super) fn look(cluster: &Survey, found: &mut Found) {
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
