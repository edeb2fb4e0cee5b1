//! The file in which a local node finds the faults that it is to have.
use std::path::PathBuf;

use super::{DevError, LocalNode, file, write_file};
use isx_protocol::faults::Faults;

pub(super) fn path(node: &LocalNode) -> PathBuf {
    node.directory.join("faults")
}

/// Changes a node's faults. They last over its restarts.
pub(crate) fn edit_faults(node: &LocalNode, edit: impl FnOnce(&mut Faults)) -> Result<(), DevError> {
    let path = path(node);
    let known = std::fs::read_to_string(&path)
        .ok()
        .and_then(|text| serde_json::from_str(&text).ok());
    let before: Faults = known.unwrap_or_default();
    let mut faults = before.clone();
    edit(&mut faults);
    if faults == before {
        return Ok(());
    }
    // The node must never read half of it.
    let draft = path.with_extension("new");
    write_file(&draft, &serde_json::json!(faults).to_string())?;
    std::fs::rename(&draft, &path).map_err(|source| file("write", &path, source))
}
