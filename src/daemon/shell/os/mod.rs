//! The operating system: clocks, signals, systemd, standard error and resource limits.
pub(super) mod address;
pub(super) mod clock;
pub(super) mod config_file;
pub(super) mod data_files;
pub(crate) mod exits;
pub(super) mod memory;
pub(super) mod notify;
pub(crate) mod open_files;
pub(super) mod room;
pub(super) mod shutdown;
pub(super) mod stalls;
pub mod stderr;
