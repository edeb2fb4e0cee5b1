//! Consent to deletes in commands that are otherwise harmless.
use std::io::IsTerminal as _;

use crate::environment::Environment;
use crate::error::CtlError;
use crate::render::text::counted;
use isx_protocol::activity::Body;
use isx_protocol::commit::Part;
use isx_protocol::request::Change;

/// The entities that a change deletes, directly or by a message.
pub(crate) fn count_deletes(change: &Change) -> usize {
    let sent = |receivers: usize, body: &Body| if matches!(body, Body::Delete) { receivers } else { 0 };
    let of_part = |part: &Part| {
        if let Part::Send { to, body } = part {
            sent(to.len(), body)
        } else {
            0
        }
    };
    usize::from(change.deletes())
        + match change {
            Change::Send { to, body } => sent(to.len(), body),
            Change::Commit(commit) => commit.parts().iter().map(of_part).sum(),
            _ => 0,
        }
}

/// Release 0.1.0 never asks here, so a script on an unprotected context must keep working without `--yes`.
pub(crate) fn confirm_deletes(env: &Environment, count: usize) -> Result<(), CtlError> {
    let what = format!("this makes {}", counted(count, "delete"));
    let can_ask = !env.global.no_input && std::io::stdin().is_terminal() && std::io::stderr().is_terminal();
    match count {
        0 => {}
        _ if can_ask || env.global.yes || env.protected()?.is_some() => env.consent(&what)?,
        _ => env.say(&format!("note: {what}")),
    }
    Ok(())
}
