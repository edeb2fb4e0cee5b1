//! Runs the operator's restart command.
//!
//! The command outlives an interrupted isxctl, because stopping it halfway could leave the node down. It keeps a lock until it exits, so
//! that a resumed run cannot overtake it.
use std::fs::{self, File, TryLockError};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

use crate::error::{Committed, CtlError};
use crate::exit;
use crate::render::text::span;
use isx_protocol::shard_map::NodeInfo;

/// The outer shell holds the lock as its standard input. A daemon that the command starts does not inherit it.
const WRAPPER: &str = r#"(exec sh -c -- "$1" < /dev/null); exit $?"#;

/// The time between SIGTERM and SIGKILL.
const KILL_AFTER: Duration = Duration::from_secs(1);

const TAIL_BYTES: u64 = 2_048;
const TAIL_LINES: usize = 15;

/// The exclusive right, on this machine, to restart the nodes of one cluster.
pub(super) struct Restarter {
    folder: PathBuf,
    lock: File,
}

impl Restarter {
    pub(super) fn lock(folder: PathBuf) -> Result<Self, CtlError> {
        let path = folder.join("lock");
        let failed = |error| CtlError::new(exit::UNEXPECTED, format!("cannot lock `{}`: {error}", path.display()));
        fs::create_dir_all(&folder).map_err(failed)?;
        let lock = append_to(&path).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { folder, lock }),
            Err(TryLockError::Error(error)) => Err(failed(error)),
            Err(TryLockError::WouldBlock) => {
                let mut error = CtlError::new(
                    exit::CONFLICT,
                    "another upgrade or restart, or its restart command, is still running",
                );
                error.causes.push(format!(
                    "a process holds `{}`; wait for it, or find it with fuser",
                    path.display()
                ));
                Err(error)
            }
        }
    }

    pub(super) async fn restart(&self, command: &str, node: &NodeInfo, limit: Duration) -> Result<(), CtlError> {
        let log = self.folder.join(format!("{}.log", node.id));
        let start = fs::metadata(&log).map_or(0, |file| file.len());
        let (exit, outcome) = match self.execute(command, node, &log, limit).await {
            Ok(Some(status)) if status.success() => return Ok(()),
            Ok(Some(status)) => (exit::UNEXPECTED, format!("failed ({status})")),
            Ok(None) => (
                exit::TIME_LIMIT,
                format!("was killed after {}", span(limit.as_millis() as u64)),
            ),
            Err(error) => (exit::UNEXPECTED, format!("could not run: {error}")),
        };
        let mut error = CtlError::new(exit, format!("the restart command for {} {outcome}", node.name));
        error.causes = tail(&log, start).unwrap_or_default();
        error.causes.push(format!("its output is in `{}`", log.display()));
        Err(error.with_committed(Committed::Unknown))
    }

    /// Returns `None` if the time limit ended the command.
    async fn execute(
        &self,
        command: &str,
        node: &NodeInfo,
        log: &Path,
        limit: Duration,
    ) -> io::Result<Option<ExitStatus>> {
        // A pipe would break when isxctl exits, and a daemon could hold it open.
        let log = append_to(log)?;
        let host = node.address.rsplit_once(':').map_or(&*node.address, |(host, _)| host);
        // The names avoid the prefix ISX_, under which isxd reads its settings.
        let mut child = Command::new("sh")
            .args(["-c", WRAPPER, "sh", command])
            .env("NODE_NAME", &node.name)
            .env("NODE_HOST", host.trim_matches(['[', ']']))
            .env("NODE_ADDRESS", &node.address)
            .env("NODE_ZONE", &node.zone)
            .stdin(self.lock.try_clone()?)
            .stdout(log.try_clone()?)
            .stderr(log)
            .process_group(0)
            .spawn()?;
        if let Ok(status) = tokio::time::timeout(limit, child.wait()).await {
            return status.map(Some);
        }
        if let Some(group) = child.id().and_then(|id| Pid::from_raw(id as i32)) {
            // The group may be empty by now.
            _ = kill_process_group(group, Signal::TERM);
            tokio::time::sleep(KILL_AFTER).await;
            _ = kill_process_group(group, Signal::KILL);
        }
        child.wait().await.map(|_| None)
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// The last lines after the offset `start`.
fn tail(path: &Path, start: u64) -> io::Result<Vec<String>> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let start = start.max(file.metadata()?.len().saturating_sub(TAIL_BYTES));
    file.seek(SeekFrom::Start(start))?;
    file.take(TAIL_BYTES).read_to_end(&mut bytes)?;
    let mut lines: Vec<String> = String::from_utf8_lossy(&bytes).lines().map(str::to_owned).collect();
    lines.retain(|line| !line.trim().is_empty());
    Ok(lines.split_off(lines.len().saturating_sub(TAIL_LINES)))
}
