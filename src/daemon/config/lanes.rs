//! The settings for lanes. [`Config`] can get no new field, so they are read from [`Config::effective`].
use super::file::Quantity;
use super::resolver::Resolver;
use super::{Config, ConfigError};
use isx_protocol::lanes::LANES_MAX;

const LANES: &str = "runtime.lanes";
const DRAIN_LANES: &str = "runtime.drain_lanes";

/// Returns the number of lanes, or `None` for `auto`.
pub(super) fn resolve(
    r: &mut Resolver<'_>,
    lanes: Option<Quantity>,
    drain: Option<bool>,
) -> Result<Option<u32>, ConfigError> {
    let text = r.optional(LANES, lanes.map(|lanes| lanes.0), "1".to_owned())?;
    let count = match text.parse() {
        _ if text == "auto" => None,
        Ok(count @ 1..=LANES_MAX) => Some(count),
        _ => {
            return Err(r.wrong(
                LANES,
                format!("`{text}` is not `auto` or a number from 1 to {LANES_MAX}"),
            ));
        }
    };
    if let Some((count, setting)) = count.zip(r.effective.last_mut()) {
        setting.value = count.to_string();
    }
    r.switch(DRAIN_LANES, drain, false)?;
    Ok(count)
}

impl Config {
    /// `None` stands for `auto`.
    pub(crate) fn lanes(&self) -> Option<u32> {
        self.value_of(LANES).map_or(Some(1), |value| value.parse().ok())
    }

    /// Whether the node may start with lanes beyond its count that still hold replicas.
    pub(crate) fn drains_lanes(&self) -> bool {
        self.lanes().is_none() || self.value_of(DRAIN_LANES) == Some("true")
    }

    fn value_of(&self, key: &str) -> Option<&str> {
        Some(&self.effective.iter().find(|setting| setting.key == key)?.value)
    }
}
