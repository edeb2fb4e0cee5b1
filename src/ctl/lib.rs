//! `isxctl`: the operator's toolkit.
//!
//! Data on standard output, words on standard error; every command has a JSON form; exit codes are in [`exit`]. It uses the
//! client library and nothing else of isx, but for `dev` and `cluster init`, which write configurations and start
//! processes, and `simulate`, which calls the planner.
//!
//! Imports point one way: `command` has a file or a folder for each noun, with its arguments beside what it does. Commands use
//! `operation` (long ones), `link` (what a cluster is asked), `environment` (the way to a cluster and back to the operator),
//! `args`, `render` and `error`, each of which uses only those behind it.
mod args;
mod backup;
mod command;
pub mod dev;
mod environment;
pub mod error;
pub mod exit;
mod files;
mod job;
mod journal;
mod key_set;
mod link;
mod operation;
pub mod reference;
mod render;
mod roll_call;
mod screen;
mod signals;

use std::io::IsTerminal;
use std::time::{Duration, Instant};

use clap::ColorChoice;

use args::Danger;
pub use command::Cli;
use command::topics;
use environment::{Ended, Environment};
use error::{Committed, CtlError};
use render::json;
use render::table::Format;
use render::visible;
use screen::{Text, waiting};

use isx_protocol::settings::misspelt;

/// Reads the command line, does what it says, returns the exit code.
pub fn run() -> u8 {
    let arguments: Vec<std::ffi::OsString> = std::env::args_os().collect();
    if let Some(text) = topics::asked(&arguments) {
        let _ = screen::print(&text, Text::Words);
        return exit::OK;
    }
    if command::completion::answer(&arguments) {
        return exit::OK;
    }
    let cli = match Cli::read(&arguments) {
        Ok(cli) => cli,
        Err(error) => return usage(&error, &arguments),
    };
    let format = if cli.global.json {
        Format::Json
    } else {
        cli.global.output
    };
    if !format.is_json() {
        let names = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
        for told in names.filter_map(|name| misspelt(&name)) {
            screen::tell(&format!("warning: {told}\n"));
        }
    }
    set_style(&cli, format);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            screen::tell(&format!("error: cannot start: {error}\n"));
            return exit::UNEXPECTED;
        }
    };
    let ended = runtime.block_on(dispatch(cli, format));
    // Not waiting for a thread that may be reading a terminal.
    runtime.shutdown_background();
    match ended {
        Ok(code) => code,
        Err(error) => {
            report(&error, format);
            error.exit
        }
    }
}

fn set_style(cli: &Cli, format: Format) {
    let global = &cli.global;
    if format.is_table() {
        render::text::set_style(global.units, global.time);
    }
    let is_wanted = match global.color {
        ColorChoice::Auto => std::io::stdout().is_terminal() && !screen::is_plain(),
        choice => choice == ColorChoice::Always,
    };
    screen::set_look(screen::Look {
        is_coloured: is_wanted && format.is_table() && cli.command.has_verdicts(),
        is_still: global.quiet || global.color == ColorChoice::Never,
    });
}

fn report(error: &CtlError, format: Format) {
    screen::tell(&match format {
        Format::Json => json::pretty(&error.json()),
        Format::Jsonl => format!("{}\n", error.json()),
        Format::Yaml => render::yaml::from_json(&error.json().to_string()),
        _ => format!("{}\n", error.text()),
    });
}

