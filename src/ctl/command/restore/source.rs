//! Chooses what a restore reads: a full backup, or a continuous backup as of some time.
use std::collections::{BTreeMap, BTreeSet};

use isx_protocol::backup::RestorePhase;
use isx_protocol::units::{SPAN_FORM, millis, parse_instant, parse_span};
use isx_state::backup::Survey;
use isx_state::backup::manifest::Manifest;

use super::RestoreArgs;
use crate::backup::{Point, Repository};
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{now_ms, span, timestamp};

/// Even without faults, a cut can end some milliseconds before its time.
const EARLY_MS_UNREPORTED: u64 = 100;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum At {
    Latest,
    /// Unit: ms since 1970.
    Time(u64),
    /// So long before now. Unit: ms.
    Ago(u64),
}

pub(crate) fn parse_at(text: &str) -> Result<At, String> {
    match (text, parse_span(text)) {
        ("latest", _) => Ok(At::Latest),
        // A bare number could be a year or a Unix time.
        (_, Ok(span)) if text.ends_with(char::is_alphabetic) => Ok(At::Ago(millis(span))),
        _ => parse_instant(text).map(At::Time).map_err(|_| {
            format!(
                "write a time with its zone, such as 2027-01-03T09:10:00Z, or `latest`; for a span ago, {SPAN_FORM}"
            )
        }),
    }
}

impl At {
    fn until_ms(self) -> Option<u64> {
        match self {
            Self::Latest => None,
            Self::Time(time_ms) => Some(time_ms),
            Self::Ago(ago_ms) => Some(now_ms().saturating_sub(ago_ms) / 1_000 * 1_000),
        }
    }
}

pub(crate) async fn materialize(
    env: &Environment,
    repository: &Repository,
    point: &Point,
    services: &[String],
) -> Result<Manifest, CtlError> {
    let bar = env.progress(None, "replaying changes: {pos} rounds");
    let manifest = repository.materialize(point, services, || bar.inc(1)).await;
    bar.finish_and_clear();
    let manifest = manifest?;
    let early_ms = point.until_ms.map_or(0, |until_ms| until_ms - manifest.cut_ms);
    if early_ms > EARLY_MS_UNREPORTED {
        env.say_in_any_format(&format!(
            "warning: the nearest consistent state is {} before that time, and lacks the writes in between",
            span(early_ms)
        ));
    }
    Ok(manifest)
}

/// The point that `--at` names. It fails outside the restorable spans.
pub(crate) async fn point_at(
    repository: &Repository,
    at: At,
    is_preferred: impl Fn(&str) -> bool,
) -> Result<Point, CtlError> {
    let until_ms = at.until_ms();
    match repository.find_point(until_ms, is_preferred).await? {
        Some((point, _)) => Ok(point),
        None => Err(repository.outside_spans(until_ms).await),
    }
}

/// Fails if `--cluster` names another cluster than the one whose backup was found.
pub(crate) fn check_named(repository: &Repository, chosen: &str, named: Option<&str>) -> Result<(), CtlError> {
    named.filter(|named| *named != chosen).map_or(Ok(()), |named| {
        let name = &repository.name;
        let text = format!("{name} has no such backup of cluster {named}; `backup list` names the clusters");
        Err(CtlError::new(exit::NOT_FOUND, text))
    })
}

/// Checks the choice of a cluster whose data of `time_ms` is to be loaded. Without a `named` one, the choice must be unambiguous.
pub(crate) async fn check_cluster(
    env: &Environment,
    repository: &Repository,
    (chosen, time_ms): (&str, u64),
    (named, own): (Option<&str>, &str),
) -> Result<(), CtlError> {
    check_named(repository, chosen, named)?;
    let name = &repository.name;
    if chosen == own {
        return Ok(());
    }
    let (chains, mut descents) = (repository.chains().await?, BTreeSet::new());
    let mut times = BTreeMap::<String, Vec<u64>>::new();
    for id in repository.ids().await? {
        // The loss of another backup must not prevent this restore.
        if let Ok(manifest) = repository.manifest(&id).await {
            descents.extend(
                manifest
                    .catalog
                    .ancestors
                    .iter()
                    .map(|ancestor| (ancestor.clone(), manifest.cluster.clone())),
            );
            times.entry(manifest.cluster).or_default().push(manifest.cut_ms);
        }
    }
    for chain in &chains {
        if let Some(times) = times.get_mut(&chain.cluster)
            && let Some(last) = repository.last_round(chain).await?
        {
            times.extend(
                repository
                    .round(chain, last)
                    .await
                    .map(|round| round.header.frontier.time_ms),
            );
        }
    }
    let since_ms = times.remove(chosen).map_or(time_ms, |times| times[0]);
    for (other, times) in times.iter().filter(|(other, _)| *other != own) {
        let both = format!(
            "{name} has backups of cluster {chosen} since {}, and of cluster {other} since {}",
            timestamp(since_ms),
            timestamp(times[0])
        );
        let descends = |ancestor: &str, cluster: &str| descents.contains(&(ancestor.to_owned(), cluster.to_owned()));
        if named.is_none() && !descends(other, chosen) && !descends(chosen, other) {
            let text = format!("{both}; neither was restored from the other, so choose one with --cluster");
            return Err(CtlError::new(exit::REFUSED, text));
        }
        let is_later = times.iter().any(|&other_ms| other_ms > since_ms);
        // The frozen source of a promotion keeps storing rounds, so the latest time need not have the latest data.
        if named.is_none() && is_later && times[0] <= time_ms {
            let text = format!("{both}; they ran at the same time, so choose one with --cluster");
            return Err(CtlError::new(exit::REFUSED, text));
        }
        if is_later {
            env.say_in_any_format(&format!(
                "warning: {both}; this uses only the first, so it lacks the second's removals of users, tokens and keys"
            ));
        } else if named.is_none() {
            env.say_in_any_format(&format!("warning: {both}; this uses the first, and --cluster chooses"));
        }
    }
    Ok(())
}

