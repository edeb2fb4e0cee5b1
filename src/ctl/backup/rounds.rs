//! The rounds of continuous backups at a destination, and the anchors that make full backups their bases.
use std::collections::BTreeSet;
use std::fmt;

use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use object_store::{ObjectMeta, ObjectStore};
use serde::{Deserialize, Serialize};

use isx_protocol::level;
use isx_state::backup::follow::round::{Anchor, Header, Round};
use isx_state::backup::json;

use super::destination::failure;
use super::repository::is_id;
use super::retries::Progress;
use super::{PARALLEL, Repository, invalid, parse_versioned};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::now_ms;

const ROUND_BYTES_MAX: u64 = 1 << 30;
const ANCHOR_BYTES_MAX: u64 = 1 << 16;
/// The last round is found without listing all of them.
const ROUNDS_PER_FOLDER: u64 = 1_000;

/// The rounds of one journal of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Chain {
    pub(crate) cluster: String,
    pub(crate) journal: u64,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct StoredAnchor {
    format: u32,
    cluster: String,
    /// When it was written, by the clock of its isxctl. Unit: ms since 1970.
    pub(crate) time_ms: u64,
    #[serde(flatten)]
    pub(crate) anchor: Anchor,
}

impl StoredAnchor {
    pub(crate) fn chain(&self) -> Chain {
        Chain {
            cluster: self.cluster.clone(),
            journal: self.anchor.journal,
        }
    }
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "rounds/{}_{}", self.cluster, self.journal)
    }
}

impl Chain {
    pub(super) fn path(&self, number: u64) -> String {
        format!("{self}/{:09}/{number:012}", number / ROUNDS_PER_FOLDER)
    }

    fn number_of(&self, name: &str, object: &ObjectMeta) -> Option<u64> {
        let is_own = |&number: &u64| object.location.as_ref() == self.path(number);
        name.parse().ok().filter(is_own)
    }
}

fn anchor_path(id: &str) -> String {
    format!("anchors/{id}")
}

impl Repository {
    /// The names of a folder's subfolders, in order.
    async fn folders(&self, folder: &str) -> Result<BTreeSet<String>, CtlError> {
        let list = async |_: &Progress| self.store.list_with_delimiter(Some(&folder.into())).await;
        let listed = self.retries.run(&self.name, 0, list).await;
        let listed = listed.map_err(|error| failure("list", &self.url(folder), &error))?;
        let names = listed.common_prefixes.iter().filter_map(|path| path.filename());
        Ok(names.map(str::to_owned).collect())
    }

    pub(crate) async fn chains(&self) -> Result<BTreeSet<Chain>, CtlError> {
        let parse = |name: &String| {
            let (cluster, journal) = name.rsplit_once('_')?;
            Some(Chain {
                cluster: cluster.to_owned(),
                journal: journal.parse().ok()?,
            })
        };
        Ok(self.folders("rounds").await?.iter().filter_map(parse).collect())
    }

    /// The number and the size of each stored round from `first` on.
    pub(crate) async fn round_numbers(&self, chain: &Chain, first: u64) -> Result<Vec<(u64, u64)>, CtlError> {
        let own = |name: &str, object: &ObjectMeta| Some((chain.number_of(name, object)?, object.size));
        let mut folders = self.folders(&chain.to_string()).await?;
        folders.retain(|folder| {
            folder
                .parse()
                .is_ok_and(|folder: u64| folder >= first / ROUNDS_PER_FOLDER)
        });
        let listings = stream::iter(folders).map(async |folder| self.list(&format!("{chain}/{folder}"), own).await);
        let mut numbers: Vec<(u64, u64)> = listings.buffered(4 * PARALLEL).try_concat().await?;
        numbers.retain(|&(number, _)| number >= first);
        numbers.sort_unstable();
        Ok(numbers)
    }

    pub(crate) async fn last_round(&self, chain: &Chain) -> Result<Option<u64>, CtlError> {
        for folder in self.folders(&chain.to_string()).await?.iter().rev() {
            let own = |name: &str, object: &ObjectMeta| chain.number_of(name, object);
            if let Some(&last) = self.list(&format!("{chain}/{folder}"), own).await?.iter().max() {
                return Ok(Some(last));
            }
        }
        Ok(None)
    }

    pub(crate) async fn has_round(&self, chain: &Chain, number: u64) -> Result<bool, CtlError> {
        self.exists(&chain.path(number)).await
    }

    /// Says so if a directory has lost the last round that a collector stored, which is 0 before the first. Fails if the directory
    /// looks like a mount point without its volume: it has no header, or that of another destination.
    pub(crate) async fn find_loss(&self, chain: &Chain, last: u64) -> Result<Option<String>, CtlError> {
        self.check_mounted().await?;
        if self.dir.is_none() || last == 0 || self.has_round(chain, last).await? {
            return Ok(None);
        }
        let missing = format!("{} is missing", self.url(&chain.path(last)));
        Ok(Some(missing))
    }

    /// Fails if a round is missing that a restore from the chain's newest base needs.
    pub(crate) async fn check_unbroken(&self, chain: &Chain) -> Result<(), CtlError> {
        let bases = self.bases().await?;
        let Some((_, newest)) = bases.iter().find(|(_, stored)| stored.chain() == *chain) else {
            return Ok(());
        };
        let first = newest.anchor.first;
        let numbers = self
            .round_numbers(chain, first)
            .await?
            .into_iter()
            .map(|(number, _)| number);
        match numbers.zip(first..).find(|(found, next)| found != next) {
            Some((_, missing)) => Err(invalid(format!("{} is missing", self.url(&chain.path(missing))))),
            None => Ok(()),
        }
    }

