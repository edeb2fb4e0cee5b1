//! Modules that release be0e491 had in `isx::ctl`.

#[deprecated(note = "internal to isxctl")]
pub mod args {
    pub use crate::command::activity::ActivityCommand;
    pub use crate::command::cluster::ClusterCommand;
    pub use crate::command::cluster::first::FirstCuts;
    pub use crate::command::context::ContextCommand;
    pub use crate::command::dev::DevCommand;
    pub use crate::command::dev::place::DevPlace;
    pub use crate::command::entity::EntityCommand;
    pub use crate::command::entity::document::{Document, PatchSource};
    pub use crate::command::entity::watch::WatchArgs;
    pub use crate::command::node::NodeCommand;
    pub use crate::command::request::RequestCommand;
    pub use crate::command::service::ServiceCommand;
    pub use crate::command::shard::ShardCommand;
    pub use crate::command::token::TokenCommand;
    pub use crate::command::{Cli, Command};
}

#[deprecated(note = "internal to isxctl")]
pub mod bench {
    pub use crate::command::bench::load::{BenchArgs, Outcome, Workload, key};
    pub use crate::command::dev::data::sample_campaign;
}

#[deprecated(note = "internal to isxctl")]
pub mod output {
    pub use crate::render::json::{indent, pretty};
    pub use crate::render::table::{Filter, Format, Shape};
    pub use crate::render::text::{size, span, timestamp};
    pub use crate::screen::in_place;
    pub use isx_protocol::export::compact;

    pub fn print(text: &str) -> std::io::Result<bool> {
        crate::screen::print(text, crate::screen::Text::Bytes)
    }
}

#[deprecated(note = "internal to isxctl")]
pub mod simulate {
    pub use crate::command::simulate::SimulateArgs;
}
