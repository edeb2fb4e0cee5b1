//! The object `successors/CLUSTER`, which names the one standby that may take a cluster's place.
use serde::{Deserialize, Serialize};

use isx_protocol::level::BACKUP_FORMAT;
use isx_state::backup::json;
use isx_state::backup::retirement::check_successor;

use super::{Repository, invalid, parse_versioned};
use crate::error::CtlError;

const BYTES_MAX: u64 = 1 << 10;

#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    successor: String,
}

fn path_of(cluster: &str) -> String {
    format!("successors/{cluster}")
}

impl Repository {
    pub(crate) async fn successor(&self, cluster: &str) -> Result<Option<String>, CtlError> {
        let path = path_of(cluster);
        let Some(sealed) = self.get(&path).await? else {
            return Ok(None);
        };
        let json = self.unseal(&path, sealed, BYTES_MAX).await?;
        let json = json.ok_or_else(|| invalid(format!("{} is altered: it fails its checksum", self.url(&path))))?;
        Ok(Some(parse_versioned::<Stored>(&json, &self.url(&path))?.successor))
    }

    /// Fails if the cluster has another successor.
    pub(crate) async fn set_successor(&self, cluster: &str, successor: &str) -> Result<(), CtlError> {
        let (path, stored) = (
            path_of(cluster),
            Stored {
                format: BACKUP_FORMAT,
                successor: successor.to_owned(),
            },
        );
        self.create(&path, self.seal.close(&path, &json::line(&stored))).await?;
        // Without conditional writes, the last writer wins.
        Ok(check_successor(self.successor(cluster).await?.as_ref(), successor)?)
    }

    /// Fails if the cluster has another successor.
    pub(crate) async fn remove_successor(&self, cluster: &str, successor: &str) -> Result<(), CtlError> {
        let Some(recorded) = self.successor(cluster).await? else {
            return Ok(());
        };
        check_successor(Some(&recorded), successor)?;
        self.delete(&path_of(cluster)).await
    }
}
