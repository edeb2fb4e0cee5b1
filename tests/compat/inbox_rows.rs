//! Reads from the rows what a worker or a leader would put into a command. Only the recorder uses it.
//!
//! The types of these rows are private, so this file declares their layout again.
use isx::daemon::core::command::Command;
use isx::daemon::core::entity::message::Letter;
use isx::daemon::core::entity::timer::Timer;
use isx::protocol::codec;
use isx::protocol::inbox::{InboxMessage, InboxWrite};
use isx::protocol::key::{Position, RowKind, row_key};
use isx::protocol::request::Change;
use isx::protocol::timer;
use serde::{Deserialize, Serialize};

use super::log::Rows;

#[derive(Serialize, Deserialize)]
enum MessageKind {
    Handled(bool),
    Callback,
    Declarative(Letter),
}

#[derive(Serialize, Deserialize)]
enum TimerStage {
    Unscheduled(u64),
    Due(u64),
    Fired,
}

/// Replaces the id of each result, which is a place in the inbox, with the id of the message at that place.
pub fn resolve_message_ids(command: &mut Command, rows: &Rows) {
    let Command::Write(write) = command else { return };
    let Change::Inbox(change) = &mut write.change else {
        return;
    };
    let InboxWrite::Results { results, .. } = &mut **change else {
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
        let (message, _): (InboxMessage, MessageKind) = codec::decode(row).expect("a message");
        result.id = message.id;
    }
}

/// The checksum by which a tick names its timer, or `None` if the timer does not follow the wall clock.
pub fn timer_checksum(due: &Timer, rows: &Rows) -> Option<u32> {
    let name = due.what.strip_prefix(&[4])?;
    let row = &rows.all[&row_key(&due.entity, RowKind::Queued, b"t")];
    let all: Vec<(timer::Timer, TimerStage, bool)> = codec::decode(row).expect("named timers");
    let named = all.iter().find(|(timer, ..)| timer.name.as_bytes() == name)?;
    Some(crc32c(&codec::encode(named)))
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
    !bytes
        .iter()
        .fold(!0, |crc, &byte| (0..8).fold(crc ^ u32::from(byte), shift))
}
