//! What can stop `isxd`, and the exit code that says so to the service manager.
use std::path::PathBuf;

use super::config::ConfigError;
use super::inspect::InspectError;
use super::lane_files;
use super::shell::{EnrollError, StartError, StopReason};
use isx_protocol::error::Code;
use isx_security::ca::FileError;
use isx_state::rows::StateError;
use isx_store::OpenError;

/// Exit codes of `isxd`. A unit restarts after all of them but those that no restart can heal:
/// `RestartPreventExitStatus=2 76 77 78 80`.
pub mod exit {
    /// Stopped because it was asked to.
    pub const DONE: u8 = 0;
    /// The command line is wrong.
    pub const USAGE: u8 = 2;
    /// isx broke a promise of its own. Please report it.
    pub const INTERNAL: u8 = 70;
    /// The disk failed: a write, a sync, a checksum.
    pub const DISK: u8 = 74;
    /// Something that may be over soon: a port in use, no node reached.
    pub const TEMPORARY: u8 = 75;
    /// The cluster does not want this node any more.
    pub const REMOVED: u8 = 76;
    /// A file or port may not be used, or a token or certificate was not accepted.
    pub const PERMISSION: u8 = 77;
    /// The configuration, a certificate, or a store that belongs to another owner.
    pub const CONFIG: u8 = 78;
    /// The disk is full.
    pub const DISK_FULL: u8 = 79;
    /// The store was written by a newer isxd.
    pub const NEWER_DATA: u8 = 80;
}