/// For documents. The default is the newest full backup, because the latest second would include the mistake.
pub(super) async fn for_documents(
    env: &Environment,
    repository: &Repository,
    args: &RestoreArgs,
    cluster: &str,
) -> Result<Manifest, CtlError> {
    let cluster = args.cluster.as_deref().unwrap_or(cluster);
    named(
        env,
        repository,
        (args.backup.as_deref(), args.at),
        &args.selection.service,
        |source| source == cluster,
    )
    .await
}

/// The backup with this id or time, or else the newest full one. A cut has only the `services`, unless that is empty.
pub(crate) async fn named(
    env: &Environment,
    repository: &Repository,
    (id, at): (Option<&str>, Option<At>),
    services: &[String],
    is_preferred: impl Fn(&str) -> bool,
) -> Result<Manifest, CtlError> {
    let point = match (at, id.and_then(Point::parse)) {
        (Some(at), _) => point_at(repository, at, is_preferred).await?,
        (None, Some(point)) => point,
        (None, None) => return repository.choose(id, |manifest| is_preferred(&manifest.cluster)).await,
    };
    materialize(env, repository, &point, services).await
}

/// For a whole cluster. The default is the latest state that the destination has.
pub(super) async fn for_cluster(
    env: &Environment,
    repository: &Repository,
    args: &RestoreArgs,
    (target, cluster): (&Survey, &str),
) -> Result<Manifest, CtlError> {
    // A repeated command continues its restore, or finds it done, even if newer backups or rounds have arrived.
    let ids = repository.ids().await?;
    let earlier = target.restore.as_ref().filter(|earlier| {
        let point = Point::parse(&earlier.backup.id);
        let is_here = ids
            .iter()
            .any(|id| id == point.as_ref().map_or(&*earlier.backup.id, Point::base));
        let is_unfinished = earlier.phase != RestorePhase::Done;
        let is_same = match args.at {
            None => is_unfinished,
            Some(At::Latest) => is_unfinished && point.is_some_and(|point| point.until_ms.is_none()),
            Some(at) => point.is_some_and(|point| point.until_ms == at.until_ms()),
        };
        is_here && is_same && !earlier.backup.is_standby
    });
    // The same span ago is another time by now, so it is unclear whether the operator wants to continue.
    if let (None, Some(At::Ago(_)), Some(unfinished)) = (earlier, args.at, &target.restore)
        && unfinished.phase != RestorePhase::Done
        && let Some(time_ms) = Point::parse(&unfinished.backup.id).and_then(|point| point.until_ms)
    {
        let text = format!(
            "a restore to {} is unfinished: continue it, or start over with a full time in place of the span",
            timestamp(time_ms)
        );
        let next = env.again(&["--at="], &["--backup", &unfinished.backup.id]);
        return Err(CtlError::new(exit::CONFLICT, text).next(next));
    }
    let id = args
        .backup
        .as_deref()
        .or(earlier.map(|earlier| earlier.backup.id.as_str()));
    let is_other = |source: &str| args.cluster.as_ref().map_or(source != cluster, |named| named == source);
    let point = match (id.map(Point::parse), args.at) {
        (Some(Some(point)), _) => point,
        (Some(None), _) => return repository.choose(id, |_| true).await,
        (None, Some(at @ (At::Time(_) | At::Ago(_)))) => point_at(repository, at, is_other).await?,
        (None, None | Some(At::Latest)) => {
            let newest = repository.choose(None, |manifest| is_other(&manifest.cluster)).await?;
            let Some((point, time_ms)) = repository.find_point(None, is_other).await? else {
                return Ok(newest);
            };
            let is_preferred =
                is_other(&repository.manifest(point.base()).await?.cluster) || !is_other(&newest.cluster);
            if !is_preferred || point.base() != newest.id && time_ms <= newest.cut_ms {
                return Ok(newest);
            }
            point
        }
    };
    materialize(env, repository, &point, &[]).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_its_zone_and_a_span_its_unit() {
        assert_eq!(parse_at("latest"), Ok(At::Latest));
        assert_eq!(parse_at("15m"), Ok(At::Ago(900_000)));
        assert_eq!(parse_at("1970-01-01T01:00:01+01:00"), Ok(At::Time(1_000)));
        for bad in ["", "2027", "1798963200", "09:10", "2027-01-03T09:10:00", "yesterday"] {
            assert!(parse_at(bad).is_err(), "{bad}");
        }
    }
}
