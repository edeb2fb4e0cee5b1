//! Following changes as they happen.
use std::io::IsTerminal;

use clap::Args;
use serde_json::json;
use tokio::time::timeout;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::json;
use crate::render::shell::command;
use crate::render::table::Format;
use crate::render::text::timestamp;
use crate::render::{timeline, visible};
use crate::screen::tell;
use isx_client::{Scope, VersionEvent, Watch};
use isx_protocol::change::Change;
use isx_protocol::history::VersionChange;
use isx_protocol::history::json::{Object, with_previous};

/// What to follow.
#[derive(Debug, Clone, Args)]
#[group(id = "scope", required = true, multiple = true)]
pub struct WatchArgs {
    /// Key of the entity to watch
    #[arg(group = "scope", conflicts_with_all = ["prefix", "all"])]
    pub key: Option<String>,
    /// Watch keys with this prefix
    #[arg(long, group = "scope", value_name = "P", conflicts_with = "all")]
    pub prefix: Option<String>,
    /// Watch all entities of the service
    #[arg(long, group = "scope")]
    pub all: bool,
    /// Resume from the last `token` that an earlier watch printed
    #[arg(long, group = "scope", value_name = "TOKEN")]
    pub resume: Option<String>,
    /// Print every entity written so far, then stream changes
    #[arg(long, conflicts_with = "resume")]
    pub from_start: bool,
    /// Include the document if the change is still the entity's latest
    #[arg(long)]
    pub documents: bool,
    /// Print every retained version with its new and its old document, and mark any gap
    #[arg(long)]
    pub old: bool,
    /// Exit after this many changes
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
}

pub(crate) async fn run(env: &Environment, service: &str, args: WatchArgs) -> Ended {
    let client = env.connect().await?;
    let scope = match (args.key, args.prefix) {
        (Some(key), _) => Some(Scope::Key(key)),
        (None, Some(prefix)) => Some(Scope::Prefix(prefix)),
        (None, None) if args.all => Some(Scope::All),
        (None, None) => None,
    };
    let mut watch = match (scope, &args.resume) {
        (Some(scope), None) => client.watch(service, &scope),
        (Some(scope), Some(token)) => client.watch(service, &scope).resume(token)?,
        (None, Some(token)) => client.resume_watch(token)?,
        (None, None) => return Err(CtlError::new(exit::USAGE, "what to watch: a KEY, --prefix P or --all")),
    };
    if watch.service() != service {
        let of = watch.service();
        let error = CtlError::new(exit::USAGE, format!("the token is of {of}, not of {service}"));
        let token = args.resume.as_deref().unwrap_or_default();
        return Err(error.next(command!("isxctl entity {} watch --resume {}", of, token)));
    }
    if args.from_start {
        watch = watch.from_start();
    }
    if args.documents {
        watch = watch.documents();
    }
    if args.old {
        watch = watch.versions();
    }
    // A cluster that does not answer at all is told as such; once it has begun, a watch outlives everything.
    match timeout(env.global.timeout, watch.begin()).await {
        Ok(begun) => begun?,
        Err(_) => {
            let text = format!("no place to begin was learnt within {:?}", env.global.timeout);
            return Err(CtlError::new(exit::UNREACHABLE, text).next("isxctl status"));
        }
    }
    let ended = follow(env, &mut watch, args.limit, args.from_start, args.old).await;
    client.close().await;
    ended
}

async fn follow(env: &Environment, watch: &mut Watch, limit: Option<u64>, from_start: bool, with_old: bool) -> Ended {
    let service = watch.service().to_owned();
    let is_terminal = std::io::stdout().is_terminal();
    let mut interrupted = std::pin::pin!(tokio::signal::ctrl_c());
    let (mut told, mut resynced, mut trouble) = (0, 0, None);
    loop {
        if limit.is_some_and(|limit| told >= limit) {
            return Ok(exit::OK);
        }
        let event = tokio::select! {
            event = watch.next_version() => event?,
            _ = &mut interrupted => {
                let again = env.again(&["--all", "--resume="], &["--resume", &watch.token().to_string()]);
                tell(&format!("interrupted; go on:  {}\n", env.here(&again)));
                return Ok(exit::INTERRUPTED);
            }
        };
        let (item, is_last) = match event {
            VersionEvent::Changed { change, is_last, .. } => (change, is_last),
            VersionEvent::Trouble(text) => {
                // The same trouble again and again is told once.
                if trouble.as_ref() != Some(&text) {
                    tell(&format!("waiting: {text}\n"));
                }
                trouble = Some(text);
                continue;
            }
            _ => continue,
        };
        let (change, after_gap) = (&item.change, item.after_gap);
        trouble = None;
        told += 1;
        resynced += u64::from(after_gap);
        if is_last && resynced > 0 {
            if with_old && !from_start {
                tell(&format!(
                    "gap: versions may be missing before {}\n",
                    crate::render::text::counted(resynced as usize, "change")
                ));
            } else if !from_start {
                tell(&format!(
                    "resynchronised: {resynced} entities read anew; changes between may be missing\n"
                ));
            }
            resynced = 0;
        }
        let token = is_last.then(|| watch.token());
        let text = match env.format() {
            Format::Name => format!("{}\n", visible::plain(&change.key)),
            Format::Plain => plain(change),
            Format::Table | Format::Wide if is_terminal && with_old => version_lines(&service, &item),
            Format::Table | Format::Wide if is_terminal => line(&service, change),
            _ => json_line(&service, &item, token.as_deref()),
        };
        env.print_document(&text)?;
        if env.is_closed.get() {
            return Ok(exit::OK);
        }
    }
}

