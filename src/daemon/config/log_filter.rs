//! `log.level`: which log lines are written.
use tracing_subscriber::filter::{LevelFilter, Targets};

/// Parses a level, or levels of modules: `info,isx_daemon::shell=debug`. A module without a level of its own writes errors only.
pub(crate) fn log_filter(text: &str) -> Result<Targets, String> {
    let mut filter = Targets::new().with_default(LevelFilter::ERROR);
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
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
            Some(module) if module.contains('[') || module.starts_with("isx::") => {
                return Err(format!(
                    "`{module}` is not a module: name one such as isx_daemon::shell or isx_store"
                ));
            }
            Some(module) => filter.with_target(module, level),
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
    fn a_misspelt_level_is_rejected() {
        for text in [
            "inf",
            "info,isx_daemon=verbose",
            "isx_daemon",
            "isx_daemon=info=debug",
            "isx[node]=debug",
            "isx::daemon=debug",
        ] {
            assert!(log_filter(text).is_err(), "{text}");
        }
        assert!(log_filter("").expect("valid").would_enable("isx_daemon", &Level::ERROR));
    }
}
