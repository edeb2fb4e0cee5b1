//! Tells the cluster how a backup command ended, so that a failure in a timer becomes a finding.
use std::time::Duration;

use isx_protocol::backup::{BackupCommand, DirectoryStep, REPORT_BYTES_MAX};
use isx_state::backup::directory_step;

use crate::backup::name_hash;
use crate::environment::{Ended, Environment};
use crate::exit;

/// Verifying and pruning need no cluster, so they do not wait long for one.
const REPORT_WITHIN: Duration = Duration::from_secs(2);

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

pub(super) fn one_line(message: &str) -> String {
    let mut line = message.replace(|c: char| !c.is_ascii_graphic() && !c.is_alphanumeric(), " ");
    line.truncate(line.floor_char_boundary(REPORT_BYTES_MAX));
    line
}