    /// A later chain of the same cluster that can be restored.
    pub(crate) async fn newer_chain(&self, chain: &Chain) -> Result<Option<Chain>, CtlError> {
        let is_newer = |other: &Chain| other.cluster == chain.cluster && other.journal > chain.journal;
        if !self.chains().await?.iter().any(is_newer) {
            return Ok(None);
        }
        let Some((point, _)) = self.find_point(None, |cluster| cluster == chain.cluster).await? else {
            return Ok(None);
        };
        Ok(self
            .anchor(point.base())
            .await?
            .map(|stored| stored.chain())
            .filter(is_newer))
    }

    /// A round that is missing or altered has the exit code `INVALID`.
    pub(crate) async fn round(&self, chain: &Chain, number: u64) -> Result<Round, CtlError> {
        let path = chain.path(number);
        let damaged = |why: &str| invalid(format!("{} is {why}", self.url(&path)));
        let stored = self.get(&path).await?.ok_or_else(|| damaged("missing"))?;
        let bytes = self.unseal(&path, stored, ROUND_BYTES_MAX).await?;
        let bytes = bytes.ok_or_else(|| damaged("altered: it fails its checksum"))?;
        let header: Header = parse_versioned(Round::split(&bytes).0, &self.url(&path))?;
        if header.level > level::NEWEST {
            let text = format!(
                "{} has rows of feature level {}: upgrade isx",
                self.url(&path),
                header.level
            );
            return Err(CtlError::new(exit::SKEW, text));
        }
        let round = Round::decode(&bytes).filter(|_| (header.journal, header.number) == (chain.journal, number));
        round.ok_or_else(|| damaged("altered: it holds another round"))
    }

    pub(crate) fn rounds<'a>(
        &'a self,
        chain: &'a Chain,
        numbers: std::ops::RangeInclusive<u64>,
    ) -> impl Stream<Item = Result<Round, CtlError>> + Unpin + 'a {
        stream::iter(numbers)
            .map(move |number| self.round(chain, number))
            .buffered(4 * PARALLEL)
    }

    /// Never replaces a round, so two collectors cannot interleave theirs.
    pub(crate) async fn put_round(&self, chain: &Chain, round: &Round) -> Result<(), CtlError> {
        let path = chain.path(round.header.number);
        self.create(&path, self.seal.close(&path, &round.encode()))
            .await?
            .map_or(Ok(()), |_| {
                let text = format!("another collector has written {}; this one stops", self.url(&path));
                Err(CtlError::new(exit::CONFLICT, text))
            })
    }

    /// Before a backup's cut: the start of its anchor, if the cluster has a continuous backup here.
    pub(crate) async fn begin_anchor(&self, cluster: &str) -> Result<Option<StoredAnchor>, CtlError> {
        let Some(chain) = self.chains().await?.into_iter().rfind(|chain| chain.cluster == cluster) else {
            return Ok(None);
        };
        let Some(before) = self.last_round(&chain).await? else {
            return Ok(None);
        };
        let first = match self.round(&chain, before).await {
            // A damaged round must not prevent a full backup.
            Err(error) if error.exit == exit::INVALID => return Ok(None),
            round => round?.header.frontier.first_pending,
        };
        Ok(Some(StoredAnchor {
            format: level::BACKUP_FORMAT,
            cluster: chain.cluster,
            time_ms: now_ms(),
            anchor: Anchor {
                journal: chain.journal,
                before,
                first,
                after: before,
            },
        }))
    }

    /// After the backup's cut, and before its manifest is written.
    pub(crate) async fn finish_anchor(&self, id: &str, mut stored: StoredAnchor) -> Result<(), CtlError> {
        let last = self.last_round(&stored.chain()).await?;
        stored.anchor.after = last.unwrap_or(0).max(stored.anchor.before);
        let path = anchor_path(id);
        self.put(&path, self.seal.close(&path, &json::line(&stored))).await
    }

    /// The ids that have an anchor, whether or not they have a manifest.
    pub(super) async fn anchored_ids(&self) -> Result<Vec<String>, CtlError> {
        let own = |id: &str, object: &ObjectMeta| {
            (is_id(id) && object.location.as_ref() == anchor_path(id)).then(|| id.to_owned())
        };
        self.list("anchors", own).await
    }

    pub(crate) async fn anchor(&self, id: &str) -> Result<Option<StoredAnchor>, CtlError> {
        let path = anchor_path(id);
        let Some(stored) = self.get(&path).await? else {
            return Ok(None);
        };
        let json = self.unseal(&path, stored, ANCHOR_BYTES_MAX).await?.ok_or_else(|| {
            invalid(format!(
                "{} is altered: it fails its checksum; `backup prune --backup {id}` deletes its backup",
                self.url(&path)
            ))
        })?;
        parse_versioned(&json, &self.url(&path)).map(Some)
    }

    /// The bases among the backups, from the newest on. One with an altered anchor is only a full backup.
    pub(crate) async fn bases(&self) -> Result<Vec<(String, StoredAnchor)>, CtlError> {
        let (anchored, mut bases) = (self.anchored_ids().await?, Vec::new());
        for id in self.ids().await?.into_iter().rev().filter(|id| anchored.contains(id)) {
            match self.anchor(&id).await {
                Err(error) if error.exit == exit::INVALID => self.retries.warn(&error.message),
                stored => bases.extend(stored?.map(|stored| (id, stored))),
            }
        }
        Ok(bases)
    }

    pub(super) async fn delete_anchor(&self, id: &str) -> Result<(), CtlError> {
        self.delete(&anchor_path(id)).await
    }
}
