//! One property over the bytes of `state.redb` and `log.wal`. After any one damage, before a start or under an open store:
//!
//! * each get, scan, meta, vote and log entry is right or an error, also after more checkpoints, merges and a restart;
//! * no panic leaves the store, and no loop is endless;
//! * if a read fails, one scrub of all shards reports damage, or the node stops.
//!
//! The exceptions are the last log record, and checkpoints or installs that no log record follows. Damage can leave exactly what a crash
//! during such a write leaves. Each history ends with one, and the store must then hold everything before it.
//!
//! `ISX_FLIPS` is the number of damages, and `ISX_SEED` the first seed. Each seed makes its own files. `--nocapture` shows the outcomes.
use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use fastrand::Rng;

use crate::layout::Files;
use crate::pages::tables::File;
use crate::runs::Sizes;
use crate::runs::filter::Filters;
use crate::snapshot::area::Area;
use crate::tests::CHECK;
use crate::wal::log_file::PLACE_BYTES;
use crate::{FileKind, Staging, Store, open_telling};
use damage::{Damage, Kind, Targets};
use history::{Disk, History};
use image::PAGE;
use isx_state::memory::Memory;
use judge::{Outcome, Verdict};

mod damage;
mod history;
mod image;
mod judge;

// The trials of one seed. The cheaper a trial is, the more there are. Unit: damages.
const READS: u64 = 750;
const STARTS: u64 = 225;
const FUTURES: u64 = 25;
const PER_SEED: u64 = READS + STARTS + FUTURES;
/// Seeds that are multiples of this add trials on real files.
const REAL_EVERY: u64 = 40;
const REAL_TRIALS: u64 = 40;
const FILES: [FileKind; 2] = [FileKind::Log, FileKind::State];

#[test]
#[ignore = "slow"]
fn damaged_files_never_give_a_wrong_answer() {
    let number = |name, usual| std::env::var(name).map_or(usual, |text| text.parse::<u64>().expect("a number"));
    let (first, flips) = (number("ISX_SEED", 0), number("ISX_FLIPS", 10_000));
    let mut tally = Tally::default();
    for seed in first..first + flips.div_ceil(PER_SEED) {
        tally.seed = seed;
        let real_block = Sizes::real(Memory::USUAL).block;
        let block = [400, 400, 400, 1_500, 1_500, real_block][seed as usize % 6];
        let mut trials = Trials::new(seed, block, 8 * PAGE as u64);
        trials.reads(&mut tally);
        (0..STARTS).for_each(|_| trials.start(&mut tally));
        (0..FUTURES).for_each(|_| trials.future(&mut tally));
        if seed.is_multiple_of(REAL_EVERY) {
            Trials::new(seed, real_block, PLACE_BYTES).real_files(&mut tally);
        }
    }
    tally.print();
    assert!(tally.failures.is_empty(), "the property is broken");
    for outcome in [Outcome::Harmless, Outcome::Scrub, Outcome::Read, Outcome::Refused] {
        let is_reached = tally.counts.values().any(|counts| counts[outcome as usize] > 0);
        assert!(is_reached, "no trial ended as {outcome:?}");
    }
}

/// Damages one history again and again.
struct Trials {
    rng: Rng,
    history: History,
    /// In the order of `FILES`.
    targets: [Targets; 2],
}

impl Trials {
    fn new(seed: u64, block: usize, place_bytes: u64) -> Self {
        let mut rng = Rng::with_seed(seed);
        let history = History::new(&mut rng, block, place_bytes);
        let disk = history.disk.copy();
        for file in FILES {
            disk.device(file).lock().pages_read = Some(BTreeSet::new());
        }
        // Without this control, a store that refuses everything would pass.
        let mut opened = disk.open().unwrap();
        let now = judge::whole(&mut opened, &history.truth);
        let targets = FILES.map(|file| Targets::take(disk.device(file), &history.image(file)));
        let later = judge::future(opened, &disk, &history.truth, &mut rng);
        assert_eq!(
            (now, later),
            (Ok(Outcome::Harmless), Ok(Outcome::Harmless)),
            "seed {seed}"
        );
        Self { rng, history, targets }
    }

