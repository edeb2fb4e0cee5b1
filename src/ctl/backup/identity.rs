//! Ties a destination's name to the destination that the cluster has used under it, so that no backup goes into an empty mount point.
use std::path::{Path, PathBuf};

use clap::Args;
use isx_protocol::backup::DirectoryStep;
use isx_protocol::error::Code;
use isx_state::backup::manifest::Catalog;
use isx_state::backup::{Cluster, directory_step};

use super::{Access, Link, Repository};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;

/// Where a cluster's backups go.
#[derive(Debug, Clone, Args)]
pub struct Destination {
    /// Destination: a directory on this machine, or s3://BUCKET/PREFIX
    #[arg(long, value_name = "DEST")]
    pub(crate) to: String,
    #[command(flatten)]
    pub(crate) access: Access,
    /// Accept a destination that is empty, or differs from the one that the cluster has used under this name
    #[arg(long)]
    new_destination: bool,
}

/// What the directory stores of a destination's name. It is equal for all spellings of one directory, even if that is missing.
pub(crate) fn name_hash(destination: &str) -> u64 {
    let resolve = |path: PathBuf| {
        let existing = |part: &Path| Some(part.canonicalize().ok()?.join(path.strip_prefix(part).ok()?));
        path.ancestors().find_map(existing)
    };
    let absolute = std::path::absolute(destination)
        .ok()
        .filter(|_| !destination.contains("://"));
    let name = absolute
        .and_then(resolve)
        .map_or_else(|| destination.to_owned(), |path| path.display().to_string());
    crc32c::crc32c(name.trim_end_matches('/').as_bytes()).into()
}

impl Destination {
    /// Opens or creates the destination for the cluster with this catalog, which then expects it under this name.
    pub(crate) async fn open(&self, env: &Environment, link: &Link, catalog: &Catalog) -> Result<Repository, CtlError> {
        let destination = name_hash(&self.to);
        let known = catalog.destinations.get(&destination);
        if let Some(ids) = known.filter(|_| !self.new_destination) {
            self.check(env, &link.client.cluster().to_string(), ids).await?;
        }
        let repository = Repository::open(&self.to, &self.access, true, env.notifier()).await?;
        if let Some(id) = repository.id().filter(|id| known.is_none_or(|ids| !ids.contains(id))) {
            match link
                .ask(directory_step(DirectoryStep::AddDestination { destination, id }))
                .await
            {
                // Until its upgrade is finalized, the cluster knows only the name.
                Err(error) if error.code == Code::ProtocolVersion => {}
                other => drop(other?),
            }
        }
        Ok(repository)
    }

    async fn check(&self, env: &Environment, cluster: &str, ids: &[String]) -> Result<(), CtlError> {
        let found = match Repository::open(&self.to, &self.access, false, env.notifier()).await {
            Err(error) if error.exit == exit::NOT_FOUND => "is empty or missing",
            Err(error) => return Err(error),
            Ok(repository) => match repository.id() {
                Some(id) if ids.contains(&id) => return Ok(()),
                // Release 0.3.0 stores no id, neither here nor in the directory.
                id if (id.is_none() || ids.is_empty()) && repository.has_backup_of(cluster).await? => return Ok(()),
                _ => "holds another destination",
            },
        };
        let text = format!(
            "{} {found}, although this cluster has written backups to it: is its volume mounted? If it is meant to be new, pass --new-destination; nothing was changed",
            self.to
        );
        Err(CtlError::new(exit::REFUSED, text))
    }
}

impl Repository {
    async fn has_backup_of(&self, cluster: &str) -> Result<bool, CtlError> {
        match self.choose(None, |manifest| manifest.cluster == cluster).await {
            Err(error) if error.exit == exit::NOT_FOUND => Ok(false),
            newest => Ok(newest?.cluster == cluster),
        }
    }
}
