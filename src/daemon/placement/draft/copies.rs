//! The copies of one shard in a few bytes.

/// Most copies of a shard that the planner handles: five and those of a change that was broken off. Unit: copies.
pub(super) const COPIES_MAX: usize = 8;

/// The copies of one shard: nodes by number, and two bits for each.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Copies {
    node: [u32; COPIES_MAX],
    len: u8,
    voter: u8,
    good: u8,
}

impl Copies {
    pub fn nodes(&self) -> &[u32] {
        &self.node[..usize::from(self.len)]
    }

    pub fn len(&self) -> usize {
        usize::from(self.len)
    }

    fn at(&self, node: u32) -> Option<usize> {
        self.nodes().iter().position(|&held| held == node)
    }

    pub fn has(&self, node: u32) -> bool {
        self.nodes().contains(&node)
    }

    pub fn voters(&self) -> u32 {
        self.voter.count_ones()
    }

    /// Caught-up voters on nodes that are up.
    pub fn good(&self) -> u32 {
        self.good.count_ones()
    }

    pub fn is_voter(&self, node: u32) -> bool {
        self.at(node).is_some_and(|at| self.voter & (1 << at) != 0)
    }

    pub fn is_good(&self, node: u32) -> bool {
        self.at(node).is_some_and(|at| self.good & (1 << at) != 0)
    }

    pub(super) fn put(&mut self, node: u32, is_voter: bool, is_good: bool) -> bool {
        let at = match self.at(node) {
            Some(at) => at,
            None if self.len() == COPIES_MAX => return false,
            None => {
                self.node[self.len()] = node;
                self.len += 1;
                self.len() - 1
            }
        };
        let bit = 1 << at;
        self.voter = if is_voter { self.voter | bit } else { self.voter & !bit };
        self.good = if is_good { self.good | bit } else { self.good & !bit };
        true
    }

    pub(super) fn take(&mut self, node: u32) {
        let Some(at) = self.at(node) else { return };
        let last = self.len() - 1;
        self.node[at] = self.node[last];
        for bits in [&mut self.voter, &mut self.good] {
            let moved = (*bits >> last) & 1;
            *bits &= !(1 << last);
            if at != last {
                *bits = (*bits & !(1 << at)) | (moved << at);
            }
        }
        self.len -= 1;
    }
}
