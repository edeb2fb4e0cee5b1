//! How things are shown.
pub(crate) mod event;
pub(crate) mod json;
pub(crate) mod order;
pub(crate) mod shell;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod timeline;
pub(crate) mod visible;
pub(crate) mod yaml;

pub(crate) use isx_health::advice;
