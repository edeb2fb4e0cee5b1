//! What an entity remembers of the versions before its current one: a few lines each, for history queries.
//!
//! It lies in the head row: a row of its own for each version would cost another row in every checkpoint.
use super::head::{Head, Remembered};
use crate::knobs;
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
    let made = head.requests.iter().find(|known| makes(known, head.version));
    made.map(|known| known.id)
}

/// Whether a remembered request made this version.
pub fn makes(known: &Remembered, version: u64) -> bool {
    known.refused.is_none() && known.version == version
}

/// Adds the current version to the past, and forgets the oldest beyond the bound.
pub fn keep_current(head: &mut Head) {
    let kept = head.past.len() + 1;
    if kept >= knobs::head_versions_max() && !head.past.is_empty() {
        head.past.remove(0);
    }
    head.past.push(current(head));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HEAD_VERSIONS_MAX;

    fn version(n: u64) -> Version {
        let how = match n % 5 {
            0 => How::Message {
                from: "profile/p-1".into(),
                number: n,
            },
            1 => How::Delete,
            _ => How::Put,
        };
        Version {
            version: n,
            updated_ms: 1_700_000_000_000 + n,
            how,
            bytes: 100,
            request: (!n.is_multiple_of(5)).then(|| RequestId(u128::MAX - u128::from(n))),
        }
    }

    #[test]
    fn the_latest_are_remembered_within_a_bound() {
        let mut head = Head {
            document: vec![0; 100].into(),
            ..Head::default()
        };
        for n in 1..=100 {
            let made = version(n);
            (head.version, head.updated_ms, head.how) = (n, made.updated_ms, made.how);
            head.requests = Vec::from_iter(made.request.map(|id| Remembered {
                id,
                digest: 0,
                version: n,
                refused: None,
                sent: false,
                wall_ms: 0,
                shard_time_ms: 0,
            }));
            keep_current(&mut head);
            let kept = (HEAD_VERSIONS_MAX as u64 - 1).min(n);
            let expected: Vec<Version> = (n - kept + 1..=n).map(version).collect();
            let stored = crate::entity::document::packing::decode_head(b"", &head.encode());
            assert_eq!(stored.map(|head| head.past), Ok(expected));
        }
        let bytes = head.encode().len() - head.document.len();
        assert!(bytes < 40 * HEAD_VERSIONS_MAX, "{bytes} bytes");
    }
}
