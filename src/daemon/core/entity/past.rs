//! What an entity remembers of the versions before its current one: a few lines each, for history queries.
//!
//! It lies in the head row: a row of its own for each version would cost another row in every checkpoint.
use super::head::{Head, Remembered};
use crate::knobs;
use crate::slips::{Slip, slips};
use isx_protocol::change::{How, Version};
use isx_protocol::id::RequestId;

/// The current version, as it will be remembered.
pub fn current(head: &Head) -> Version {
    Version {
        version: head.version,
        updated_ms: head.updated_ms,
        how: head.how.clone(),
        bytes: head.document.len() as u32,
        request: made_by(head),
    }
}

/// The request that made the current version. One that only sent messages may be remembered with the same version, later.
pub fn made_by(head: &Head) -> Option<RequestId> {
    if matches!(head.how, How::Message { .. }) {
        return None;
    }
    let made = head
        .requests
        .iter()
        .find(|known| makes(known, head.version) || slips(Slip::HistoryNamesAnotherRequest));
    made.map(|known| known.id)
}

/// Whether a remembered request made this version.
pub fn makes(known: &Remembered, version: u64) -> bool {
    known.refused.is_none() && known.version == version
}

/// Adds the current version to the past, and forgets the oldest beyond the bound.
pub fn keep_current(head: &mut Head) {
    let kept = head.past.len() + 1 + usize::from(slips(Slip::HistoryLosesAVersion));
    if kept >= knobs::head_versions_max() && !head.past.is_empty() {
        head.past.remove(0);
    }
    head.past.push(current(head));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HEAD_VERSIONS_MAX;

    #[test]
    fn the_latest_are_remembered_within_a_bound() {
        let mut head = Head::default();
        for n in 1..=100 {
            head.version = n;
            keep_current(&mut head);
            let kept = (HEAD_VERSIONS_MAX as u64 - 1).min(n);
            assert!(head.past.iter().map(|past| past.version).eq(n - kept + 1..=n));
        }
    }
}
