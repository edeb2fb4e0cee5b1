//! Keeps the restore of an earlier state from reviving access that was taken away since.
use isx_state::backup::manifest::{Catalog, Manifest};

use super::Repository;
use crate::error::CtlError;
use crate::exit;

/// The `isxctl` of 0.2.0 lists none, even if the cluster has some. Every cluster has node keys.
fn lists_credentials(catalog: &Catalog) -> bool {
    !catalog.node_keys.is_empty()
}

impl Repository {
    async fn newest_catalog(&self, cluster: &str) -> Result<Catalog, CtlError> {
        let mut newest = self.choose(None, |manifest| manifest.cluster == cluster).await?;
        // A recovery may have had only an old catalog, or none.
        if newest.is_recovery {
            let is_taken = |manifest: &Manifest| manifest.cluster == cluster && !manifest.is_recovery;
            match self.choose(None, is_taken).await {
                Ok(taken) if is_taken(&taken) && taken.catalog.version > newest.catalog.version => newest = taken,
                Err(error) if error.exit == exit::INVALID => self.warn_of_revival(&error),
                other => drop(other?),
            }
        }
        let mut newest = self.catalog_after(cluster, newest.catalog).await?;
        if !lists_credentials(&newest) {
            match self.add_credentials(cluster, &mut newest).await {
                Err(error) if error.exit == exit::INVALID => self.warn_of_revival(&error),
                other => other?,
            }
        }
        Ok(newest)
    }

    /// Completes a catalog without credentials from the newest one that has them.
    async fn add_credentials(&self, cluster: &str, catalog: &mut Catalog) -> Result<(), CtlError> {
        let is_complete = |manifest: &Manifest| manifest.cluster == cluster && lists_credentials(&manifest.catalog);
        let complete = self.choose(None, is_complete).await?;
        if !is_complete(&complete) {
            return Ok(());
        }
        let complete = self.catalog_after(cluster, complete.catalog).await?;
        self.retries.warn(
            "the newest backup lists no tokens or revoked keys, as happens with the isxctl of 0.2.0; \
             they come from the newest state that lists them, so repeat any later changes",
        );
        let removed = catalog.users.iter().filter(|user| user.removed_ms.is_some());
        let removed = Vec::from_iter(removed.map(|user| user.name.as_str()));
        catalog.tokens = complete.tokens;
        catalog
            .tokens
            .retain(|(_, token)| token.user().is_none_or(|user| !removed.contains(&user)));
        if catalog.scopes.is_empty() {
            catalog.scopes = complete.scopes;
        }
        (catalog.ca, catalog.revoked, catalog.node_keys) = (complete.ca, complete.revoked, complete.node_keys);
        Ok(())
    }

    /// The catalog of the cluster's last round, unless the catalog of its `newest` backup is later.
    async fn catalog_after(&self, cluster: &str, newest: Catalog) -> Result<Catalog, CtlError> {
        let chains = self.chains().await?;
        let Some(chain) = chains.iter().rfind(|chain| chain.cluster == cluster) else {
            return Ok(newest);
        };
        let Some(last) = self.last_round(chain).await? else {
            return Ok(newest);
        };
        let number = self.round(chain, last).await?.header.catalog_in;
        // A pruned round is older than the newest backup.
        if !self.has_round(chain, number).await? {
            return Ok(newest);
        }
        let stored = self.round(chain, number).await?.header.catalog;
        let stored = stored.filter(|stored| stored.version >= newest.version);
        Ok(stored.map_or(newest, |stored| *stored))
    }

    fn warn_of_revival(&self, damage: &CtlError) {
        let why = &damage.message;
        self.retries.warn(&format!(
            "{why}; users, keys and tokens that were removed later may return"
        ));
    }

    /// Takes the CA, tokens, revoked keys and removals of users from the cluster's newest catalog at the destination, and returns that.
    pub(crate) async fn take_newest_credentials(
        &self,
        cluster: &str,
        catalog: &mut Catalog,
    ) -> Result<Option<Catalog>, CtlError> {
        let newest = match self.newest_catalog(cluster).await {
            Ok(newest) if newest.version >= catalog.version => newest,
            Err(error) if error.exit == exit::INVALID => {
                self.warn_of_revival(&error);
                return Ok(None);
            }
            other => return other.map(|_| None),
        };

        for removed in newest.users.iter().filter(|user| user.removed_ms.is_some()) {
            catalog.users.retain(|user| user.name != removed.name);
            catalog.users.push(removed.clone());
        }
        // Applications that got their users since must keep working.
        for later in &newest.users {
            if catalog.users.iter().all(|user| user.name != later.name) {
                catalog.users.push(later.clone());
            }
        }
        catalog.scopes.extend(newest.scopes.clone());
        catalog.ca = newest.ca.clone().or(catalog.ca.take());
        catalog.tokens.clone_from(&newest.tokens);
        catalog.revoked.extend(newest.revoked.iter().cloned());
        catalog.node_keys.extend(newest.node_keys.iter().cloned());
        Ok(Some(newest))
    }
}
