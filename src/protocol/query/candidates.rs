//! The best matches found so far: never more than one page.
use std::collections::BTreeMap;

use crate::request::ListItem;

/// What an item adds to an answer beside its key and document. Unit: bytes.
const ITEM_BYTES: usize = 80;

pub(super) struct Candidates {
    by_rank: BTreeMap<Vec<u8>, ListItem>,
    bytes: usize,
    limit: usize,
    bytes_max: usize,
    backward: bool,
    /// The cut where the page starts.
    start: Option<Vec<u8>>,
    /// The cut before the best match that did not fit.
    end: Option<Vec<u8>>,
}

impl Candidates {
    pub(super) fn new(start: Option<Vec<u8>>, backward: bool, limit: usize, bytes_max: usize) -> Self {
        Self {
            by_rank: BTreeMap::new(),
            bytes: 0,
            limit,
            bytes_max,
            backward,
            start,
            end: None,
        }
    }

    fn precedes(&self, rank: &[u8], cut: &[u8]) -> bool {
        (rank < cut) != self.backward
    }

    fn worst(&self) -> Option<(&Vec<u8>, &ListItem)> {
        if self.backward {
            self.by_rank.first_key_value()
        } else {
            self.by_rank.last_key_value()
        }
    }

    pub(super) fn add(&mut self, rank: Vec<u8>, item: ListItem) {
        if self.start.as_ref().is_some_and(|start| self.precedes(&rank, start))
            || self.end.as_ref().is_some_and(|end| !self.precedes(&rank, end))
        {
            return;
        }
        self.bytes += size(&item);
        self.by_rank.insert(rank, item);
        while let Some((rank, item)) = self.worst()
            && (self.by_rank.len() > self.limit || self.bytes - size(item) >= self.bytes_max)
        {
            let (mut cut, bytes) = (rank.clone(), size(item));
            self.bytes -= bytes;
            self.by_rank.remove(&cut);
            cut.extend(self.backward.then_some(1));
            self.end = Some(cut);
        }
    }

    /// Whether the page is final, given that all matches before this cut were added.
    pub(super) fn is_complete_at(&self, cut: &[u8]) -> bool {
        let is_full = self.by_rank.len() == self.limit || self.bytes >= self.bytes_max;
        is_full && self.worst().is_some_and(|(rank, _)| self.precedes(rank, cut))
    }

    /// Whether a page that ends at this cut brings the query forward.
    pub(super) fn advances_to(&self, cut: &[u8]) -> bool {
        self.start
            .as_ref()
            .is_none_or(|start| start != cut && self.precedes(start, cut))
    }

    /// Returns the matches before `cut` in order, and the cut where the next page starts.
    pub(super) fn finish(self, cut: Option<Vec<u8>>) -> (Vec<ListItem>, Option<Vec<u8>>) {
        let cuts = cut.into_iter().chain(self.end.clone());
        let end = if self.backward { cuts.max() } else { cuts.min() };
        let is_inside = |rank: &[u8]| end.as_ref().is_none_or(|end| self.precedes(rank, end));
        let inside = self.by_rank.iter().filter(|(rank, _)| is_inside(rank));
        let mut items: Vec<ListItem> = inside.map(|(_, item)| item.clone()).collect();
        if self.backward {
            items.reverse();
        }
        (items, end)
    }
}

fn size(item: &ListItem) -> usize {
    ITEM_BYTES + item.key.len() + item.document.len()
}
