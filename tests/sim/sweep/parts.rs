//! Splits a long test into tests of a few minutes each, because a sweep resumes only between tests.
use std::ops::Range;

/// One of `count` equal shares of a test's work.
#[derive(Clone, Copy)]
pub struct Part {
    index: u64,
    count: u64,
}

impl Part {
    pub fn named(name: &str, all: &[&str]) -> Self {
        let index = all.iter().position(|other| *other == name).expect("a listed part");
        Self {
            index: index as u64,
            count: all.len() as u64,
        }
    }

    pub fn of_range(self, all: Range<u64>) -> Range<u64> {
        let bound = |index| all.start + (all.end - all.start) * index / self.count;
        bound(self.index)..bound(self.index + 1)
    }

    pub fn of_slice<T>(self, all: &[T]) -> &[T] {
        let range = self.of_range(0..all.len() as u64);
        &all[range.start as usize..range.end as usize]
    }
}

/// Declares the tests `FUNCTION::NAME`. Each calls the function with its own [`Part`].
macro_rules! in_parts {
    ($function:ident: $($name:ident)+) => {
        mod $function {
            const ALL: &[&str] = &[$(stringify!($name)),+];
            $(
                #[test]
                #[ignore = "sweep"]
                fn $name() {
                    super::$function(crate::sweep::parts::Part::named(stringify!($name), ALL));
                }
            )+
        }
    };
}
pub(super) use in_parts;

#[test]
fn the_parts_cover_each_item_once() {
    let names = ["a", "b", "c", "d"];
    let parts = names.map(|name| Part::named(name, &names));
    for length in [0, 1, 3, 4, 33, 2_000] {
        let all = Vec::from_iter(7..7 + length);
        assert_eq!(parts.map(|part| part.of_slice(&all)).concat(), all);
        let seeds = parts.iter().flat_map(|part| part.of_range(7..7 + length));
        assert_eq!(Vec::from_iter(seeds), all);
    }
}
