//! Copies an entry's writes to the shard's journal, and applies `Command::Journal`.
use super::{Applier, Entry};
use crate::command::Command;
use crate::journal::JournalCommand;
use crate::journal::row::Recorder;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::backup::BackupResponse;
use isx_protocol::request::Response;

/// Runs an entry's commands. The journal's own rows come last, so that they do not count towards the entry's limit.
pub(super) fn recording<T>(
    shard: &mut ShardState,
    entry: &Entry,
    rows: &mut dyn State,
    run: impl FnOnce(&mut ShardState, &mut dyn State) -> Result<T, StateError>,
) -> Result<T, StateError> {
    let applied = if shard.is_recording() {
        let (floors, mut recorder) = (shard.floors(), Recorder::over(rows));
        let applied = run(shard, &mut recorder)?;
        // A restored timer continues from the last recorded clock, which an empty `Due` advances.
        let is_due = |command| matches!(command, &Command::Due(_));
        let has_changed = floors != shard.floors() || entry.payload.commands.iter().any(is_due);
        let values = recorder.finish(shard, has_changed);
        shard.append_to_journal(values, rows);
        applied
    } else {
        run(shard, rows)?
    };
    shard.clean_journal(rows);
    Ok(applied)
}

impl Applier<'_, '_, '_> {
    pub(super) fn change_journal(&mut self, command: &JournalCommand) -> Response {
        self.refuse_if_sealed().unwrap_or_else(|| {
            let rows = self.shard.change_journal(command, self.rows);
            let range = self.shard.shard.range.clone();
            BackupResponse::Journaled { range, rows }.into()
        })
    }
}
