//! Turns the options of `patch` into a merge patch or a commit.
use std::time::Duration;

use clap::Args;

use super::document::{PatchSource, read_patch, read_sets};
use super::{ENTITY_TTL, within};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use isx_protocol::commit::{Commit, Edit, EditOp};
use isx_protocol::error::{Code, WireError};
use isx_protocol::grammar::{self, assignment};
use isx_protocol::path::{Path, Segment};
use isx_protocol::predicate::Predicate;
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
    /// Fail unless this holds before the change, such as "status = 'open' and spend <= 95" (repeatable)
    #[arg(long = "if", value_name = "CONDITION", value_parser = conditions)]
    conditions: Vec<Conditions>,
    /// Print the new document
    #[arg(long = "return")]
    returns: bool,
}

/// The conditions of one `--if`.
#[derive(Debug, Clone)]
struct Conditions(Vec<Predicate>);

fn conditions(text: &str) -> Result<Conditions, String> {
    Predicate::parse_all(text).map(Conditions)
}

/// A plain merge patch stays one, so that it works at every feature level.
pub(super) fn patch(source: &PatchSource, edits: Edits) -> Result<Change, CtlError> {
    let removals: Result<_, String> = edits
        .remove
        .iter()
        .map(|path| Ok((grammar::path(path)?, "null".to_owned())))
        .collect();
    let removals = removals.map_err(|why| CtlError::new(exit::USAGE, format!("--remove: {why}")))?;
    let (merged, items): (Vec<_>, Vec<_>) = read_sets(source)?.into_iter().partition(|(path, _)| !has_index(path));
    let set_item = |commit: Commit, (path, value): (Path, String)| {
        commit.edit(Edit::new(
            if value == "null" { EditOp::Remove } else { EditOp::Set },
            path,
            value,
        ))
    };
    let mut commit = items.into_iter().fold(Commit::new(), set_item);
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
    let has_patch = source.merge.is_some() || !merged.is_empty();
    if !has_patch && commit.parts().is_empty() {
        return Err(CtlError::new(
            exit::USAGE,
            "nothing to change: give --set, --merge, or an operation such as --inc",
        ));
    }
    commit = edits
        .conditions
        .into_iter()
        .flat_map(|all| all.0)
        .fold(commit, Commit::only_if);
    if edits.returns {
        commit = commit.returning();
    }
    Ok(match has_patch {
        true if commit.parts().is_empty() => Change::Patch(read_patch(source, &merged)?),
        true => Change::Commit(commit.patch(read_patch(source, &merged)?)),
        false => Change::Commit(commit),
    })
}

/// A merge patch cannot address an item of a list.
fn has_index(path: &Path) -> bool {
    path.segments()
        .iter()
        .any(|segment| matches!(segment, Segment::Index(_)))
}

/// Refuses a `--set` of a member of something other than an object. As a merge patch, it would replace that value.
pub(super) async fn check_sets(
    env: &Environment,
    service: &str,
    key: &str,
    source: &PatchSource,
) -> Result<(), CtlError> {
    let mut nested = read_sets(source)?;
    nested.retain(|(path, _)| path.segments().len() > 1 && !has_index(path));
    if nested.is_empty() {
        return Ok(());
    }
    let client = env.connect().await?;
    let entity = client.get(service, key).await;
    client.close().await;
    let document = entity?.map(|entity| entity.document).unwrap_or_default();
    for (path, _) in nested {
        if let Some(why) = path.obstacle(&String::from_utf8_lossy(&document)) {
            return Err(WireError::new(Code::BadOperation, format!("{service}/{key}: `set {path}`: {why}")).into());
        }
    }
    Ok(())
}
