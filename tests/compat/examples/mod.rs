//! Unchanged copies of the released examples. They only need to compile; the sweep runs the released programs.
//!
//! One copy stands for all releases whose example differs from it only in comments and texts.
#![allow(dead_code, deprecated)]

#[rustfmt::skip]
#[path = "6edffc8"]
mod v0_2_0 {
    mod worker;
}

#[rustfmt::skip]
mod bbddf4b {
    mod quickstart;
    mod typed;
}
