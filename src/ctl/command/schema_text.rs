//! Reads a schema file in the spelling that replicas expect.
use std::path::Path;

use crate::error::CtlError;
use crate::exit;
use crate::files::read_toml;
pub(crate) use isx_health::schema_text::misread;
use isx_health::schema_text::respell;
use isx_protocol::schema::SCHEMA_BYTES_MAX;

/// Reads a schema file, and returns the text to store.
pub(crate) fn read(file: &Path) -> Result<String, CtlError> {
    respell(read_toml(file, SCHEMA_BYTES_MAX)?).map_err(|causes| {
        let mut error = CtlError::new(exit::INVALID, format!("`{}` is not a schema", file.display()));
        error.causes = causes;
        error
    })
}
