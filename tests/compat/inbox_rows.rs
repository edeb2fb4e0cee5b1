//! Reads from the rows what a worker or a leader would put into a command. Only the recorder uses it.
use isx_protocol::codec;
use isx_protocol::id::RequestId;
use isx_protocol::inbox::{InboxMessage, InboxWrite};
use isx_protocol::key::{Position, RowKind, row_key};
use isx_protocol::request::Change;
use isx_protocol::workflow::JournalCursor;
use isx_state::command::Command;
use isx_state::entity::handlers::Kind;
use isx_state::entity::handlers::workflow::Stage;
use isx_state::entity::handlers::workflow::journal::Journal;
use isx_state::entity::timers::schedule::NamedTimer;
use isx_state::entity::timers::timer::Timer;

use super::log::Rows;

/// Replaces the id of each result, which is a place in the inbox, with the id of the message at that place.
pub fn resolve_message_ids(command: &mut Command, rows: &Rows) {
    let Command::Write(command) = command else { return };
    let write = &mut command.write;
    let Change::Inbox(change) = &mut write.change else {
        return;
    };
    let (InboxWrite::Results { results, .. } | InboxWrite::EarlyResults { results, .. }) = &mut **change else {
        return;
    };
    let entity = Position::new(&write.service, &write.key);
    let messages = rows
        .all
        .range(row_key(&entity, RowKind::Queued, b"m")..row_key(&entity, RowKind::Queued, b"n"));
    for result in results {
        let (_, row) = messages
            .clone()
            .nth(result.id.0 as usize)
            .expect("the inbox has the message");
        let (message, _): (InboxMessage, Kind) = codec::decode(row).expect("a message");
        result.id = message.id;
    }
}

/// The checksum by which a tick names its timer, or `None` if the timer does not follow the wall clock.
pub fn timer_checksum(due: &Timer, rows: &Rows) -> Option<u32> {
    let name = due.what.strip_prefix(&[4])?;
    let row = &rows.all[&row_key(&due.entity, RowKind::Queued, b"t")];
    let all: Vec<NamedTimer> = codec::decode(row).expect("named timers");
    let named = all.iter().find(|named| named.timer.name.as_bytes() == name)?;
    Some(crc32c(&codec::encode(named)))
}

/// The end of a run's journal, and the run's id. The id is private, so this decodes the beginning of the row.
pub fn run(run: &Position, rows: &Rows) -> (JournalCursor, RequestId) {
    let row = &rows.all[&row_key(run, RowKind::Queued, b"w")];
    let beginning = |length| codec::decode::<(Journal, Option<(Stage, RequestId)>)>(&row[..length]).ok();
    let (journal, run) = (0..row.len()).find_map(beginning).expect("a run");
    (journal.end, run.expect("a run").1)
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    !bytes
        .iter()
        .fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), shift))
}
