//! The rules of `isxctl health`, as a pure function from a [`Survey`] to findings.
//!
//! `isxctl` and the console each collect a survey and call [`findings::findings`], so they judge the same answers in the same way.
#![allow(missing_docs, reason = "internal")]
pub mod advice;
pub mod amount;
pub mod checks;
pub mod findings;
pub mod schema_text;
mod services;
mod shard;
mod survey;
pub mod text;

pub use amount::Amount;
pub use services::{ServiceError, Services};
pub use shard::ShardHealth;
pub use survey::{Handlers, Messages, Relay, Survey, current_shards};
