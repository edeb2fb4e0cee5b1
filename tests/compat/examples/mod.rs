//! Unchanged copies of each release's examples. They only need to compile; the sweep runs the released programs.
#![allow(dead_code, deprecated)]

#[rustfmt::skip]
mod be0e491 {
    mod quickstart;
    mod typed;
}

#[rustfmt::skip]
mod bbddf4b {
    mod quickstart;
    mod typed;
}