/// A command line that can't be read, or a call for help.
fn usage(error: &clap::Error, arguments: &[std::ffi::OsString]) -> u8 {
    if !error.use_stderr() {
        screen::print_usage(error);
        return exit::OK;
    }
    // The format is not parsed where the rest is not; a program that asked for JSON gets it all the same.
    let words: Vec<&str> = arguments.iter().filter_map(|word| word.to_str()).collect();
    let named = |name: &str| {
        words
            .iter()
            .any(|word| *word == format!("-o{name}") || *word == format!("--output={name}"))
            || words
                .windows(2)
                .any(|pair| matches!(pair[0], "-o" | "--output") && pair[1] == name)
            || std::env::var("ISX_OUTPUT").is_ok_and(|value| value == name)
    };
    if !(words.contains(&"--json") || named("json") || named("jsonl")) {
        let has_unseen = |word: &std::ffi::OsString| word.to_string_lossy().chars().any(visible::is_unseen);
        match arguments.iter().any(has_unseen) {
            true => screen::tell(&command::uncoloured(error, arguments)),
            false => screen::print_usage(error),
        }
        return exit::USAGE;
    }
    let text = error.render().to_string();
    let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    let message = lines.next().unwrap_or_default().trim_start_matches("error: ");
    let mut error = CtlError::new(exit::USAGE, message);
    // It can't be read which request is meant, only that one is.
    if words.iter().any(|word| word.starts_with("--request-id")) {
        error = error.with_committed(Committed::Unknown);
    }
    error.causes = lines
        .filter(|line| !line.starts_with("For more"))
        .map(str::to_owned)
        .collect();
    let format = if named("jsonl") { Format::Jsonl } else { Format::Json };
    report(&error, format);
    exit::USAGE
}

async fn dispatch(cli: Cli, format: Format) -> Ended {
    let Cli { mut global, command } = cli;
    if global.stale && !command.takes_stale() {
        return Err(CtlError::new(exit::USAGE, command::STALE));
    }
    if command.is_live() && format.is_table() && std::io::stdout().is_terminal() {
        global.watch.get_or_insert(LIVE_EVERY);
    }
    let watch = global.watch;
    let mut env = Environment::new(global, format);
    env.global.typed = command.typed(&env.global)?;
    let Some(every) = watch else {
        let (danger, has_dry_run) = env.global.danger;
        if env.global.dry_run && !has_dry_run {
            let arguments = Vec::from_iter(std::env::args_os().map(|word| word.to_string_lossy().into_owned()));
            let (name, _) = command::name_of(&arguments).unwrap_or_default();
            return Err(CtlError::new(
                exit::USAGE,
                format!("`{name}` does not support --dry-run"),
            ));
        }
        let began = Instant::now();
        let ended = tokio::select! {
            ended = command::run(&env, command) => ended,
            never = waiting::show() => match never {},
        };
        waiting::over();
        env.explain_end(began);
        if ended.is_ok() {
            env.say_deferred_warnings();
            env.say_unused_flags();
        }
        if ended.is_ok() && danger > Danger::Read {
            env.say_if_dry();
        }
        return ended.map_err(|error| env.with_what_is_known(error));
    };
    if !command.is_watchable() {
        return Err(CtlError::new(exit::USAGE, command::WATCHABLE));
    }
    if !std::io::stdout().is_terminal() {
        env.global.output = Format::Jsonl;
    }
    tokio::select! {
        ended = repeat(&env, command, every.max(WATCH_MIN)) => ended,
        Some(code) = screen::keys::quit() => Ok(code),
    }
}

async fn repeat(env: &Environment, command: command::Command, every: Duration) -> Ended {
    loop {
        let began = Instant::now();
        if let Err(error) = command::run(env, command.clone()).await {
            // A wrong command line stays wrong; everything else may be over the next time.
            if error.exit == exit::USAGE {
                return Err(error);
            }
            match env.format() {
                Format::Jsonl | Format::Yaml => env.print_document(&format!("{}\n", error.json()))?,
                _ => env.print(&format!("{}\n", error.text()))?,
            };
        }
        env.disconnect().await;
        if env.is_closed.get() {
            return Ok(exit::OK);
        }
        tokio::time::sleep(every.saturating_sub(began.elapsed())).await;
    }
}

/// How often a live table is drawn anew.
const LIVE_EVERY: Duration = Duration::from_secs(2);

/// Looking more often than this shows nothing new.
const WATCH_MIN: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests;
