//! The Rust API: unchanged copies of what each release's manual shows. They only need to compile.
#![allow(dead_code, deprecated, clippy::all)]

#[rustfmt::skip]
#[path = "25c77517"]
mod v0_3_0 {
    mod manual;
    mod quickstart;
    mod typed;
    mod worker;
}
