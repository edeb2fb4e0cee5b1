//! The write-ahead log: records, the segments that hold them, and the file.
pub mod log;
pub(super) mod log_file;
pub(super) mod segments;
pub(super) mod suspect;
