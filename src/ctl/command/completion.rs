//! Completions. The script for a shell calls this program back, which adds the names that the cluster has now.
use std::ffi::OsString;
use std::time::{Duration, SystemTime};

use clap::{Arg, Command, CommandFactory as _};
use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use clap_complete::env::{CompleteEnv, Shells};

use crate::command::Cli;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::advice::codes;
use crate::render::shell::quote;
use crate::{exit, journal};
use isx_client::context::Contexts;
use isx_client::{Client, ConnectOptions};

/// Set by the script, to the name of its shell.
const VARIABLE: &str = "COMPLETE";
/// Names are asked for anew after this time.
const FRESH_FOR: Duration = Duration::from_secs(30);
/// A key press waits no longer for a cluster.
const PATIENCE: Duration = Duration::from_millis(500);

pub(crate) fn script(env: &Environment, shell: clap_complete::Shell) -> Ended {
    let (shells, mut script) = (Shells::builtins(), Vec::new());
    let completer = shells.completer(&shell.to_string());
    let written =
        completer.map(|completer| completer.write_registration(VARIABLE, "isxctl", "isxctl", "isxctl", &mut script));
    written
        .and_then(Result::ok)
        .ok_or_else(|| CtlError::new(exit::UNEXPECTED, format!("there is no script for {shell}")))?;
    env.print_document(&String::from_utf8_lossy(&script))
}

/// Prints completions if a shell's script is the caller, and says whether it is.
pub(crate) fn answer(arguments: &[OsString]) -> bool {
    if arguments.get(1).is_none_or(|first| first != "--") {
        return false;
    }
    let words: Vec<String> = arguments
        .iter()
        .map(|word| word.to_string_lossy().into_owned())
        .collect();
    let typed = words
        .windows(2)
        .find(|pair| pair[0] == "--context")
        .map(|pair| pair[1].clone());
    let context = typed.or_else(|| std::env::var("ISX_CONTEXT").ok());
    let completer = CompleteEnv::with_factory(|| with_names(Cli::command(), &context)).var(VARIABLE);
    completer
        .try_complete(arguments, std::env::current_dir().ok().as_deref())
        .unwrap_or(true)
}

/// The kinds of names that an argument takes.
fn kinds_of(arg: &Arg) -> &'static [&'static str] {
    let value_name = arg
        .get_value_names()
        .and_then(|names| names.first())
        .map_or("", |name| name.as_str());
    match (arg.get_id().as_str(), value_name) {
        ("node" | "nodes" | "old" | "lose" | "drain", "NODE" | "NODES" | "OLD" | "NODE,NODE") | (_, "NODE") => {
            &["node"]
        }
        ("shard" | "left" | "right", _) => &["shard"],
        ("service", _) => &["service"],
        ("index", "INDEX") => &["index"],
        ("context", _) => &["context"],
        ("code" | "mute" | "unmute", _) => &["code"],
        ("object" | "about", _) => &["node", "shard", "service", "index", "code"],
        _ => &[],
    }
}

fn with_names(command: Command, context: &Option<String>) -> Command {
    let noun = command.get_name().to_owned();
    let command = command.mut_args(|arg| {
        // `explain` takes the code of an error.
        let (kinds, context) = (if noun == "explain" { &[] } else { kinds_of(&arg) }, context.clone());
        match kinds.is_empty() || !arg.get_action().takes_values() {
            true => arg,
            false => arg.add(ArgValueCandidates::new(move || candidates(kinds, context.as_deref()))),
        }
    });
    command.mut_subcommands(|below| match (noun.as_str(), below.get_name()) {
        ("context", "show" | "use" | "rm" | "refresh") => below.mut_args(|arg| match arg.get_id() == "name" {
            true => arg.add(ArgValueCandidates::new(|| candidates(&["context"], None))),
            false => arg,
        }),
        _ => with_names(below, context),
    })
}

fn candidates(kinds: &[&str], context: Option<&str>) -> Vec<CompletionCandidate> {
    let path = Contexts::path(|variable| std::env::var(variable).ok()).ok();
    let contexts = path.and_then(|path| Contexts::read(&path).ok()).unwrap_or_default();
    let mut lines: String = codes().iter().map(|(code, _)| format!("code {code}\n")).collect();
    lines.extend(contexts.contexts.keys().map(|name| format!("context {name}\n")));
    if kinds.iter().any(|kind| !["code", "context"].contains(kind)) {
        lines += &context
            .or(contexts.current.as_deref())
            .and_then(of_cluster)
            .unwrap_or_default();
    }
    let names = lines.lines().filter_map(|line| line.split_once(' '));
    // What a shell would have to quote is not offered: the names come from the network.
    let names = names.filter(|(kind, name)| kinds.contains(kind) && quote(name) == *name);
    names.map(|(_, name)| CompletionCandidate::new(name)).collect()
}

/// Lines of a kind and a name: fresh ones, or else the last that were known.
fn of_cluster(context: &str) -> Option<String> {
    let folder = journal::state_directory(|variable| std::env::var(variable).ok());
    let path = folder.join(format!("names-{:08x}", crc32c::crc32c(context.as_bytes())));
    let written = std::fs::metadata(&path).and_then(|file| file.modified()).ok();
    let cached = std::fs::read_to_string(&path).ok();
    if written
        .and_then(|at| SystemTime::now().duration_since(at).ok())
        .is_some_and(|age| age < FRESH_FOR)
    {
        return cached;
    }
    // Written also after a failure, so that a cluster that is down costs one wait and not one for each key.
    let names = ask(context).or(cached).unwrap_or_default();
    let _ = std::fs::create_dir_all(&folder).and_then(|()| std::fs::write(&path, &names));
    Some(names)
}

fn ask(context: &str) -> Option<String> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .ok()?;
    let options = ConnectOptions::from_context(Some(context)).ok()?;
    let client = runtime
        .block_on(async { tokio::time::timeout(PATIENCE, Client::connect(options)).await })
        .ok()?
        .ok()?;
    let map = client.cached_map();
    runtime.block_on(client.close());
    let nodes = map
        .nodes
        .iter()
        .filter(|node| node.membership != isx_protocol::shard_map::Membership::Gone);
    let mut lines: String = nodes.map(|node| format!("node {}\n", node.name)).collect();
    lines.extend(map.shards.iter().map(|shard| format!("shard {}\n", shard.id)));
    let kind = |name: &str| {
        if isx_protocol::schema::index::parts(name).is_some() {
            "index"
        } else {
            "service"
        }
    };
    lines.extend(
        map.services
            .iter()
            .map(|service| format!("{} {}\n", kind(&service.name), service.name)),
    );
    Some(lines)
}
