//! Where the value of each setting comes from, and what it may be.
use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use super::file::Quantity;
use super::{ConfigError, Effective, Source, quoted, variable};
use isx_protocol::units::{SpanRange, millis, parse_size, parse_span, span_text};

/// Finds a setting's value: environment, file, default; and remembers which it was.
pub(super) struct Resolver<'a> {
    pub(super) path: &'a Path,
    pub(super) environment: &'a dyn Fn(&str) -> Option<String>,
    pub(super) effective: Vec<Effective>,
}

impl Resolver<'_> {
    pub(super) fn required<T: FromStr<Err: fmt::Display> + fmt::Display>(
        &mut self,
        key: &'static str,
        file: Option<String>,
    ) -> Result<T, ConfigError> {
        self.find(key, file)?.ok_or_else(|| {
            let why = format!("it is missing; set it in the file or by {}", variable(key));
            self.wrong(key, why)
        })
    }

    pub(super) fn optional<T: FromStr<Err: fmt::Display> + fmt::Display>(
        &mut self,
        key: &'static str,
        file: Option<String>,
        default: T,
    ) -> Result<T, ConfigError> {
        if let Some(found) = self.find(key, file)? {
            return Ok(found);
        }
        let value = quoted(&default.to_string());
        self.note(key, value, Source::Default);
        Ok(default)
    }

    pub(super) fn number(
        &mut self,
        key: &'static str,
        file: Option<u64>,
        default: u64,
        allowed: std::ops::RangeInclusive<u64>,
    ) -> Result<u64, ConfigError> {
        let found = self.find::<u64>(key, file.map(|n| n.to_string()))?;
        self.bounded(key, found, default, allowed)
    }

    /// A size: a number of bytes, or text with a unit.
    pub(super) fn size(
        &mut self,
        key: &'static str,
        file: Option<Quantity>,
        default: u64,
        allowed: std::ops::RangeInclusive<u64>,
    ) -> Result<u64, ConfigError> {
        let found = self.find::<String>(key, file.map(|quantity| quantity.0))?;
        let found = found.map(|text| parse_size(&text).map_err(|why| self.wrong(key, format!("`{text}`: {why}"))));
        let found = found.transpose()?;
        self.bounded(key, found, default, allowed)
    }

    fn bounded(
        &mut self,
        key: &'static str,
        found: Option<u64>,
        default: u64,
        allowed: std::ops::RangeInclusive<u64>,
    ) -> Result<u64, ConfigError> {
        let value = found.unwrap_or(default);
        self.settle(key, found.is_some(), value.to_string());
        if !allowed.contains(&value) {
            let why = format!("{value} is not within {} to {}", allowed.start(), allowed.end());
            return Err(self.wrong(key, why));
        }
        Ok(value)
    }

    /// A length of time: a number in the unit that the key ends with, or text with a unit.
    pub(super) fn span(
        &mut self,
        key: &'static str,
        file: Option<Quantity>,
        default: Duration,
        allowed: SpanRange,
    ) -> Result<Duration, ConfigError> {
        let unit_ms = if key.ends_with("_ms") { 1 } else { 1_000 };
        let found = self.find::<String>(key, file.map(|quantity| quantity.0))?;
        let ms = match &found {
            None => millis(default),
            Some(text) => match text.parse::<u64>() {
                Ok(number) => number.saturating_mul(unit_ms),
                Err(_) => parse_span(text)
                    .map(millis)
                    .map_err(|why| self.wrong(key, format!("`{text}`: {why}")))?,
            },
        };
        let value = match ms % unit_ms {
            0 => (ms / unit_ms).to_string(),
            _ => quoted(&span_text(ms)),
        };
        self.settle(key, found.is_some(), value);
        allowed.check(ms).map_err(|why| self.wrong(key, why))?;
        Ok(Duration::from_millis(ms))
    }

    /// Notes a number as it is in effect.
    fn settle(&mut self, key: &'static str, is_set: bool, value: String) {
        match self.effective.last_mut() {
            Some(last) if is_set => last.value = value,
            _ => self.note(key, value, Source::Default),
        }
    }

    fn find<T: FromStr<Err: fmt::Display>>(
        &mut self,
        key: &'static str,
        file: Option<String>,
    ) -> Result<Option<T>, ConfigError> {
        let name = variable(key);
        let (text, source) = match ((self.environment)(&name), file) {
            (Some(text), _) => (text, Source::Environment(name)),
            (None, Some(text)) => (text, Source::File),
            (None, None) => return Ok(None),
        };
        let value = if key == "node.id" {
            text.trim_start_matches('n').to_owned()
        } else {
            quoted(&text)
        };
        self.note(key, value, source);
        match text.parse() {
            Ok(value) => Ok(Some(value)),
            Err(error) => Err(self.wrong(key, format!("`{text}`: {error}"))),
        }
    }

    fn note(&mut self, key: &'static str, value: String, source: Source) {
        self.effective.push(Effective { key, value, source });
    }

    /// Passes a judgement on, with the key and where its value comes from.
    pub(super) fn checked<T>(&self, key: impl Into<String>, value: Result<T, String>) -> Result<T, ConfigError> {
        value.map_err(|why| self.wrong(key, why))
    }

    /// `true` or `false`, which the file has without quotes.
    pub(super) fn switch(&mut self, key: &'static str, file: Option<bool>, default: bool) -> Result<bool, ConfigError> {
        let is_on = self.optional(key, file.map(|is_on| is_on.to_string()), default)?;
        self.effective.last_mut().expect("noted above").value = is_on.to_string();
        Ok(is_on)
    }

    pub(super) fn wrong(&self, key: impl Into<String>, why: impl Into<String>) -> ConfigError {
        let key = key.into();
        let source_of = self
            .effective
            .iter()
            .find(|setting| setting.key == key)
            .map_or(Source::File, |setting| setting.source.clone());
        ConfigError::Value {
            path: self.path.to_owned(),
            key,
            source_of,
            why: why.into(),
        }
    }
}
