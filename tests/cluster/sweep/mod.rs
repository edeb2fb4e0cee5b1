//! Random faults and resource bounds. They need an optimized build and an idle machine: `cargo xtask sweep cluster`.
mod attacks;
mod backup;
mod distance;
mod fuzz_live;
mod kills;
mod limits;
mod queries;
mod truth;
mod two_faults;
mod upgrade;