/// Why `isxd` ends otherwise than asked.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The configuration can't be used.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node did not start.
    #[error("{node} did not start; nothing was changed")]
    Start {
        /// Its name.
        node: String,
        /// Why not.
        #[source]
        source: Box<StartError>,
    },
    /// The node ran and had to stop.
    #[error("the node stopped: {why}; what it has acknowledged is on its disk")]
    Stopped {
        /// Why.
        why: String,
        /// See [`exit`].
        code: u8,
    },
    /// Its disk was wiped, restored from an older image, or cloned.
    #[error("the node's peers do not accept it: {why}; nothing was changed")]
    Refused {
        /// What they say.
        why: String,
    },
    /// The host did not join.
    #[error("this host did not join the cluster")]
    Enroll(#[from] EnrollError),
    /// `isxd init-data` was refused.
    #[error("cannot prepare `{path}` for a first start: {why}; nothing was changed")]
    InitData {
        /// The data directory.
        path: PathBuf,
        /// Why not.
        why: String,
    },
    /// A data directory could not be looked into.
    #[error(transparent)]
    Inspect(#[from] InspectError),
    /// A file could not be written.
    #[error("cannot write `{path}`")]
    Write {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
}

const BROKEN_LANE: &str = "this concerns one lane, so ignore any advice above to replace the node or to join anew. \
    Put the lane's latest files back. If there are none, move its directory out of the data directory and run \
    `isxd forget-lane LANE --yes --config FILE`; keep the directory until every shard has a quorum";
const FOREIGN_LANE: &str = "this directory has the store of another lane than lanes.json names. If directories in `lanes` were \
    renamed, or one was put back after its lane had been replaced, undo that. If lanes.json is an older copy, move it away";

impl RunError {
    /// What an operator may do with the node's data, where the data is what the error is about.
    pub fn fate_of_data(&self) -> Option<&'static str> {
        match self {
            RunError::Start { source, .. } => match &**source {
                StartError::Store { path, source } if lane_files::is_lane_dir(path) => Some(match **source {
                    OpenError::Foreign { .. } => FOREIGN_LANE,
                    OpenError::Io { .. } | OpenError::InUse { .. } | OpenError::Format { .. } => source.fate_of_data(),
                    _ => BROKEN_LANE,
                }),
                StartError::Store { source, .. } => Some(fate_of_store(source)),
                StartError::Recover { .. } => Some(
                    "do not delete the data directory yet: put another node in this one's place first (`isxctl node \
                     replace`); `isxd inspect` shows what the directory still holds",
                ),
                StartError::File { .. }
                | StartError::Key(_)
                | StartError::Tls(_)
                | StartError::Authority(_)
                | StartError::OtherCertificate { .. }
                | StartError::Ended { .. }
                | StartError::NotYetValid { .. }
                | StartError::NoDirectory { .. }
                | StartError::Bind { .. }
                | StartError::BindHttp { .. }
                | StartError::System { .. } => None,
            },
            RunError::Stopped { code: exit::DISK, .. } => {
                Some("do not delete the data directory: start isxd again, which checks it and says what is damaged")
            }
            RunError::Refused { why } if why.starts_with("lane ") => Some(BROKEN_LANE),
            RunError::Refused { .. } => Some(
                "move this node's files away, and delete them only when another node has taken its \
                 place (`isxctl node add --replaces NODE`)",
            ),
            RunError::Inspect(InspectError::Open { source, .. }) => Some(fate_of_store(source)),
            RunError::Config(_)
            | RunError::Inspect(_)
            | RunError::Stopped { .. }
            | RunError::Enroll(_)
            | RunError::InitData { .. }
            | RunError::Write { .. } => None,
        }
    }

    /// What the process exits with.
    pub fn exit_code(&self) -> u8 {
        match self {
            RunError::Config(_) => exit::CONFIG,
            RunError::Start { source, .. } => of_start(source),
            RunError::Stopped { code, .. } => *code,
            RunError::Refused { .. } | RunError::InitData { .. } => exit::CONFIG,
            RunError::Enroll(error) => of_enroll(error),
            RunError::Inspect(InspectError::Open { source, .. }) => of_open(source),
            RunError::Inspect(InspectError::Read { .. }) => exit::DISK,
            RunError::Inspect(InspectError::NoService { .. }) => exit::USAGE,
            RunError::Inspect(InspectError::Write(source)) => of_io(source, exit::DISK),
            RunError::Write { source, .. } => of_io(source, exit::DISK),
        }
    }

    pub(super) fn of_stop(reason: StopReason) -> Result<(), Self> {
        let (why, code) = match reason {
            StopReason::Asked => return Ok(()),
            StopReason::Disk(why) => (why, exit::DISK),
            StopReason::DiskFull(why) => (why, exit::DISK_FULL),
            // The core halts when its own rows can't be read: what it applied next would differ from its peers.
            StopReason::Halted(why) => (why, exit::DISK),
            StopReason::Removed => ("it has left the cluster for good".to_owned(), exit::REMOVED),
            StopReason::Refused(why) => return Err(RunError::Refused { why }),
            StopReason::Died(why) => (why, exit::INTERNAL),
        };
        Err(RunError::Stopped { why, code })
    }
}

fn of_start(error: &StartError) -> u8 {
    match error {
        StartError::File { source, .. } => of_io(source, exit::CONFIG),
        StartError::Key(error) => of_file(error),
        StartError::Ended { .. } | StartError::NotYetValid { .. } => exit::PERMISSION,
        StartError::Tls(_)
        | StartError::Authority(_)
        | StartError::OtherCertificate { .. }
        | StartError::NoDirectory { .. } => exit::CONFIG,
        StartError::Bind { source, .. } | StartError::BindHttp { source, .. } => of_io(source, exit::CONFIG),
        StartError::Store { source, .. } => of_open(source),
        StartError::Recover { source, .. } => match source {
            StateError::Checksum { .. } | StateError::Io(_) | StateError::Malformed(_) => exit::DISK,
        },
        StartError::System { .. } => exit::TEMPORARY,
    }
}

fn of_open(error: &OpenError) -> u8 {
    match error {
        OpenError::Io { source, .. } => of_io(source, exit::DISK),
        OpenError::InUse { .. } => exit::TEMPORARY,
        OpenError::Format { found, newest, .. } if found > newest => exit::NEWER_DATA,
        OpenError::Absent { .. }
        | OpenError::NoStore { .. }
        | OpenError::OldMark { .. }
        | OpenError::OtherMark { .. }
        | OpenError::Half { .. }
        | OpenError::Foreign { .. }
        | OpenError::Unrelated { .. }
        | OpenError::Swapped { .. }
        | OpenError::Format { .. }
        | OpenError::Earlier { .. }
        | OpenError::LogBehind { .. } => exit::CONFIG,
        OpenError::Damaged { .. } | OpenError::Row { .. } | OpenError::Create { .. } => exit::DISK,
    }
}

fn of_enroll(error: &EnrollError) -> u8 {
    match error {
        EnrollError::Unreachable { .. } => exit::TEMPORARY,
        EnrollError::Refused { source, .. } if source.code == Code::BadToken => exit::PERMISSION,
        EnrollError::Refused { .. }
        | EnrollError::Line(_)
        | EnrollError::Arguments { .. }
        | EnrollError::Exists { .. } => exit::CONFIG,
        EnrollError::File(error) => of_file(error),
        EnrollError::ReadLine { source, .. } => of_io(source, exit::CONFIG),
        EnrollError::NotIt(_) => exit::PERMISSION,
        EnrollError::Certificate(_) | EnrollError::Tls(_) | EnrollError::Config(_) => exit::INTERNAL,
        EnrollError::System(error) => of_io(error, exit::TEMPORARY),
    }
}

/// A mistyped path has no store, but may still hold a node's data: it can name the store's file, or a directory above it.
fn fate_of_store(error: &OpenError) -> &'static str {
    let is_subdirectory = |entry: std::fs::DirEntry| entry.path().is_dir() && entry.file_name() != "lost+found";
    match error {
        OpenError::Absent { path, .. } | OpenError::NoStore { path } => {
            match std::fs::read_dir(path).map(|entries| entries.flatten().any(is_subdirectory)) {
                Ok(true) => "do not delete this directory: one of its subdirectories may hold a node's data",
                _ if path.is_file() => "do not delete this file: it may be part of a node's data",
                _ => error.fate_of_data(),
            }
        }
        _ => error.fate_of_data(),
    }
}

fn of_file(error: &FileError) -> u8 {
    match error {
        FileError::Write { source, .. } => of_io(source, exit::DISK),
        FileError::Read { source, .. } => of_io(source, exit::CONFIG),
        FileError::Exposed { .. } => exit::PERMISSION,
    }
}

/// The code for an error of the operating system, or `otherwise`.
fn of_io(error: &std::io::Error, otherwise: u8) -> u8 {
    use std::io::ErrorKind;
    match error.kind() {
        ErrorKind::PermissionDenied => exit::PERMISSION,
        ErrorKind::AlreadyExists => exit::USAGE,
        ErrorKind::AddrInUse => exit::TEMPORARY,
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => exit::DISK_FULL,
        _ => otherwise,
    }
}