fn plain(change: &Change) -> String {
    let what = if change.deleted { "deleted" } else { "changed" };
    let time = timestamp(change.updated_ms);
    let key = visible::plain_cell(Some(&change.key));
    format!("{key}\t{}\t{what}\t{time}\n", change.version)
}

fn line(service: &str, change: &Change) -> String {
    let what = if change.deleted { "   deleted" } else { "" };
    let cause = change
        .cause
        .as_ref()
        .map_or_else(|| "-".to_owned(), ToString::to_string);
    let time = timestamp(change.updated_ms);
    let document = change.document.as_ref().map_or_else(String::new, |document| {
        format!("   {}", String::from_utf8_lossy(&json::compact(document)))
    });
    format!(
        "{time}   {service}/{}   v{}{what}   by {cause}{document}\n",
        change.key, change.version
    )
}

/// A version with the fields that it has changed, or with its document if its predecessor is unknown.
fn version_lines(service: &str, item: &VersionChange) -> String {
    let gap = if item.after_gap {
        "   earlier versions are missing\n"
    } else {
        ""
    };
    let Some(previous) = &item.previous else {
        return line(service, &item.change) + gap;
    };
    let changes = timeline::changes(previous.document.as_deref(), item.change.document.as_deref(), false);
    let heading = Change {
        document: None,
        ..item.change.clone()
    };
    line(service, &heading)
        + gap
        + &String::from_iter(changes.iter().map(|line| format!("   {}\n", visible::cell(line))))
}

/// Put together as text where there is a document: its numbers stay spelt as they were put.
fn json_line(service: &str, item: &VersionChange, token: Option<&str>) -> String {
    let change = &item.change;
    let mut object = json!({
        "schema": "isx.change/1", "service": service, "key": change.key, "version": change.version,
        "deleted": change.deleted, "updated": isx_protocol::units::instant_text(change.updated_ms),
    });
    if let Some(cause) = &change.cause {
        object["cause"] = cause_json(cause);
    }
    if item.after_gap {
        object["afterGap"] = true.into();
    }
    if let Some(token) = token {
        object["token"] = token.into();
    }
    let line = with_previous(Object::new(&object), item).optional("document", change.document.as_ref());
    String::from_utf8_lossy(&json::compact(line.finish().as_bytes())).into_owned() + "\n"
}

/// What made a version, for programs.
pub(crate) fn cause_json(cause: &isx_protocol::change::Cause) -> serde_json::Value {
    use isx_protocol::change::Cause;
    match cause {
        Cause::Request(id) => json!({"request": id.to_string()}),
        Cause::Message { from, number } => json!({"message": {"from": from, "number": number}}),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use isx_protocol::change::Cause;
    use isx_protocol::id::RequestId;
    use serde_json::json;

    #[test]
    fn a_change_is_a_line_of_json_whatever_is_in_it() {
        let mut change = Change {
            key: "c-1".into(),
            version: 7,
            deleted: false,
            updated_ms: 0,
            cause: Some(Cause::Request(RequestId(5))),
            document: Some("{\n \"n\": 1.10,\n \"o\": {}}".into()),
        };
        let text = json_line("campaign", &VersionChange::new(change.clone(), true), Some("w-abc"));
        assert!(text.ends_with(",\"document\":{\"n\":1.10,\"o\":{}}}\n"), "{text}");
        assert_eq!(text.lines().count(), 1);
        let value: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!((&value["token"], &value["afterGap"]), (&json!("w-abc"), &json!(true)));
        change.cause = Some(Cause::Message {
            from: "profile/p-1".into(),
            number: 4,
        });
        change.document = None;
        let text = json_line("campaign", &VersionChange::new(change, false), None);
        let value: serde_json::Value = serde_json::from_str(&text).expect("JSON");
        assert_eq!(value["cause"], json!({"message": {"from": "profile/p-1", "number": 4}}));
        assert!(value.get("token").is_none() && value.get("document").is_none());
    }
}
