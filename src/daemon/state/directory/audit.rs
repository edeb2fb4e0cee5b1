//! The audit trail in the directory: the latest entries of all nodes, on every replica.
use std::collections::BTreeMap;

use super::rows::{put, remove};
use crate::rows::State;
use isx_protocol::audit::{AUDIT_DELETES_KEPT, DELETES};
use isx_protocol::audit::{AUDIT_KEPT, AUDIT_REFUSED_KEPT, AUDIT_REPORT_MAX, AuditEntry};
use isx_protocol::codec;

/// Names an entry: time, node, and the node's count.
type Name = (u64, u64, u64);

/// The latest entries.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Audit {
    entries: BTreeMap<Name, AuditEntry>,
}

impl Audit {
    /// Takes in a row as it is read at the start.
    pub fn load(&mut self, value: &[u8]) -> Result<(), codec::CodecError> {
        let entry: AuditEntry = codec::decode(value)?;
        self.entries.insert(name(&entry), entry);
        Ok(())
    }

    /// All entries, oldest first.
    pub(super) fn entries(&self) -> impl Iterator<Item = &AuditEntry> {
        self.entries.values()
    }

    /// The latest `limit` entries, oldest first.
    pub fn latest(&self, limit: usize) -> Vec<AuditEntry> {
        let skipped = self.entries.len().saturating_sub(limit);
        self.entries.values().skip(skipped).cloned().collect()
    }

    /// Takes in a node's report. The same report twice changes nothing.
    pub fn add(&mut self, entries: &[AuditEntry], state: &mut dyn State) {
        for entry in entries.iter().take(AUDIT_REPORT_MAX) {
            let entry = entry.clone().bounded();
            let name = name(&entry);
            put(state, b'a', &key(name), &entry);
            self.entries.insert(name, entry);
        }
        let is_refused = |entry: &AuditEntry| entry.error.is_some();
        let refused = self.entries.values().filter(|entry| is_refused(entry)).count();
        for _ in AUDIT_REFUSED_KEPT..refused {
            let oldest = self.entries.iter().find(|(_, entry)| is_refused(entry));
            self.forget(oldest.map(|(name, _)| *name), state);
        }
        // Only nodes at feature level 2 report these.
        let deletes = self.entries.iter().rev().filter(|(_, entry)| entry.call == DELETES);
        for name in Vec::from_iter(deletes.skip(AUDIT_DELETES_KEPT).map(|(name, _)| *name)) {
            self.forget(Some(name), state);
        }
        while self.entries.len() > AUDIT_KEPT {
            self.forget(self.entries.keys().next().copied(), state);
        }
    }

    fn forget(&mut self, name: Option<Name>, state: &mut dyn State) {
        if let Some(name) = name {
            self.entries.remove(&name);
            remove(state, b'a', &key(name));
        }
    }
}

fn name(entry: &AuditEntry) -> Name {
    (entry.wall_ms, entry.node.0, entry.number)
}

fn key((wall_ms, node, number): Name) -> Vec<u8> {
    [wall_ms, node, number].map(u64::to_be_bytes).concat()
}
