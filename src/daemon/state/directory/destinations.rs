//! What ties this cluster to its backups: the destinations that it has used, the clusters that it was restored from, and its successor.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::rows::put;
use crate::backup::retirement::check_successor;
use crate::rows::State;
use isx_protocol::backup::BackupCommand;
use isx_protocol::error::WireError;

pub(super) const TABLE: u8 = b'D';
/// Beyond these bounds, the oldest is forgotten.
const DESTINATIONS_MAX: usize = 64;
const IDS_MAX: usize = 64;
const ANCESTORS_MAX: usize = 64;

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Destinations {
    /// The one that was used last is at the end.
    all: Vec<Destination>,
    /// The newest is at the end.
    pub(super) ancestors: Vec<String>,
    /// The promoted standby that has retired this cluster.
    pub(super) successor: Option<String>,
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
struct Destination {
    /// A hash of its name.
    name: u64,
    /// Hosts can use one path for their own disks, and disks can take turns at one mount point.
    ids: Vec<String>,
    /// The commands whose latest run failed, with its time and its error.
    failures: BTreeMap<BackupCommand, (u64, String)>,
}

fn keep_last<T>(list: &mut Vec<T>, most: usize) {
    list.drain(..list.len().saturating_sub(most));
}

impl Destinations {
    pub(super) fn ids(&self) -> BTreeMap<u64, Vec<String>> {
        let known = self.all.iter().filter(|destination| !destination.ids.is_empty());
        known
            .map(|destination| (destination.name, destination.ids.clone()))
            .collect()
    }

    pub(super) fn failures(&self) -> impl Iterator<Item = (&BackupCommand, &(u64, String))> {
        self.all.iter().flat_map(|destination| &destination.failures)
    }

    fn edit(&mut self, name: u64, state: &mut dyn State, change: impl FnOnce(&mut Destination)) {
        let known = self.all.extract_if(.., |destination| destination.name == name).next();
        let mut destination = known.unwrap_or(Destination {
            name,
            ..Destination::default()
        });
        change(&mut destination);
        if !destination.ids.is_empty() || !destination.failures.is_empty() {
            self.all.push(destination);
        }
        if self.all.len() > DESTINATIONS_MAX {
            let mistyped = self.all.iter().position(|destination| destination.ids.is_empty());
            self.all.remove(mistyped.unwrap_or(0));
        }
        put(state, TABLE, b"", self);
    }

    pub(super) fn add(&mut self, name: u64, id: &String, state: &mut dyn State) {
        self.edit(name, state, |destination| {
            if !destination.ids.contains(id) {
                destination.ids.push(id.clone());
                keep_last(&mut destination.ids, IDS_MAX);
            }
        });
    }

    pub(super) fn forget(&mut self, name: u64, state: &mut dyn State) {
        self.edit(name, state, |destination| *destination = Destination::default());
    }

    pub(super) fn forget_failures(&mut self, state: &mut dyn State) {
        self.all.retain_mut(|destination| {
            destination.failures.clear();
            !destination.ids.is_empty()
        });
        put(state, TABLE, b"", self);
    }

    /// Records how a command ended. `failure` has its time and its error.
    pub(super) fn report(
        &mut self,
        command: BackupCommand,
        name: u64,
        failure: Option<(u64, String)>,
        state: &mut dyn State,
    ) {
        match (command, &failure) {
            // A name that has never worked was probably mistyped, and nothing else would clear its failure.
            (BackupCommand::Create, None) => self.all.retain(|destination| !destination.ids.is_empty()),
            (BackupCommand::Create, Some(_)) => {}
            // Verifying or pruning the backups of others says nothing about this cluster.
            _ if !self.ids().contains_key(&name) => return,
            _ => {}
        }
        self.edit(name, state, |destination| match failure {
            Some(failure) => drop(destination.failures.insert(command, failure)),
            None => drop(destination.failures.remove(&command)),
        });
    }

    /// Retires the cluster for this successor, or ends that. Both are refused if it is retired for another.
    pub(super) fn set_retired(
        &mut self,
        successor: &str,
        is_retired: bool,
        state: &mut dyn State,
    ) -> Result<(), WireError> {
        check_successor(self.successor.as_ref(), successor)?;
        self.successor = is_retired.then(|| successor.to_owned());
        put(state, TABLE, b"", self);
        Ok(())
    }

    pub(super) fn set_ancestors(&mut self, clusters: &[String], state: &mut dyn State) {
        self.ancestors = clusters.to_vec();
        keep_last(&mut self.ancestors, ANCESTORS_MAX);
        put(state, TABLE, b"", self);
    }
}
