//! What a new cluster begins with.
use std::time::Duration;

use clap::Args;

use crate::args::within;
use crate::dev::{Cuts, NewService};
use crate::error::CtlError;
use crate::{dev, exit};
use isx_protocol::key::check_entity_key;
use isx_security::lives::{LIFE, Lives};

/// How the services of a new cluster are cut into shards.
#[derive(Debug, Clone, Args)]
pub struct FirstCuts {
    /// Initial shards per service, spread evenly over the keys that `post` generates
    #[arg(long, default_value_t = 3, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=8192))]
    pub presplit: u32,
    /// Split a service at these keys instead (repeatable)
    #[arg(long, value_name = "SERVICE=KEY,KEY")]
    pub cuts: Vec<String>,
}

/// The services of a new cluster, cut as the operator wants.
pub(crate) fn services(first: &FirstCuts) -> Result<Vec<NewService>, CtlError> {
    let mut services = dev::usual_services();
    for service in &mut services {
        service.cuts = Cuts::Even(first.presplit);
    }
    for text in &first.cuts {
        let usage = |why: &str| {
            CtlError::new(
                exit::USAGE,
                format!("--cuts takes SERVICE=KEY,KEY, not `{text}`: {why}"),
            )
        };
        let (name, keys) = text.split_once('=').ok_or_else(|| usage("there is no ="))?;
        let keys: Vec<String> = keys.split(',').map(str::to_owned).collect();
        let service = services.iter_mut().find(|service| service.name == name);
        let service = service.ok_or_else(|| usage("the services are campaign and profile"))?;
        for key in &keys {
            check_entity_key(key).map_err(|error| usage(&error.to_string()))?;
        }
        if !keys.is_sorted_by(|a, b| a.as_bytes() < b.as_bytes()) {
            return Err(usage("the keys must rise"));
        }
        service.cuts = Cuts::At(keys);
    }
    Ok(services)
}

/// How long the first certificates of a new cluster live, and those that its signers make.
#[derive(Debug, Clone, Copy, Args)]
pub struct Validities {
    /// Lifetime of node certificates (default five years); nodes renew after two thirds of it
    #[arg(long, value_parser = within(LIFE), value_name = "SPAN")]
    pub node_validity: Option<Duration>,
    /// Lifetime of client certificates (default two years)
    #[arg(long, value_parser = within(LIFE), value_name = "SPAN")]
    pub client_validity: Option<Duration>,
}

impl Validities {
    /// With the defaults.
    pub fn lives(&self) -> Lives {
        let usual = Lives::default();
        Lives {
            node: self.node_validity.unwrap_or(usual.node),
            client: self.client_validity.unwrap_or(usual.client),
        }
    }
}
