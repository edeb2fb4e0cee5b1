//! A whole cluster in one thread: real cores and real stores under a virtual clock, a network and disks that misbehave,
//! clients that write down what they were told, and checkers that judge it.
pub mod check;
mod client;
pub mod clock;
mod disk;
pub mod fault;
mod machine;
pub mod network;
pub mod schedule;
pub mod trace;
mod window;
mod world;

pub use disk::Engine;
pub use window::{Phase, Step, Window};
pub use world::{Failure, Options, Report, Retains, World, run, story};
