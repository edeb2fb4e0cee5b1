//! The erasures of this cluster and of those that it was restored from, one row each. None is ever removed, because any backup may be
//! restored.
use std::collections::BTreeMap;

use super::Directory;
use super::rows::put;
use crate::rows::State;
use isx_protocol::backup::BackupResponse;
use isx_protocol::codec::{self, CodecError};
use isx_protocol::erasure::{Erasure, PAGE_MAX};
use isx_protocol::request::Response;

pub(super) const TABLE: u8 = b'E';

#[derive(Debug, Default, PartialEq)]
pub(super) struct Erasures {
    /// In the order of their rows, so a reader can continue where it stopped.
    all: Vec<Erasure>,
    /// The place in `all` of each digest's last erasure.
    last: BTreeMap<u128, usize>,
}

impl Erasures {
    pub(super) fn load(&mut self, value: &[u8]) -> Result<(), CodecError> {
        codec::decode(value).map(|erasure| self.push(erasure))
    }

    fn push(&mut self, erasure: Erasure) {
        self.last.insert(erasure.digest, self.all.len());
        self.all.push(erasure);
    }

    /// Skips an erasure that an earlier one includes.
    pub(super) fn add(&mut self, erasure: &Erasure, state: &mut dyn State) {
        let known = self.last.get(&erasure.digest).map(|&at| &self.all[at]);
        if known.is_none_or(|known| known.kept_from < erasure.kept_from || known.wall_ms < erasure.wall_ms) {
            put(state, TABLE, &(self.all.len() as u64).to_be_bytes(), erasure);
            self.push(erasure.clone());
        }
    }
}

impl Directory {
    pub fn answer_erasures(&self, skip: u64) -> Response {
        let page = self.erasures.all.iter().skip(skip as usize).take(PAGE_MAX);
        BackupResponse::Erasures(page.cloned().collect()).into()
    }
}
