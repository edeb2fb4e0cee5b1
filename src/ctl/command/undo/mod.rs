//! `isxctl undo` and `isxctl entity SERVICE revert`: put entities back to earlier versions from their retained history.
mod cleared;
mod family;
mod job;
mod report;
mod select;
#[cfg(test)]
mod tests;

use clap::Args;

use isx_protocol::history::At;
use isx_protocol::schema::index;
use isx_protocol::units::instant_text;

use self::job::{Candidates, Job};
use self::select::{Selection, Verdict};
use super::restore::documents::parents_first;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::link::Services;
use crate::render::shell::command;
use crate::render::text;
use crate::signals::run_until_stopped;

/// Clocks that differ by more than this get a warning or an error. Unit: ms.
const CLOCK_SKEW_MS: u64 = 2_000;

/// Which changes to undo.
#[derive(Debug, Clone, Args)]
pub struct UndoArgs {
    /// The user who made the changes, as `history` names them
    #[arg(long, value_name = "USER", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    by: String,
    /// Undo changes from this time on: an instant such as 2026-12-28T09:10Z, or a duration such as 2h
    #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time)]
    since: At,
    /// Undo changes up to this time
    #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time)]
    until: Option<At>,
    /// Only this service, and the children that its changes have reached (repeatable)
    #[arg(long, value_name = "SERVICE")]
    service: Vec<String>,
}

/// Which version to go back to.
#[derive(Debug, Clone, Args)]
#[command(group(clap::ArgGroup::new("target").args(["to", "at"]).required(true)))]
pub struct RevertArgs {
    /// Entity key
    key: String,
    /// The version to go back to
    #[arg(long, value_name = "VERSION")]
    to: Option<u64>,
    /// Go back to the version of this time: an instant such as 2026-12-28T09:10Z, or a duration such as 2h
    #[arg(long, value_name = "TIME|SPAN", value_parser = At::parse_time)]
    at: Option<At>,
    /// Fail unless the entity is at this version
    #[arg(long, value_name = "V")]
    if_version: Option<u64>,
    /// Revert although later versions sent or received messages, reserved or changed timers; those effects stay
    #[arg(long)]
    force: bool,
}

fn is_write(verdict: Verdict) -> bool {
    verdict < Verdict::Same
}

fn note_lines(notes: &[String]) -> String {
    notes.iter().map(|note| format!("note: {note}\n")).collect()
}

pub(crate) async fn undo(env: &Environment, args: UndoArgs) -> Ended {
    let now_ms = text::now_ms();
    let since_ms = args.since.time_ms(now_ms).unwrap_or_default();
    let until_ms = args.until.and_then(|until| until.time_ms(now_ms));
    if since_ms > until_ms.unwrap_or(u64::MAX) {
        return Err(CtlError::new(exit::USAGE, "--since is later than --until"));
    }
    if since_ms > now_ms + CLOCK_SKEW_MS {
        let text = format!("--since is in the future; it is {} now", instant_text(now_ms));
        return Err(CtlError::new(exit::USAGE, text));
    }
    let client = env.connect().await?;
    let (job, map) = (Job::new(env, &client, None).await?, client.map().await?);
    for name in &args.service {
        Services::of(&map).find(name)?;
    }
    let all = map.services.iter().map(|service| service.name.as_str());
    let is_named = |name: &str| args.service.is_empty() || args.service.iter().any(|named| named == name);
    let wanted = job.with_descendants(all.filter(|name| index::parts(name).is_none() && is_named(name)));
    let (covered, without): (Vec<&str>, Vec<&str>) = wanted.into_iter().partition(|name| job.retaining.contains(*name));
    if covered.is_empty()
        || without
            .iter()
            .any(|name| args.service.iter().any(|named| named == name))
    {
        let text = format!("there is no history of {}", without.join(", "));
        return Err(CtlError::new(exit::REFUSED, text).next("isxctl service set SERVICE --keep-history 30d"));
    }
    let mut notes = Vec::from_iter(
        (!without.is_empty()).then(|| format!("these keep no history, and stay as they are: {}", without.join(", "))),
    );
    let mut candidates = Vec::new();
    for service in parents_first(covered, |name| job.schemas.get(name)) {
        let selection = match is_named(service) {
            true => Selection::User {
                name: args.by.clone(),
                since_ms,
                until_ms: until_ms.unwrap_or(u64::MAX),
            },
            false => Selection::Cascades { since_ms },
        };
        candidates.push(Candidates {
            service: service.to_owned(),
            selection,
            key: None,
        });
    }
    job.pass(&candidates).await?;
    let (found, writes) = (job.report.borrow().count(|_| true), job.report.borrow().count(is_write));
    if found == 0 {
        let text = format!("the history has no changes by `{}` in that time", args.by);
        let note = notes.iter().map(|note| format!("; {note}"));
        return Err(CtlError::new(exit::NOT_FOUND, text + &String::from_iter(note)).next("isxctl user list"));
    }
    let (is_run, mut reverse) = (!env.global.dry_run, None);
    if is_run && writes > 0 {
        env.say((job.report.borrow().text(false) + &note_lines(&notes)).trim_end());
        env.consent(&format!("undo the changes by {} to {writes} entities", args.by))?;
        let began_ms = text::now_ms();
        let result = run_until_stopped(job.pass(&candidates), || job.stop()).await;
        let (mut written, unanswered) = (job.report.borrow().written, job.report.borrow().unanswered);
        if unanswered > 0 {
            // Such a write can have any time in the run, and can be committed a little later.
            let (first, last) = written.unwrap_or((u64::MAX, 0));
            written = Some((first.min(began_ms), last.max(text::now_ms()) + CLOCK_SKEW_MS));
            let writes = text::counted(unanswered, "more write");
            notes.push(format!(
                "{writes} may have been made; check the plan of the command that undoes this"
            ));
        }
        reverse = job.operator.as_ref().zip(written).map(|(operator, (first, last))| {
            let services = candidates.iter().filter(|_| !args.service.is_empty());
            let services = String::from_iter(services.map(|of| format!(" --service {}", of.service)));
            let (first, last) = (instant_text(first), instant_text(last));
            command!("isxctl undo --by {} --since {} --until {}", operator, first, last) + &services
        });
        if unanswered == 0
            && written
                .is_some_and(|(first, last)| last - first > text::now_ms().saturating_sub(began_ms) + CLOCK_SKEW_MS)
        {
            let note =
                "the nodes' clocks differ, so the command that undoes this covers more than this run; check its plan";
            notes.push(note.to_owned());
        }
        if let Err(error) = result {
            if let Some(reverse) = &reverse {
                let (done, notes) = (job.report.borrow().text(true), note_lines(&notes));
                env.say(&format!("{done}{notes}to undo this part:  {}", env.here(reverse)));
            }
            // A duration would select other changes when the command is repeated.
            let times = [("--since", Some(since_ms)), ("--until", until_ms)]
                .map(|(flag, ms)| Some([flag.to_owned(), instant_text(ms?)]));
            let times = Vec::from_iter(times.iter().flatten().flatten().map(String::as_str));
            return Err(error.next(env.again(&["--since=", "--until="], &times)));
        }
    }
    let report = job.report.borrow();
    let mut document = report.json("isx.undo/1", is_run, &notes);
    document["reverse"] = reverse.as_deref().map(|reverse| env.here(reverse)).into();
    let reverse = reverse
        .map(|reverse| format!("to undo this:  {reverse}\n"))
        .unwrap_or_default();
    env.print_either(&document, &(report.text(is_run) + &note_lines(&notes) + &reverse))?;
    Ok(if report.count(Verdict::is_skip) > 0 {
        exit::PARTLY
    } else {
        exit::OK
    })
}

