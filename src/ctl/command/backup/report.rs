//! Tells the cluster how a backup command ended, so that a failure in a timer becomes a finding.
use std::time::Duration;

use isx_protocol::backup::{BackupCommand, DirectoryStep, REPORT_BYTES_MAX};
use isx_state::backup::directory_step;

use crate::backup::{FAILURES, name_hash};
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::render::text::{now_ms, rfc3339};

/// Verifying and pruning need no cluster, so they do not wait long for one.
const REPORT_WITHIN: Duration = Duration::from_secs(2);

const TELL_EVERY: Duration = Duration::from_secs(5);

/// Does nothing if no cluster answers, or if the operator stopped the command.
pub(super) async fn report(env: &Environment, command: BackupCommand, destination: &str, ended: &Ended) {
    let error = ended.as_ref().err();
    let was_tried = error.is_none_or(|error| ![exit::CONSENT, exit::INTERRUPTED].contains(&error.exit));
    if env.global.dry_run || !was_tried {
        return;
    }
    if let (Some(name), Err(error)) = (&env.global.context, env.context(None))
        && command != BackupCommand::Create
    {
        return env.say_even_if_quiet(&format!(
            "warning: the result was not reported to {name}: {}",
            error.message
        ));
    }
    let step = DirectoryStep::Report {
        command,
        destination: name_hash(destination),
        error: error.map(|error| one_line(&error.message)),
    };
    _ = tokio::time::timeout(REPORT_WITHIN, env.notify_cluster(directory_step(step))).await;
}

/// The latest error of anything that this process keeps retrying, with its time.
pub(super) fn last_error() -> Option<String> {
    let latest = FAILURES
        .current(now_ms())
        .into_iter()
        .max_by_key(|failure| failure.last_ms)?;
    Some(one_line(&format!("{} (at {})", latest.error, rfc3339(latest.last_ms))))
}

/// Runs a collector or a standby, and keeps its cluster informed of its last error, from its first step to its exit.
pub(crate) async fn following(env: &Environment, command: impl Future<Output = Ended>) -> Ended {
    let tell = async |error| {
        let step = directory_step(DirectoryStep::FollowerFailed { error });
        tokio::time::timeout(REPORT_WITHIN, env.notify_cluster(step))
            .await
            .is_ok()
    };
    let telling = async {
        // An earlier run may have left an error.
        let mut told = Some(String::new());
        loop {
            tokio::time::sleep(TELL_EVERY).await;
            let error = last_error();
            if error != told && !env.global.dry_run && tell(error.clone()).await {
                told = error;
            }
        }
    };
    let ended = tokio::select! { ended = command => ended, never = telling => never };
    // A command that was refused or stopped says nothing about the one that should run.
    let is_fault =
        |error: &&CtlError| ![exit::CONSENT, exit::INTERRUPTED, exit::CONFLICT, exit::USAGE].contains(&error.exit);
    if let Some(error) = ended.as_ref().err().filter(is_fault).filter(|_| !env.global.dry_run) {
        FAILURES.failed("run", &error.message, now_ms() + 1);
        tell(last_error()).await;
    }
    ended
}

fn one_line(message: &str) -> String {
    let mut line = message.replace(|c: char| !c.is_ascii_graphic() && !c.is_alphanumeric(), " ");
    line.truncate(line.floor_char_boundary(REPORT_BYTES_MAX));
    line
}
