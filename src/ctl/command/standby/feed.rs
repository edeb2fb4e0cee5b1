//! Passes the rounds of a destination to a standby.
use std::time::Duration;

use futures_util::TryStreamExt;
use tokio::time::{Instant, sleep};

use isx_protocol::backup::RestoreState;
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::standby::{StandbyState, StandbyStep};
use isx_state::backup::follow::standby::{self, Standby};
use isx_state::backup::{Survey, survey};

use crate::backup::{Chain, Link, Repository, invalid};
use crate::command::restore::{exact, remaining};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::timestamp;

pub(super) const POLL_EVERY: Duration = Duration::from_millis(250);
/// A standby that is far behind applies a cut whenever this much has changed. Unit: bytes.
const WAITING_BYTES_MAX: usize = 64 << 20;

pub(super) struct Feed<'a> {
    env: &'a Environment,
    link: &'a Link,
    repository: &'a Repository,
    pub(super) chain: Chain,
    pub(super) standby: Standby,
    /// The next round to read.
    pub(super) next: u64,
    /// What has been printed, so that a standby that lives for months does not repeat it.
    warnings: Vec<String>,
}

pub(super) fn chain_of(state: &StandbyState) -> Chain {
    Chain {
        cluster: state.cluster.clone(),
        journal: state.journal,
    }
}

/// The cluster's restore and its record as a standby, if it is one or was promoted from one.
pub(super) async fn look_up(link: &Link) -> Result<(Survey, Option<(RestoreState, StandbyState)>), WireError> {
    let own = survey(link).await?;
    let state = standby::ask(link, 0, StandbyStep::Show).await?;
    let both = own.restore.clone().zip(state);
    Ok((own, both.filter(|(restore, state)| restore.number == state.restore)))
}

/// Describes a full backup at the destination that is newer than the chain's last round.
pub(super) async fn newer_full_backup(repository: &Repository, chain: &Chain) -> Result<Option<String>, CtlError> {
    match newer_backup_of_source(repository, chain).await? {
        None => newer_backup_of_successor(repository, chain).await,
        found => Ok(found),
    }
}

/// A cluster that was restored in the source's place has another id, so the standby does not follow it.
async fn newer_backup_of_successor(repository: &Repository, chain: &Chain) -> Result<Option<String>, CtlError> {
    let newest = match repository.choose(None, |other| other.cluster != chain.cluster).await {
        Err(error) if [exit::INVALID, exit::NOT_FOUND].contains(&error.exit) => return Ok(None),
        newest => newest?,
    };
    let Some(last) = (repository.last_round(chain).await?).filter(|_| newest.cluster != chain.cluster) else {
        return Ok(None);
    };
    let end_ms = repository.round(chain, last).await?.header.frontier.time_ms;
    Ok((newest.cut_ms > end_ms).then(|| {
        format!(
            "the backup {} of cluster {} is newer than the continuous backup of this standby's source, which ends at {}; \
             if that cluster has replaced the source, `restore run` loads its data into a new cluster",
            newest.id,
            newest.cluster,
            timestamp(end_ms)
        )
    }))
}

/// Describes a full backup of the source that no round has followed, as when the collector died before the daily backup.
async fn newer_backup_of_source(repository: &Repository, chain: &Chain) -> Result<Option<String>, CtlError> {
    let newest = match repository
        .choose(None, |manifest| manifest.cluster == chain.cluster)
        .await
    {
        // A standby needs no full backup, so a damaged or missing one must not stop it.
        Err(error) if [exit::INVALID, exit::NOT_FOUND].contains(&error.exit) => return Ok(None),
        newest => newest?,
    };
    let Some(last) = repository
        .last_round(chain)
        .await?
        .filter(|_| newest.cluster == chain.cluster)
    else {
        return Ok(None);
    };
    let frontier = repository.round(chain, last).await?.header.frontier;
    // The two times come from different clocks, so an anchor is the better evidence.
    let stored = repository.anchor(&newest.id).await.ok().flatten();
    let is_included =
        stored.is_some_and(|stored| stored.chain() == *chain && frontier.settled >= stored.anchor.needs());
    Ok((!is_included && newest.cut_ms > frontier.time_ms).then(|| {
        format!(
            "the full backup {} is newer than the continuous backup, which ends at {}; `restore run` loads it",
            newest.id,
            timestamp(frontier.time_ms)
        )
    }))
}

