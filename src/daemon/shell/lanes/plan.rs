//! How many lanes a node starts with, and the memory of each.
use std::io;

use crate::config::Config;
use crate::lane_files::{self, LaneError, LaneFiles};
use crate::shell::StartError;
use crate::shell::os::memory;
use isx_protocol::lanes::LANES_MAX;
use isx_state::memory::Memory;

/// `auto` starts no lane with less memory than this.
const AUTO_BYTES_MIN: u64 = 2 * Memory::BYTES_MIN;
/// The allocator keeps freed pages for a second, which adds tens of MiB in a busy lane. An eighth of a lane's memory is reserved for that,
/// up to this size.
const RESERVE_BYTES_MAX: u64 = 64 << 20;

#[derive(Debug, Clone, Copy)]
pub(in crate::shell) struct Plan {
    /// The lanes that the configuration wants.
    pub(in crate::shell) count: u32,
    /// Includes the surplus lanes that still have a store.
    pub(in crate::shell) threads: u32,
    /// For all lanes together.
    pub(in crate::shell) memory_bytes: u64,
}

impl Plan {
    /// Checks the settings against the machine and the data directory, and changes nothing.
    pub(in crate::shell) fn of(config: &Config) -> Result<(Self, LaneFiles), StartError> {
        let files = LaneFiles::read(&config.data_dir, config.node).map_err(|source| StartError::File {
            path: config.data_dir.join(lane_files::LIST),
            source,
        })?;
        files.check().map_err(|error| refuse(config, error))?;
        let bytes = memory::bytes(config.memory);
        let cpus = || std::thread::available_parallelism().map_or(1, usize::from);
        let count = config.lanes.unwrap_or_else(|| auto(cpus() as u64, bytes));
        let needed = Memory::BYTES_MIN * u64::from(count);
        if bytes < needed {
            return Err(refuse(config, LaneError::TooMany { count, needed, bytes }));
        }
        let threads = lane_files::stored(&config.data_dir)
            .last()
            .map_or(count, |last| count.max(last + 1));
        Ok((Self::new(count, threads, bytes), files))
    }

    fn new(count: u32, threads: u32, bytes: u64) -> Self {
        Self {
            count,
            threads,
            memory_bytes: bytes.min(Memory::BYTES_MAX * u64::from(threads)),
        }
    }

    /// While surplus lanes drain, their minimum can take the node over its budget.
    pub(in crate::shell) fn memory_per_lane(self) -> Memory {
        let bytes = self.memory_bytes / u64::from(self.threads);
        let reserve = (bytes / 8).min(RESERVE_BYTES_MAX);
        Memory::of((bytes - reserve).max(Memory::BYTES_MIN))
    }
}

/// A quarter of the CPUs is left for the threads that write to the disk.
fn auto(cpus: u64, memory_bytes: u64) -> u32 {
    let by_cpus = if cpus <= 3 { 1 } else { cpus * 3 / 4 };
    by_cpus.min(memory_bytes / AUTO_BYTES_MIN).clamp(1, LANES_MAX.into()) as u32
}

/// [`StartError`] can get no new variant.
pub(super) fn refuse(config: &Config, error: LaneError) -> StartError {
    StartError::File {
        path: config.data_dir.clone(),
        source: io::Error::other(error),
    }
}

#[test]
fn auto_fits_the_cpus_and_the_memory() {
    let cases = [(1, 8), (3, 8), (4, 8), (32, 32), (32, 1), (1_024, 1_024)];
    assert_eq!(cases.map(|(cpus, gib)| auto(cpus, gib << 30)), [1, 1, 3, 24, 4, 256]);
    assert_eq!(auto(64, Memory::BYTES_MIN), 1);
}

#[test]
fn the_lanes_share_the_memory() {
    for (threads, mib, lane_mib) in [
        (4, 4_096, 960),
        (1, 512, 448),
        (2, 512, 224),
        (1, 128, 128),
        (2, 128, 128),
    ] {
        let plan = Plan::new(1, threads, mib << 20);
        assert_eq!(plan.memory_per_lane(), Memory::of(lane_mib << 20), "{plan:?}");
    }
    assert_eq!(Plan::new(1, 1, 256 << 30).memory_bytes, Memory::BYTES_MAX);
    assert_eq!(Plan::new(2, 2, 256 << 30).memory_bytes, 2 * Memory::BYTES_MAX);
}
