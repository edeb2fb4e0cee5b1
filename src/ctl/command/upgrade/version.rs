//! Release numbers, and the feature levels that they support.
use std::fmt;
use std::str::FromStr;

use isx_protocol::level::NEWEST;
use isx_protocol::request::NodeStatus;

/// The first release of each feature level.
const FIRST_RELEASES: [Version; NEWEST as usize] = [
    Version([0, 1, 0]),
    Version([0, 2, 0]),
    Version([0, 3, 0]),
    Version([0, 4, 0]),
];

/// Major, minor and patch number. A suffix such as `-rc.1` is ignored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version([u32; 3]);

impl Version {
    pub(super) fn own() -> Self {
        env!("CARGO_PKG_VERSION").parse().expect("cargo checks the version")
    }

    pub(super) fn of(status: &NodeStatus) -> Option<Self> {
        status.version.parse().ok()
    }

    /// The release that added the level before this one's.
    pub(super) fn previous(self) -> Option<Self> {
        FIRST_RELEASES.get(self.level().checked_sub(2)? as usize).copied()
    }

    /// The highest level that this release is known to support.
    pub(super) fn level(self) -> u32 {
        FIRST_RELEASES.iter().filter(|&&first| first <= self).count() as u32
    }
}

impl FromStr for Version {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let release = text.split(['-', '+']).next().unwrap_or_default();
        let numbers: Option<Vec<u32>> = release.split('.').map(|part| part.parse().ok()).collect();
        let numbers = numbers.and_then(|numbers| numbers.try_into().ok());
        numbers.map(Self).ok_or("expected a version such as 0.2.0")
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [major, minor, patch] = self.0;
        write!(f, "{major}.{minor}.{patch}")
    }
}
