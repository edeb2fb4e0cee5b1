//! Turns the options of `patch` into a merge patch or a commit.
use std::time::Duration;

use clap::Args;

use super::document::{PatchSource, read_patch};
use super::{ENTITY_TTL, within};
use crate::error::CtlError;
use crate::exit;
use isx_protocol::commit::{Commit, Edit, EditOp};
use isx_protocol::path::Path;
use isx_protocol::predicate::{Predicate, literal};
use isx_protocol::request::Change;
use isx_protocol::units::millis;

/// Operations and conditions. The operations run in the order of this list, after `--merge` and `--set`.
#[derive(Debug, Clone, Args)]
pub struct Edits {
    /// Add to a number atomically; a negative amount subtracts (repeatable)
    #[arg(long, value_name = "PATH=N", value_parser = assignment)]
    inc: Vec<(Path, String)>,
    /// Subtract from a number atomically (repeatable)
    #[arg(long, value_name = "PATH=N", value_parser = assignment)]
    dec: Vec<(Path, String)>,
    /// Keep the smaller of the field and this value (repeatable)
    #[arg(long, value_name = "PATH=VALUE", value_parser = assignment)]
    min: Vec<(Path, String)>,
    /// Keep the greater of the field and this value (repeatable)
    #[arg(long, value_name = "PATH=VALUE", value_parser = assignment)]
    max: Vec<(Path, String)>,
    /// Remove all equal items from a list (repeatable)
    #[arg(long, value_name = "PATH=VALUE", value_parser = assignment)]
    discard: Vec<(Path, String)>,
    /// Append an item to a list (repeatable)
    #[arg(long, value_name = "PATH=VALUE", value_parser = assignment)]
    append: Vec<(Path, String)>,
    /// Append an item unless the list has it (repeatable)
    #[arg(long, value_name = "PATH=VALUE", value_parser = assignment)]
    add: Vec<(Path, String)>,
    /// Remove a field or a list item (repeatable)
    #[arg(long, value_name = "PATH")]
    remove: Vec<String>,
    /// Expire the entity after this time
    #[arg(long, value_parser = within(ENTITY_TTL), value_name = "SPAN")]
    ttl: Option<Duration>,
    /// Fail unless this holds before the change, such as 'spend<=95' (repeatable)
    #[arg(long = "if", value_name = "CONDITION")]
    conditions: Vec<Predicate>,
    /// Print the new document
    #[arg(long = "return")]
    returns: bool,
}

fn assignment(text: &str) -> Result<(Path, String), String> {
    let (path, rest) = Path::parse_prefix(text)?;
    Ok((
        path,
        literal(rest.strip_prefix('=').ok_or("write PATH=VALUE, such as spend=5")?)?,
    ))
}

/// A plain merge patch stays one, so that it works at every feature level.
pub(super) fn patch(source: &PatchSource, edits: Edits) -> Result<Change, CtlError> {
    let removals: Result<_, String> = edits
        .remove
        .iter()
        .map(|path| Ok((path.parse()?, "null".to_owned())))
        .collect();
    let removals = removals.map_err(|why| CtlError::new(exit::USAGE, format!("--remove: {why}")))?;
    let mut commit = Commit::new();
    for (op, operands) in [
        (EditOp::Inc, edits.inc),
        (EditOp::Dec, edits.dec),
        (EditOp::Min, edits.min),
        (EditOp::Max, edits.max),
        (EditOp::Discard, edits.discard),
        (EditOp::Append, edits.append),
        (EditOp::Add, edits.add),
        (EditOp::Remove, removals),
    ] {
        commit = operands
            .into_iter()
            .fold(commit, |commit, (path, value)| commit.edit(Edit::new(op, path, value)));
    }
    if let Some(ttl) = edits.ttl {
        commit = commit.ttl_ms(Some(millis(ttl)));
    }
    let has_patch = source.merge.is_some() || !source.set.is_empty();
    if !has_patch && commit.parts().is_empty() {
        return Err(CtlError::new(
            exit::USAGE,
            "nothing to change: give --set, --merge, or an operation such as --inc",
        ));
    }
    commit = edits.conditions.into_iter().fold(commit, Commit::only_if);
    if edits.returns {
        commit = commit.returning();
    }
    Ok(match has_patch {
        true if commit.parts().is_empty() => Change::Patch(read_patch(source)?),
        true => Change::Commit(commit.patch(read_patch(source)?)),
        false => Change::Commit(commit),
    })
}
