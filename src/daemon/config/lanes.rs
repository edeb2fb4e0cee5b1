//! The settings for lanes.
use super::ConfigError;
use super::file::Quantity;
use super::resolver::Resolver;
use isx_protocol::lanes::LANES_MAX;

const LANES: &str = "runtime.lanes";
/// Returns the number of lanes, or `None` for `auto`.
pub(super) fn resolve(r: &mut Resolver<'_>, lanes: Option<Quantity>) -> Result<Option<u32>, ConfigError> {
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
    Ok(count)
}
