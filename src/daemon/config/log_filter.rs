//! `log.level`: which log lines are written.
use tracing_subscriber::filter::{LevelFilter, Targets};

/// Modules that log, with the group that a configuration may leave out of their path.
const GROUPED: [(&str, &str, &[&str]); 6] = [
    ("isx_daemon::shell", "net", &["quic"]),
    ("isx_daemon::shell", "os", &["memory", "room", "shutdown"]),
    ("isx_daemon::shell", "peers", &["snapshots"]),
    ("isx_daemon::shell", "pki", &["credentials", "issuing", "join"]),
    ("isx_store", "pages", &["tables"]),
    ("isx_store", "runs", &["merge"]),
];

/// Modules of release be0e491 that are crates now. The first match counts.
const CRATES: [(&str, &str); 3] = [
    ("isx::daemon::store", "isx_store"),
    ("isx::daemon::", "isx_daemon::"),
    ("isx::daemon", "isx"),
];

fn full_path(module: &str) -> String {
    let moved = CRATES
        .iter()
        .find_map(|(old, new)| Some(format!("{new}{}", module.strip_prefix(old)?)));
    let module = moved.as_deref().unwrap_or(module);
    let (parent, name) = module.rsplit_once("::").unwrap_or_default();
    match GROUPED
        .iter()
        .find(|(known, _, names)| *known == parent && names.contains(&name))
    {
        Some((_, group, _)) => format!("{parent}::{group}::{name}"),
        None => module.to_owned(),
    }
}

/// Removes span conditions, as in `isx[node{name=n1}]=debug`. A condition without a level selects every level.
fn without_spans(mut text: &str) -> String {
    let mut plain = String::new();
    while let Some((before, rest)) = text.split_once('[')
        && let Some((_, after)) = rest.split_once(']')
    {
        plain += before;
        if !after.trim_start().starts_with('=') {
            plain += "=trace";
        }
        text = after;
    }
    plain + text
}

pub(super) fn warning(text: &str) -> Option<String> {
    let plain = without_spans(text);
    (plain != text).then(|| format!("log.level: span conditions are ignored; using `{plain}`"))
}

/// Parses a level, or levels of modules: `info,isx_daemon::shell=debug`. A module without a level of its own writes errors only.
pub(crate) fn log_filter(text: &str) -> Result<Targets, String> {
    let mut filter = Targets::new().with_default(LevelFilter::ERROR);
    for part in without_spans(text)
        .split(',')
        .map(str::trim)
        .filter(|part| !part.is_empty())
    {
        let (module, level) = match part.split_once('=') {
            Some((module, level)) => (Some(module.trim_end()), level.trim_start()),
            // A module without a level selects every level. Any other single word may be a misspelt level.
            None if part == "isx" || part.contains("::") => (Some(part), "trace"),
            None => (None, part),
        };
        let level: LevelFilter = level
            .parse()
            .map_err(|_| format!("`{level}` is not a level: use off, error, warn, info, debug or trace"))?;
        filter = match module {
            Some(module) => filter.with_target(full_path(module), level),
            None => filter.with_default(level),
        };
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn levels_of_modules_override_the_level_of_the_rest() {
        let filter = log_filter("isx_daemon::shell=debug, warn,quinn=off").expect("valid");
        assert!(filter.would_enable("isx_daemon::shell::driver", &Level::DEBUG));
        assert!(!filter.would_enable("isx_daemon::shell::driver", &Level::TRACE));
        assert!(filter.would_enable("isx_daemon::config", &Level::WARN));
        assert!(!filter.would_enable("isx_daemon::config", &Level::INFO));
        assert!(!filter.would_enable("quinn::connection", &Level::ERROR));
    }

    #[test]
    fn a_module_is_selected_without_its_group() {
        let filter = log_filter("isx_daemon::shell::quic=debug,isx_store::merge=info").expect("valid");
        assert!(filter.would_enable("isx_daemon::shell::net::quic", &Level::DEBUG));
        assert!(filter.would_enable("isx_store::runs::merge", &Level::INFO));
        assert!(!filter.would_enable("isx_daemon::shell::net::door", &Level::INFO));
    }

    /// Crates were renamed once, and the filter that the reference recommends stopped selecting anything.
    #[test]
    fn the_filter_in_the_reference_selects_our_modules() {
        let (_, about) = super::super::reference::KEYS
            .iter()
            .find(|(key, _)| *key == "log.level")
            .expect("documented");
        let example = about.split('`').find(|text| text.contains('=')).expect("an example");
        let shell = module_path!().replace("config::log_filter::tests", "shell");
        assert!(
            log_filter(example).expect("valid").would_enable(&shell, &Level::DEBUG),
            "{example}"
        );
    }

    #[test]
    fn filters_of_the_first_release_select_the_same_modules() {
        for text in [
            "isx[node{name=n1}]=debug",
            "warn,[node{name=n1,id=1}]",
            "isx",
            "isx::daemon=debug",
            "isx::daemon::shell::quic",
        ] {
            let filter = log_filter(text).expect(text);
            assert!(
                filter.would_enable("isx_daemon::shell::net::quic", &Level::DEBUG),
                "{text}"
            );
            assert_eq!(warning(text).is_some(), text.contains('['), "{text}");
        }
        let filter = log_filter("isx::daemon::store=debug").expect("valid");
        assert!(filter.would_enable("isx_store::open", &Level::DEBUG));
        assert!(!filter.would_enable("isx_daemon::shell", &Level::DEBUG));
        assert!(log_filter("isx[node]=loud").is_err());
    }

    #[test]
    fn a_misspelt_level_is_rejected() {
        for text in ["inf", "info,isx_daemon=verbose", "isx_daemon", "isx_daemon=info=debug"] {
            assert!(log_filter(text).is_err(), "{text}");
        }
        assert!(log_filter("").expect("valid").would_enable("isx_daemon", &Level::ERROR));
    }
}
