//! Chooses the earlier backup from which a recovery in place takes the ranges that the survivors lack.
use isx_protocol::erasure::Erasure;
use isx_state::backup::in_place::Loss;
use isx_state::backup::manifest::Manifest;
use isx_state::backup::salvage::{Plan, Salvage};

use super::sources::Wanted;
use crate::backup::{Access, Repository};
use crate::command::restore::exact::erased_note;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;

/// Where to look, by the command's flags.
#[derive(Clone, Copy)]
pub(super) struct Search<'a> {
    pub(super) access: &'a Access,
    /// Must have a backup of the cluster.
    pub(super) from: Option<&'a str>,
    pub(super) id: Option<&'a str>,
    /// May have a newer one, such as that of the previous recovery.
    pub(super) to: Option<&'a str>,
    pub(super) allow_gaps: bool,
}

/// What the survivors lack.
struct Needs {
    services: Vec<String>,
    /// The earliest time from which a range may have lost writes.
    from_ms: u64,
}

pub(super) struct Fallback {
    chosen_for: Needs,
    pub(super) backup: Option<(Repository, Manifest)>,
}

impl Needs {
    fn of(loss: &Loss, survivors: &[Salvage]) -> Self {
        let mut services = Vec::from_iter(loss.ranges.iter().map(|range| range.service().to_owned()));
        services.dedup();
        let plan = Plan::within(&loss.ranges, &loss.catalog, survivors, None);
        let losses = plan.pieces.iter().flat_map(|piece| piece.loss_from_ms);
        Self {
            services,
            from_ms: losses.min().unwrap_or(u64::MAX),
        }
    }
}

impl Search<'_> {
    pub(super) async fn choose(
        self,
        env: &Environment,
        (cluster, erasures): (&str, &[Erasure]),
        (loss, survivors): (&Loss, &[Salvage]),
    ) -> Result<Fallback, CtlError> {
        let (needs, latest) = (Needs::of(loss, survivors), &loss.overview.latest.backup);
        let wanted = Wanted {
            id: self.id,
            cluster,
            loaded: Some(latest),
            services: &needs.services,
        };
        // Replaying the rounds takes time, and gains nothing if the survivors are as new.
        let needs_cut = |time_ms| needs.from_ms < time_ms;
        let other = self.to.filter(|_| self.id.is_none() && self.to != self.from);
        let mut backup = None::<(Repository, Manifest)>;
        for (place, is_required) in [(self.from, true), (other, false)] {
            let Some(place) = place else { continue };
            let repository = match Repository::open(place, self.access, false, env.notifier()).await {
                Err(error) if error.exit == exit::NOT_FOUND && !is_required => continue,
                opened => opened?,
            };
            match wanted.find(env, &repository, needs_cut).await? {
                None if is_required => return Err(wanted.missing(&repository)),
                Some(found) if backup.as_ref().is_none_or(|(_, best)| found.cut_ms > best.cut_ms) => {
                    backup = Some((repository, found));
                }
                _ => {}
            }
        }
        if loss.has_closed_shards() && backup.as_ref().is_none_or(|(_, found)| found.id != *latest) {
            let text = format!("the unfinished recovery has saved the survivors' data as backup {latest}");
            if self.id.is_none() && !self.allow_gaps {
                let remedy = "name its destination. If it is gone, start over from the newest remaining data with --from and --allow-gaps";
                return Err(CtlError::new(exit::NOT_FOUND, format!("{text}: {remedy}")));
            }
            env.say_in_any_format(&format!("warning: {text}, which is not used here"));
        }
        // The backup of an unfinished recovery has been through this.
        if let Some((repository, found)) = backup.as_mut().filter(|(_, found)| found.id != *latest) {
            let erasures = [erasures, &repository.erasures(cluster).await?].concat();
            let erased = repository.leave_out(found, &erasures).await?;
            erased_note(&erased).inspect(|note| env.say_in_any_format(note));
        }
        Ok(Fallback {
            chosen_for: needs,
            backup,
        })
    }
}

impl Fallback {
    /// False if the survivors lack more than when the backup was chosen, as after one has turned out to be damaged.
    pub(super) fn suffices(&self, loss: &Loss, survivors: &[Salvage]) -> bool {
        let needs = Needs::of(loss, survivors);
        needs.from_ms >= self.chosen_for.from_ms && needs.services == self.chosen_for.services
    }

    pub(super) fn plan<'a>(&'a self, loss: &Loss, survivors: &'a [Salvage]) -> Plan<'a> {
        let backup = self.backup.as_ref().map(|(_, manifest)| manifest);
        Plan::within(&loss.ranges, &loss.catalog, survivors, backup)
    }
}
