//! The bounds of the cluster's settings.
use isx_protocol::op::Settings;
use isx_protocol::units::{COOLDOWN, HEAL_AFTER, PROTECT_P99, SpanRange};

/// Why the cluster cannot have these settings.
pub fn check_settings(settings: &Settings) -> Result<(), String> {
    let within = |name: &str, value: u64, low: u64, high: u64| {
        if (low..=high).contains(&value) {
            Ok(())
        } else {
            Err(format!(
                "{name} is {value}, and must be from {low} to {high}; nothing was changed"
            ))
        }
    };
    let span = |name: &str, range: SpanRange, ms: u64| {
        let checked = range.check(ms);
        checked.map_err(|why| format!("{name}: {why}; nothing was changed"))
    };
    span("heal-after", HEAL_AFTER, settings.heal_after_ms)?;
    within("disk-limit (percent)", settings.disk_limit_percent.into(), 10, 99)?;
    within("hysteresis (percent)", settings.hysteresis_percent.into(), 1, 100)?;
    span("protect-p99", PROTECT_P99, settings.protect_p99_us.div_ceil(1_000))?;
    span("cooldown", COOLDOWN, settings.cooldown_ms)
}
