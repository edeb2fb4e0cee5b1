//! Proves that a backup can be restored: checks every chunk, every record, and both ends of every pair.
use futures_util::StreamExt;

use isx_state::backup::audit::Audit;
use isx_state::backup::manifest::Manifest;

use super::{Repository, invalid};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::counted;

const PROBLEMS_SHOWN: usize = 20;

impl Repository {
    /// Returns the number of open pairs and of pending messages. Damage has the exit code `INVALID`.
    pub(crate) async fn verify(&self, manifest: &Manifest, chunk_read: impl Fn()) -> Result<(u64, u64), CtlError> {
        let (mut audit, mut problems) = (Audit::default(), Vec::new());
        for shard in &manifest.shards {
            let (mut stream, mut entities, known) = (self.records(shard), 0, problems.len());
            while let Some(records) = stream.next().await {
                chunk_read();
                match records {
                    Err(error) if error.exit == exit::INVALID => {
                        problems.push(format!("{}: {}", shard.range, error.message))
                    }
                    records => {
                        for record in records? {
                            entities += u64::from(record.live().is_some());
                            audit.add(shard.range.service(), &record);
                        }
                    }
                }
            }
            if problems.len() == known && entities != shard.entities {
                problems.push(format!(
                    "{} has {entities} entities instead of {}",
                    shard.range, shard.entities
                ));
            }
        }
        let checked = match problems.len() {
            0 => audit.check(),
            count => Err(format!(
                "{}\n{}",
                counted(count, "problem"),
                problems[..count.min(PROBLEMS_SHOWN)].join("\n")
            )),
        };
        checked.map_err(|why| invalid(format!("backup {} is damaged: {why}", manifest.id)))
    }
}