/// Repeats work that a split, an election or a restart can interrupt.
pub(crate) async fn patiently<T>(
    link: &Link,
    mut work: impl AsyncFnMut() -> Result<T, WireError>,
) -> Result<T, WireError> {
    let mut deadline = None;
    loop {
        match work().await {
            Err(error) if error.code == Code::StaleEpoch || error.class() == Class::Retry => {
                if Instant::now() > *deadline.get_or_insert(Instant::now() + link.patience) {
                    return Err(error);
                }
                sleep(POLL_EVERY).await;
            }
            result => return result,
        }
    }
}

impl<'a> Feed<'a> {
    /// A round or a base that is missing or altered has the exit code `INVALID`, here and in [`Feed::catch_up`].
    pub(super) async fn resume(
        env: &'a Environment,
        (link, own): (&'a Link, Survey),
        repository: &'a Repository,
        (restore, state): (RestoreState, StandbyState),
    ) -> Result<Self, CtlError> {
        let chain = chain_of(&state);
        let (next, standby) = if state.reached > 0 {
            let first = repository
                .round(&chain, state.reached)
                .await?
                .header
                .frontier
                .first_pending;
            (first, Standby::at_cut(restore, state, own.catalog))
        } else {
            let id = &restore.backup.id;
            let lacks_base = || invalid(format!("{} does not have this standby's base {id}", repository.name));
            let anchor = repository.anchor(id).await?.ok_or_else(lacks_base)?.anchor;
            let base = repository.manifest(id).await?;
            (anchor.first, Standby::at_base(restore, state, &base, anchor))
        };
        Ok(Self {
            env,
            link,
            repository,
            chain,
            standby,
            next,
            warnings: Vec::new(),
        })
    }

    pub(super) async fn has_next_round(&self) -> Result<bool, CtlError> {
        self.repository.has_round(&self.chain, self.next).await
    }

    /// Reads the rounds up to `last`, without applying them.
    pub(super) async fn check_rounds(&self, last: u64) -> Result<(), CtlError> {
        let rounds = self.repository.rounds(&self.chain, self.next..=last);
        rounds.try_for_each(async |_| Ok(())).await
    }

    /// Applies the rounds up to `last`, and those that directly follow it.
    pub(super) async fn catch_up(&mut self, mut last: u64, is_promotion: bool) -> Result<(), CtlError> {
        last = last.max(self.next - 1);
        while self.repository.has_round(&self.chain, last + 1).await? {
            last += 1;
        }
        let (repository, chain) = (self.repository, self.chain.clone());
        let mut rounds = repository.rounds(&chain, self.next..=last);
        let read = loop {
            let added = rounds.try_next().await.and_then(|round| {
                let damaged = |why| invalid(format!("cannot follow {}: {why}", repository.name));
                round.map(|round| self.standby.add(round).map_err(damaged)).transpose()
            });
            match added {
                Ok(Some(())) => self.next += 1,
                other => break other.map(drop),
            }
            if self.standby.waiting_bytes() > WAITING_BYTES_MAX {
                self.apply(is_promotion).await?;
            }
        };
        // The cuts before a missing round are sound.
        self.apply(is_promotion).await?;
        read
    }

    async fn apply(&mut self, is_promotion: bool) -> Result<(), CtlError> {
        let (link, operator) = (self.link, self.env.own_name()?.unwrap_or_default());
        let (ca_before, standby) = (self.standby.state.ca.clone(), &mut self.standby);
        let refusals = patiently(link, async || standby.apply(link, &operator, is_promotion).await).await?;
        if standby.state.ca != ca_before && remaining::has_ca(link, standby.state.ca.as_deref()) == Some(false) {
            self.env.say_in_any_format(&format!("warning: {}", exact::OTHER_CA));
        }
        for refusal in refusals {
            if !self.warnings.contains(&refusal) {
                self.env.say_in_any_format(&format!("warning: {refusal}"));
                self.warnings.push(refusal);
            }
        }
        Ok(())
    }
}
