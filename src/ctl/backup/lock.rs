//! Keeps pruning apart from running backups. Each side writes its lock and then lists the others, so at least one sees the other.
//! That needs no conditional write, which some S3 servers ignore. A lock is empty, so that a full disk can still be pruned.
use std::cell::Cell;
use std::time::Duration;

use super::{Process, Repository};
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
        let name = format!("{own}_{}", Process::own());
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
        let locked = async {
            lock.exclude(own).await?;
            repository.check_key().await?;
            work(&lock).await
        };
        let result = tokio::select! {
            result = locked => result,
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
            let parts = name
                .split_once('_')
                .map(|(purpose, owner)| (purpose, Process::parse(owner)));
            let Some((purpose @ ("backup" | "prune"), Some(owner))) = parts else {
                continue;
            };
            if now - modified > STALE_MS as i64 || owner.has_ended() {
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
