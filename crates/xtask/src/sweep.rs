//! Runs the areas of the sweep, and resumes one that was stopped or has failed.
use crate::areas::{AREAS, Area, DEFAULT_PROFILE, Settings};
use crate::progress::{Progress, unusual_variable};
use crate::{Options, Result, cargo, parts, positive};

pub fn run(only: Option<&str>, options: &Options) -> Result {
    let hours = options.hours.map(|hours| positive("--hours", hours)).transpose()?;
    let settings = Settings {
        minutes: hours.map(|hours| (hours * 60.0).ceil() as u64),
        profile: cargo::profile(options.profile.unwrap_or(DEFAULT_PROFILE))?,
    };
    let areas = choose(only, options)?;
    let variable =
        unusual_variable().inspect(|name| println!("{name} is set, so every part runs and nothing is recorded"));
    let open = |area: &&Area| {
        let profile = if area.takes_profile {
            settings.profile
        } else {
            DEFAULT_PROFILE
        };
        let is_recorded = variable.is_none() && options.part.is_none();
        is_recorded.then(|| Progress::open(area.name, profile)).transpose()
    };
    let progress = areas.iter().map(open).collect::<Result<Vec<_>>>()?;
    let clear = || progress.iter().flatten().try_for_each(Progress::clear);
    if options.again {
        clear()?;
    }
    let mut failures = Vec::new();
    for (area, progress) in areas.iter().zip(&progress) {
        println!("== {}", area.name);
        if let Err(error) = run_area(area, settings, options.part, progress.as_ref()) {
            failures.push(format!("{}: {error}", area.name));
        }
    }
    match failures.is_empty() {
        true => clear(),
        false => Err(failures.join("\n").into()),
    }
}

fn choose(only: Option<&str>, options: &Options) -> Result<Vec<&'static Area>> {
    let Some(name) = only else {
        return Ok(AREAS.iter().collect());
    };
    match AREAS.iter().find(|area| area.name == name) {
        Some(area) if options.profile.is_some() && !area.takes_profile => {
            Err(format!("--profile does not apply to the area `{name}`").into())
        }
        Some(area) => Ok(vec![area]),
        None => {
            let names = AREAS.map(|area| area.name).join(", ");
            Err(format!("`{name}` is not an area; choose from {names}").into())
        }
    }
}

fn run_area(area: &Area, settings: Settings, only: Option<&str>, progress: Option<&Progress>) -> Result {
    let mut parts = (area.parts)(settings)?;
    if let Some(text) = only {
        let names = Vec::from_iter(parts.iter().map(|part| part.name.as_str())).join("\n");
        parts.retain(|part| part.name.contains(text));
        if parts.is_empty() {
            return Err(format!("no part's name contains `{text}`; the parts are:\n{names}").into());
        }
    }
    let (count, passed) = (parts.len(), progress.map_or(Ok(Vec::new()), Progress::passed)?);
    parts.retain(|part| (part.is_timed && settings.minutes.is_some()) || !passed.contains(&part.name));
    let tally = parts::run(parts, None, |part, has_passed| {
        progress.map_or(Ok(()), |progress| progress.record(part, has_passed))
    })?;
    tally.check()?;
    let (now, earlier) = (tally.passed, count - tally.passed);
    println!("{}: {now} passed now, {earlier} passed earlier", area.name);
    Ok(())
}
