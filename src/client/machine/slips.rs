//! Names that released builds export. They switch nothing on: the bugs that they name are in `tests/mutants`.

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Slip {
    LossIsNotCounted,
    TimeoutIsNotCounted,
    UnknownIsNotCounted,
    RefusalSpeaksForAll,
    NeverHedges,
}

impl Slip {
    pub const ALL: &[Slip] = &[
        Slip::LossIsNotCounted,
        Slip::TimeoutIsNotCounted,
        Slip::UnknownIsNotCounted,
        Slip::RefusalSpeaksForAll,
        Slip::NeverHedges,
    ];
}

pub fn make(_: Option<Slip>) {}
