//! The settings that the directory keeps, by name. The flags of `cluster set` and `router set` define their names, forms and meanings.
use std::path::Path;

use clap::{Args, Command, FromArgMatches};

use crate::command::cluster::set::SettingArgs;
use crate::command::router::RouterArgs;
use crate::command::settings::settings;
use crate::environment::Environment;
use crate::error::CtlError;
use crate::exit;
use crate::files::{TEXT_BYTES_MAX, read_toml};
use crate::render::shell::command;
use isx_client::Client;
use isx_protocol::op::Settings;
use isx_protocol::operator::RouterSettings;
use isx_protocol::settings::{DAEMON_KEYS, variable};
use isx_protocol::spelling::nearest;

const ROUTER: &str = "router.";

/// All of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Live {
    pub(super) cluster: Settings,
    pub(super) router: RouterSettings,
}

fn grammar<A: Args>() -> Command {
    A::augment_args(Command::new("set").no_binary_name(true))
}

fn parse<A: Args + FromArgMatches>(name: &str, value: &str) -> Result<A, String> {
    let matches = grammar::<A>().try_get_matches_from([format!("--{name}={value}")]);
    matches
        .and_then(|matches| A::from_arg_matches(&matches))
        .map_err(|error| {
            let text = error.render().to_string();
            let lines = text.lines().take_while(|line| !line.is_empty()).map(str::trim);
            let why = lines.collect::<Vec<_>>().join(" ");
            why.split_once(">'")
                .map_or(&*why, |(_, why)| why.trim_start_matches([':', ' ']))
                .to_owned()
        })
}

/// What a key means; `None` for one that is not among them.
pub(super) fn meaning(key: &str) -> Option<String> {
    let (grammar, name) = match key.strip_prefix(ROUTER) {
        Some(name) => (grammar::<RouterArgs>(), name),
        None => (grammar::<SettingArgs>(), key),
    };
    let flag = grammar.get_arguments().find(|arg| arg.get_long() == Some(name))?;
    Some(format!("{}.", flag.get_help()?))
}

pub(super) fn unknown(key: &str) -> CtlError {
    let live = Live::default().rows();
    let known = live
        .iter()
        .map(|(key, _)| key.as_str())
        .chain(DAEMON_KEYS.iter().map(|key| &**key));
    let meant = nearest(key, known).map(|meant| format!("; there is `{meant}`"));
    CtlError::new(
        exit::NOT_FOUND,
        format!("there is no setting `{key}`{}", meant.unwrap_or_default()),
    )
    .next("isxctl config show")
}

impl Live {
    pub(super) async fn ask(env: &Environment, client: &Client) -> Result<Self, CtlError> {
        Ok(Self {
            cluster: settings(client).await?,
            router: crate::link::current_map(env, client).await?.policy.router,
        })
    }

    /// Keys and values, as [`Live::with`] reads them back.
    pub(super) fn rows(&self) -> Vec<(String, String)> {
        let typed = |value: String| {
            if value == "off" {
                "0s".to_owned()
            } else {
                value.replace([' ', '%'], "")
            }
        };
        let cluster = self.cluster.rows().map(|(key, value)| (key.to_owned(), typed(value)));
        let router = self
            .router
            .rows()
            .map(|(key, value)| (format!("{ROUTER}{key}"), typed(value)));
        cluster.into_iter().chain(router).collect()
    }

    pub(super) fn with(&self, changes: &[(String, String)]) -> Result<Self, CtlError> {
        let mut this = self.clone();
        for (key, value) in changes {
            if DAEMON_KEYS.contains(&key.as_str()) {
                let text = format!(
                    "`{key}` is read when a node starts: set it in each isxd.toml, or as {}, and restart",
                    variable(key)
                );
                return Err(CtlError::new(exit::INVALID, text)
                    .next(command!("isxctl config explain {}", key))
                    .next("isxctl help node restart"));
            }
            meaning(key).ok_or_else(|| unknown(key))?;
            let set = match key.strip_prefix(ROUTER) {
                Some(name) => parse::<RouterArgs>(name, value).map(|args| this.router = args.over(this.router)),
                None => parse::<SettingArgs>(key, value).map(|args| this.cluster = args.over(&this.cluster)),
            };
            set.map_err(|why| CtlError::new(exit::INVALID, format!("`{key}` can't be `{value}`: {why}")))?;
        }
        let checked = isx_placement::settings::check_settings(&this.cluster).and_then(|()| this.router.check());
        checked.map_err(|why| CtlError::new(exit::INVALID, why))?;
        Ok(this)
    }

    /// As TOML, which [`read`] takes.
    pub(super) fn toml(&self) -> String {
        let line = |(key, value): &(String, String)| match value.parse::<u64>().is_ok() || value.parse::<bool>().is_ok()
        {
            true => format!("{key} = {value}\n"),
            false => format!("{key} = \"{value}\"\n"),
        };
        self.rows().iter().map(line).collect()
    }
}

/// The keys and values of a file of settings.
pub(super) fn read(path: &Path) -> Result<Vec<(String, String)>, CtlError> {
    fn flatten(prefix: &str, table: toml::Table, found: &mut Vec<(String, String)>) {
        for (key, value) in table {
            match value {
                toml::Value::Table(below) => flatten(&format!("{prefix}{key}."), below, found),
                toml::Value::String(text) => found.push((format!("{prefix}{key}"), text)),
                other => found.push((format!("{prefix}{key}"), other.to_string())),
            }
        }
    }
    let invalid = |why: &str| CtlError::new(exit::INVALID, format!("`{}` {why}", path.display()));
    let table: toml::Table = toml::from_str(&read_toml(path, TEXT_BYTES_MAX)?)
        .map_err(|error| invalid(&format!("is not TOML: {}", error.message())))?;
    if table.contains_key("node") || table.contains_key("tls") {
        return Err(
            invalid("is the configuration of a node").next(command!("isxd check-config --config {}", path.display()))
        );
    }
    let mut found = Vec::new();
    flatten("", table, &mut found);
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_is_read_back_as_it_is_shown() {
        let changes = [
            "heal-after=1h30m",
            "disk-limit=70",
            "protect-p99=15ms",
            "auto-split=false",
            "pace=fast",
            "router.retry=7ms",
        ];
        let changes = changes.map(|text| {
            text.split_once('=')
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .expect("a pair")
        });
        let changed = Live::default().with(&changes).expect("valid");
        assert!(
            changes.iter().all(|change| changed.rows().contains(change)),
            "{changed:?}"
        );
        assert_eq!(changed.with(&Live::default().rows()), Ok(Live::default()));
        let flags = grammar::<SettingArgs>().get_arguments().count() + grammar::<RouterArgs>().get_arguments().count();
        assert_eq!(flags, changed.rows().len(), "each flag has a row");
    }
}
