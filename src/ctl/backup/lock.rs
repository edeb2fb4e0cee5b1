//! Keeps pruning apart from running backups. Each side writes its lock and then lists the others, so at least one sees the other.
//! That needs no conditional write, which some S3 servers ignore. A lock is empty, so that a full disk can still be pruned.
use std::cell::Cell;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use rustix::io::Errno;
use rustix::process::{Pid, test_kill_process};

use super::Repository;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::now_ms;

const RENEW_EVERY: Duration = Duration::from_secs(60);
/// Others ignore a lock of this age. Its owner gives up at half of it.
const STALE_MS: u64 = 600_000;

#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Backup,
    Prune,
}

pub(crate) struct Lock<'a> {
    repository: &'a Repository,
    /// `PURPOSE_HOST_PID_RANDOM`.
    name: String,
    renewed_ms: Cell<u64>,
}

/// Names the space in which this process's id is valid.
fn host() -> Option<String> {
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    Some(format!(
        "{}-{}",
        boot.trim(),
        std::fs::metadata("/proc/self/ns/pid").ok()?.ino()
    ))
}

impl<'a> Lock<'a> {
    /// Runs `work` under a lock. Backups can run together. A prune runs alone, because it relies on what it keeps.
    pub(crate) async fn during<T>(
        repository: &'a Repository,
        purpose: Purpose,
        work: impl AsyncFnOnce(&Self) -> Result<T, CtlError>,
    ) -> Result<T, CtlError> {
        let own = match purpose {
            Purpose::Backup => "backup",
            Purpose::Prune => "prune",
        };
        let name = format!(
            "{own}_{}_{}_{:x}",
            host().unwrap_or_default(),
            std::process::id(),
            fastrand::u64(..)
        );
        let lock = Self {
            repository,
            name,
            renewed_ms: Cell::new(now_ms()),
        };
        lock.renew().await?;
        let renewing = async {
            loop {
                tokio::time::sleep(RENEW_EVERY).await;
                // `check` notices if this keeps failing.
                _ = lock.renew().await;
            }
        };
        let result = tokio::select! {
            result = async { lock.exclude(own).await?; work(&lock).await } => result,
            never = renewing => never,
        };
        _ = repository.delete(&path(&lock.name)).await;
        result
    }

    async fn renew(&self) -> Result<(), CtlError> {
        let began_ms = now_ms();
        self.repository.put(&path(&self.name), Vec::new()).await?;
        self.check()?;
        self.renewed_ms.set(began_ms);
        Ok(())
    }

    /// Fails if others may have taken the lock for stale.
    pub(crate) fn check(&self) -> Result<(), CtlError> {
        if now_ms().abs_diff(self.renewed_ms.get()) > STALE_MS / 2 {
            return Err(CtlError::new(
                exit::CONFLICT,
                format!(
                    "the lock on {} has expired: run the command again",
                    self.repository.name
                ),
            ));
        }
        Ok(())
    }

    async fn exclude(&self, own: &str) -> Result<(), CtlError> {
        let locks = self
            .repository
            .list("locks", |name, object| {
                Some((name.to_owned(), object.last_modified.timestamp_millis()))
            })
            .await?;
        // Ages go by the destination's clock alone.
        let Some(&(_, now)) = locks.iter().find(|(name, _)| *name == self.name) else {
            return Err(CtlError::new(
                exit::REFUSED,
                format!(
                    "{} does not list new objects at once, so it cannot be locked",
                    self.repository.name
                ),
            ));
        };
        for (name, modified) in &locks {
            let [purpose @ ("backup" | "prune"), owner, pid, _] = name.split('_').collect::<Vec<_>>()[..] else {
                continue;
            };
            let pid = pid
                .parse()
                .ok()
                .filter(|&pid| pid > 0)
                .and_then(Pid::from_raw)
                .filter(|_| host().as_deref() == Some(owner));
            if now - modified > STALE_MS as i64 || pid.is_some_and(|pid| test_kill_process(pid) == Err(Errno::SRCH)) {
                _ = self.repository.delete(&path(name)).await;
            } else if *name != self.name && [own, purpose].contains(&"prune") {
                let text = format!(
                    "a {purpose} is running on {}; if it was killed on another machine, its lock expires within ten minutes",
                    self.repository.name
                );
                return Err(CtlError::new(exit::CONFLICT, text));
            }
        }
        Ok(())
    }
}

fn path(name: &str) -> String {
    format!("locks/{name}")
}
