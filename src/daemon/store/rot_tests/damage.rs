//! The kinds of damage, and how one is aimed at bytes that are in use.
use std::ops::Range;

use fastrand::Rng;

use super::image::{Device, Image, PAGE};

/// Unit: bytes.
const SECTOR: usize = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Bit,
    ZeroSector,
    RandomSector,
    /// What the same place held earlier: the disk lost a write.
    OldSector,
    ZeroPage,
    RandomPage,
    OldPage,
    /// What another page holds, or held.
    MisplacedPage,
    CutEnd,
}

/// A file has far more bits than sectors, and only a few ways to end early.
const WEIGHTS: [(Kind, usize); 9] = [
    (Kind::Bit, 30),
    (Kind::ZeroSector, 3),
    (Kind::RandomSector, 4),
    (Kind::OldSector, 6),
    (Kind::ZeroPage, 1),
    (Kind::RandomPage, 1),
    (Kind::OldPage, 4),
    (Kind::MisplacedPage, 6),
    (Kind::CutEnd, 1),
];

/// The pages that the undamaged store reads, each with its length without the zeros at its end.
pub(super) struct Targets(Vec<(usize, usize)>);

impl Targets {
    /// Takes the pages that `device` has collected.
    pub(super) fn take(device: &Device, image: &Image) -> Self {
        let pages = device.lock().pages_read.take().expect("reads were collected");
        let used = |page| Some((page, 1 + image.page(page).iter().rposition(|&byte| byte != 0)?));
        Self(pages.into_iter().filter_map(used).collect())
    }

    /// Draws a damage that changes the image.
    pub(super) fn draw(&self, rng: &mut Rng, image: &Image) -> Damage {
        let kinds = || {
            WEIGHTS
                .iter()
                .flat_map(|&(kind, weight)| std::iter::repeat_n(kind, weight))
        };
        loop {
            let kind = kinds().nth(rng.usize(..kinds().count())).unwrap();
            let (page, used) = self.0[rng.usize(..self.0.len())];
            // Lengths, pointers and keys lie at the front, where no checksum of a value covers them.
            let reach = [16, 128, PAGE, PAGE][rng.usize(..4)];
            let length = match kind {
                Kind::Bit | Kind::CutEnd => 1,
                Kind::ZeroSector | Kind::RandomSector | Kind::OldSector => SECTOR,
                _ => PAGE,
            };
            let offset = rng.usize(..used.min(reach)) / length * length;
            let before = &image.page(page)[offset..][..length];
            let mut bytes = vec![0; length];
            match kind {
                Kind::Bit => bytes[0] = before[0] ^ (1 << rng.u8(..8)),
                Kind::RandomSector | Kind::RandomPage => rng.fill(&mut bytes),
                Kind::OldSector | Kind::OldPage => {
                    bytes.copy_from_slice(&version(rng, image, page)[offset..][..length])
                }
                Kind::MisplacedPage => {
                    let other = rng.usize(..=self.0[self.0.len() - 1].0);
                    bytes.copy_from_slice(version(rng, image, other));
                }
                Kind::ZeroSector | Kind::ZeroPage | Kind::CutEnd => {}
            }
            // redb accepts only lengths of whole pages.
            let at = page * PAGE + if kind == Kind::CutEnd && rng.bool() { 0 } else { offset };
            if bytes != before && at < image.length {
                let end = if kind == Kind::CutEnd {
                    image.length
                } else {
                    at + length
                };
                return Damage {
                    kind,
                    place: at..end,
                    bytes,
                };
            }
        }
    }
}

/// One of the contents that a page has had. Recent ones are the hardest to tell from the right one.
fn version<'i>(rng: &mut Rng, image: &'i Image, page: usize) -> &'i [u8] {
    let reach = [3, 12][rng.usize(..2)];
    let count = image.versions(page).take(reach).count();
    image
        .versions(page)
        .nth(rng.usize(..count.max(1)))
        .unwrap_or(&[0; PAGE])
}

pub(super) struct Damage {
    pub(super) kind: Kind,
    pub(super) place: Range<usize>,
    pub(super) bytes: Vec<u8>,
}

impl Damage {
    pub(super) fn inflict(&self, device: &Device) {
        let image = &mut device.lock().image;
        match self.kind {
            Kind::CutEnd => image.resize(self.place.start),
            _ => image.write(self.place.start, &self.bytes),
        }
    }
}
