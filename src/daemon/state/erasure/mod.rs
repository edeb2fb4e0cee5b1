//! Finds and removes the copies of an entity's earlier data. docs/internals/history.md has the design.
pub(crate) mod own_rows;
pub(crate) mod partners;
pub mod records;

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::knobs;
use crate::rows::{State, StateError};

/// What replaces a text that may quote erased data.
pub(crate) const ERASED: &str = "(erased)";

/// The name of an entity in the directory's list of erasures.
pub fn digest(service: &str, key: &str) -> u128 {
    let hash = ring::digest::digest(&ring::digest::SHA256, [service, key].join("\0").as_bytes());
    u128::from_be_bytes(*hash.as_ref().first_chunk().expect("it has 32 bytes"))
}

/// The first rows of a range.
struct Page {
    rows: Vec<(Bytes, Bytes)>,
    /// The first row that it lacks.
    rest: Option<Bytes>,
}

/// Reads as much of a range as one command may, from `resume` on.
fn page(start: &Bytes, resume: &Bytes, end: &Bytes, state: &dyn State) -> Result<Page, StateError> {
    let (mut page, mut bytes) = (
        Page {
            rows: Vec::new(),
            rest: None,
        },
        0,
    );
    state.scan(resume.max(start).min(end), end, &mut |key, value| {
        if page.rows.len() >= knobs::look_rows_max() || bytes >= knobs::look_bytes_max() {
            page.rest = Some(Bytes::copy_from_slice(key));
            return ControlFlow::Break(());
        }
        bytes += key.len() + value.len();
        page.rows.push((key.clone(), value.clone()));
        ControlFlow::Continue(())
    })?;
    Ok(page)
}
