//! Reads a shard's journal for the collector.
use super::{JournalCommand, cursor_of, row};
use crate::knobs;
use crate::rows::{State, StateError};
use crate::shard::ShardState;
use isx_protocol::generation;
use isx_protocol::journal::{Gap, Page, Read, Run, Segment, row_key};

/// What a row or a page counts towards an answer's size, beyond its bytes.
const OVERHEAD: usize = 200;
/// A trim is a log entry, so fewer rows wait for a round whose number is a multiple of [`TRIM_EVERY`].
const TRIM_ROWS_MIN: u64 = 64;
const TRIM_EVERY: u64 = 8;

fn gap(shard: &ShardState, read: &Read) -> Option<Gap> {
    match shard.journal().filter(|own| own.stamp.journal >= read.journal) {
        None => (shard.history != generation::origin(shard.history)).then_some(Gap::LateStart),
        Some(own) if own.stamp.journal > read.journal || own.stamp.is_end() => Some(Gap::Ended),
        Some(own) if !own.is_complete => Some(Gap::LateStart),
        Some(own) => (own.uploaded > read.uploaded).then_some(Gap::Trimmed),
    }
}

fn segments(shard: &ShardState) -> &[Segment] {
    shard.journal().map_or(&[], |journal| &journal.segments)
}

/// Whether the shard has neither rows nor a gap to report.
pub fn is_idle(shard: &ShardState, read: &Read) -> bool {
    segments(shard).is_empty() && gap(shard, read).is_none()
}

/// Adds the bytes that it reads to `spent`, and returns no further rows once that has reached the size of an answer.
pub fn page(shard: &ShardState, read: &Read, spent: &mut usize, rows: &dyn State) -> Result<Page, StateError> {
    let mut page = Page {
        shard: shard.shard.id,
        epoch: shard.shard.epoch,
        range: shard.shard.range.clone(),
        gap: gap(shard, read),
        runs: Vec::new(),
        unread: None,
    };
    let is_wanted = |segment: &&Segment| !segment.is_obsolete && page.gap.is_none();
    for segment in segments(shard).iter().filter(is_wanted) {
        let first = cursor_of(&read.cursors, &segment.start).map_or(0, |cursor| cursor.read);
        let mut run = Run {
            start: segment.start.clone(),
            first: first.max(segment.first),
            rows: Vec::new(),
        };
        for number in run.first..segment.end {
            let missing = || StateError::Malformed(format!("{} lacks journal row {number}", shard.shard.id));
            let value = rows.get(&row_key(&segment.start, number))?.ok_or_else(missing)?;
            let fits = read.wants_rows && *spent < knobs::journal_page_bytes();
            *spent += value.len() + OVERHEAD;
            if !fits {
                let stamp = row::stamp_of(&value).ok_or_else(missing)?;
                page.unread = Some(page.unread.map_or(stamp, |lowest| lowest.min(stamp)));
                break;
            }
            run.rows.push(value);
        }
        page.runs.push(run);
    }
    let positions = page.runs.iter().map(|run| &run.start).chain([&page.range.end]);
    *spent += positions.map(|start| 2 * start.0.len() + OVERHEAD).sum::<usize>();
    Ok(page)
}

/// The trim that is due after this read.
pub fn trim(shard: &ShardState, read: &Read) -> Option<JournalCommand> {
    let (mut cursors, mut removable) = (Vec::new(), 0);
    for segment in segments(shard) {
        if segment.is_obsolete {
            removable += TRIM_ROWS_MIN;
        } else if let Some(cursor) = cursor_of(&read.cursors, &segment.start) {
            removable += cursor.uploaded.min(segment.end).saturating_sub(segment.first);
            cursors.push(cursor.clone());
        }
    }
    cursors.sort_by(|a, b| a.start.cmp(&b.start));
    let is_due = removable >= TRIM_ROWS_MIN || removable > 0 && read.round.is_multiple_of(TRIM_EVERY);
    is_due.then_some(JournalCommand::Trim {
        journal: read.journal,
        uploaded: read.uploaded,
        cursors,
    })
}