pub(crate) async fn revert(env: &Environment, service: &str, args: RevertArgs) -> Ended {
    let (client, key) = (env.connect().await?, args.key.as_str());
    let at = args.at.unwrap_or(At::Version(args.to.unwrap_or_default()));
    let target = client.get_at(service, key, at).await?.version;
    let (job, selection) = (
        Job::new(env, &client, Some(args.force)).await?,
        Selection::Versions(target, u64::MAX),
    );
    let finding = job.examine(service, key, &selection).await?;
    let current = finding.as_ref().map_or(target, |finding| finding.current.version);
    if current == 0 {
        return Err(CtlError::new(
            exit::NOT_FOUND,
            format!("{service}/{key} does not exist, and has no history"),
        ));
    }
    if let Some(wanted) = args.if_version.filter(|&wanted| wanted != current) {
        return Err(CtlError::new(
            exit::CONFLICT,
            format!("{service}/{key} is at version {current}, not {wanted}"),
        ));
    }
    let mut candidates = Vec::new();
    if let Some(finding) = &finding {
        if finding.verdict.is_skip() {
            let error = CtlError::new(
                exit::REFUSED,
                format!("cannot revert {service}/{key}: {}", finding.detail),
            );
            let may_force = matches!(finding.verdict, Verdict::SideEffects | Verdict::ChangedSince) && !args.force;
            return Err(if may_force {
                error.next(env.again(&[], &["--force"]))
            } else {
                error
            });
        }
        candidates.push(Candidates {
            service: service.to_owned(),
            selection: Selection::Versions(target, current),
            key: Some(key.to_owned()),
        });
        let children = job.schemas.get(service).into_iter().flat_map(|schema| &schema.children);
        let descendants = job.with_descendants(children.map(|relation| relation.service.as_str()));
        let descendants = descendants.into_iter().filter(|child| job.retaining.contains(*child));
        for child in parents_first(Vec::from_iter(descendants), |name| job.schemas.get(name)) {
            let since_ms = finding.first_ms;
            candidates.push(Candidates {
                service: child.to_owned(),
                selection: Selection::Cascades { since_ms },
                key: None,
            });
        }
    }
    job.pass(&candidates).await?;
    let (writes, deletes) = (
        job.report.borrow().count(is_write),
        job.report.borrow().count(|verdict| verdict == Verdict::Delete),
    );
    let is_run = !env.global.dry_run;
    if is_run && writes > 0 {
        if writes > 1 || deletes > 0 {
            env.say(job.report.borrow().text(false).trim_end());
            env.consent(&format!(
                "revert {service}/{key}, which writes {} and deletes {deletes}",
                writes - deletes
            ))?;
        }
        env.agreed();
        job.pass(&candidates).await?;
    }
    let report = job.report.borrow();
    if let Some((verdict, why)) = report.skip_of(&format!("{service}/{key}")) {
        let code = if verdict == Verdict::ChangedSince {
            exit::CONFLICT
        } else {
            exit::REFUSED
        };
        return Err(CtlError::new(code, format!("cannot revert {service}/{key}: {why}")));
    }
    let text = match report.count(|_| true) {
        0 | 1 if writes == 0 && report.count(Verdict::is_skip) == 0 => {
            format!("{service}/{key} already is as in version {target}\n")
        }
        1 if is_run && report.count(is_write) == 1 => format!(
            "{service}/{key}   v{}   as in version {target}\n",
            report.version.unwrap_or(current)
        ),
        _ => report.text(is_run),
    };
    env.print_either(&report.json("isx.revert/1", is_run, &[]), &text)?;
    let is_partial = report.count(Verdict::is_skip) > 0;
    Ok(if is_partial { exit::PARTLY } else { exit::OK })
}