    fn draw(&mut self, disk: &Disk) -> (FileKind, Damage) {
        let which = self.rng.usize(..3).min(1);
        let image = &disk.device(FILES[which]).lock().image;
        (FILES[which], self.targets[which].draw(&mut self.rng, image))
    }

    /// Damages an open state file, reads it, and undoes the damage.
    fn reads(&mut self, tally: &mut Tally) {
        let truth = &self.history.truth;
        let mut open = OpenState::new(&self.history);
        open.disk.state.lock().pages_read = Some(BTreeSet::new());
        open.assert_whole(&self.history);
        let targets = Targets::take(&open.disk.state, &open.disk.state.image());
        for trial in 0..READS {
            let (mut store, whole) = (open.store(), open.disk.state.image());
            let damage = targets.draw(&mut self.rng, &whole);
            damage.inflict(&open.disk.state);
            tally.judge("open", FileKind::State, &damage, &open.disk, || {
                if self.rng.bool() {
                    // Reads the list of runs and the root pages again.
                    store.merged();
                }
                judge::rows(&mut store, truth, || open.write_fails())
            });
            drop(store);
            open.disk.state.lock().image = whole;
            if open.is_spent() {
                open = OpenState::new(&self.history);
            } else if trial % 50 == 0 {
                // No cache may carry one trial's damage into the next.
                open.assert_whole(&self.history);
            }
        }
    }

    /// Damages a closed file, and starts.
    fn start(&mut self, tally: &mut Tally) {
        let disk = self.history.disk.copy();
        let (file, damage) = self.draw(&disk);
        damage.inflict(disk.device(file));
        tally.judge("closed", file, &damage, &disk, || match disk.open() {
            Ok(mut opened) => judge::start(&mut opened, &self.history, file, &damage),
            Err(_) => Ok(Outcome::Refused),
        });
    }

    /// Damages a file before or after the start, and goes on writing.
    fn future(&mut self, tally: &mut Tally) {
        let disk = self.history.disk.copy();
        let early = self.rng.bool().then(|| disk.open());
        let (file, damage) = self.draw(&disk);
        damage.inflict(disk.device(file));
        tally.judge("written on", file, &damage, &disk, || {
            let Ok(mut opened) = early.unwrap_or_else(|| disk.open()) else {
                return Ok(Outcome::Refused);
            };
            let outcome = judge::start(&mut opened, &self.history, file, &damage)?;
            let truth = match opened.recovered == self.history.truth.recovered {
                true => &self.history.truth,
                false => &self.history.before_last,
            };
            Ok(judge::future(opened, &disk, truth, &mut self.rng)?.max(outcome))
        });
    }

    /// Damages files in a directory before or after the start, with the caches and system calls of a node.
    fn real_files(&mut self, tally: &mut Tally) {
        let (dir, disk) = (tempfile::tempdir().unwrap(), self.history.disk.copy());
        let open = || open_telling(dir.path(), CHECK, Memory::of(Memory::BYTES_MIN), |_, _| {});
        for _ in 0..REAL_TRIALS {
            let handles = FILES.map(|file| {
                let handle = std::fs::File::create(dir.path().join(file.name())).unwrap();
                let image = self.history.image(file);
                for page in (0..image.length / PAGE).filter(|&page| image.versions(page).next().is_some()) {
                    handle.write_all_at(image.page(page), (page * PAGE) as u64).unwrap();
                }
                handle.set_len(image.length as u64).unwrap();
                handle
            });
            let (file, damage) = self.draw(&disk);
            let early = (file == FileKind::State && self.rng.bool()).then(|| open().unwrap());
            let (handle, at) = (&handles[file as usize], damage.place.start as u64);
            match damage.kind {
                Kind::CutEnd => handle.set_len(at).unwrap(),
                _ => handle.write_all_at(&damage.bytes, at).unwrap(),
            }
            tally.judge("real files", file, &damage, &disk, || {
                match early.map_or_else(open, Ok) {
                    Ok(mut opened) => judge::start(&mut opened, &self.history, file, &damage),
                    Err(_) => Ok(Outcome::Refused),
                }
            });
        }
    }
}

/// A state file that stays open over many trials. Its shortcuts stay too.
struct OpenState {
    disk: Disk,
    file: File,
    filters: Filters,
}

impl OpenState {
    fn new(history: &History) -> Self {
        let disk = history.disk.copy();
        let file = disk.state_file().unwrap();
        let (_, filters, _) = crate::runs::merge::open(&file, disk.sizes).unwrap();
        disk.state.lock().last_write = 0..0;
        Self { disk, file, filters }
    }

    /// With an empty row cache.
    fn store(&self) -> Store {
        let staging = Arc::new(Staging::new(Area::Model(Arc::default())));
        let (file, filters, files) = (self.file.clone(), self.filters.clone(), Files::simulated(|| 0));
        Store::new(
            file,
            filters,
            Arc::default(),
            files,
            staging,
            Arc::default(),
            Sizes {
                cache: 0,
                ..Sizes::SMALL
            },
        )
        .unwrap()
    }

    fn write_fails(&self) -> bool {
        self.file.write(true, |_| Ok(())).is_err()
    }

    /// Whether it was written to, or redb refuses it after a failed read.
    fn is_spent(&self) -> bool {
        let is_written = !self.disk.state.lock().last_write.is_empty();
        is_written || self.file.view(crate::layout::Table::Blocks).is_err()
    }

    fn assert_whole(&self, history: &History) {
        assert_eq!(
            judge::rows(&mut self.store(), &history.truth, || false),
            Ok(Outcome::Harmless)
        );
    }
}

/// When which file was damaged, and how.
type Class = (&'static str, &'static str, Kind);

#[derive(Default)]
struct Tally {
    seed: u64,
    /// By `Outcome`.
    counts: BTreeMap<Class, [u64; 6]>,
    /// How often, and the first case.
    failures: BTreeMap<(String, Class), (u64, String)>,
}

impl Tally {
    fn judge(
        &mut self,
        when: &'static str,
        file: FileKind,
        damage: &Damage,
        disk: &Disk,
        trial: impl FnOnce() -> Verdict,
    ) {
        let verdict =
            catch_unwind(AssertUnwindSafe(trial)).unwrap_or_else(|_| Err("a panic left the store".to_owned()));
        let has_ended = judge::require(!disk.device(file).has_looped(), "an endless loop");
        disk.device(file).lock().reads = 0;
        let class = (when, file.name(), damage.kind);
        match has_ended.and(verdict) {
            Ok(outcome) => self.counts.entry(class).or_default()[outcome as usize] += 1,
            Err(what) => {
                let (seed, place) = (self.seed, &damage.place);
                let first =
                    format!("{place:?}; repeat: ISX_SEED={seed} ISX_FLIPS=1 cargo test -p isx-store --lib rot_tests");
                self.failures.entry((what, class)).or_insert((0, first)).0 += 1;
            }
        }
    }

    fn print(&self) {
        let line =
            |name: &str, cells: [String; 6]| println!("{name:38}{}", cells.map(|cell| format!("{cell:>11}")).concat());
        line(
            "",
            ["harmless", "last write", "by scrub", "by read", "node stops", "at open"].map(str::to_owned),
        );
        for ((when, file, kind), counts) in &self.counts {
            line(
                &format!("{when:11}{file:11}{kind:?}"),
                counts.map(|count| count.to_string()),
            );
        }
        let totals: [u64; 6] = std::array::from_fn(|at| self.counts.values().map(|counts| counts[at]).sum());
        line(
            &format!("{} damages passed", totals.iter().sum::<u64>()),
            totals.map(|count| count.to_string()),
        );
        for ((what, (when, file, kind)), (count, first)) in &self.failures {
            println!("{count} x {what}: {when}, {file}, {kind:?} at {first}");
        }
    }
}
