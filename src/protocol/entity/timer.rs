//! Named timers. When one is due, it becomes a message to its own entity.
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::activity::{Body, check_document};
use crate::error::{Code, WireError};
use crate::units::{SpanRange, millis};

/// Most timers of one entity, including those of its schema.
pub const TIMERS_MAX: usize = 32;
/// Largest data of a timer, in bytes.
pub const DATA_BYTES_MAX: usize = 8 << 10;
/// Longest cron expression, in bytes.
pub const CRON_BYTES_MAX: usize = 200;
/// The delays that [`Schedule::After`] allows.
pub const DELAY: SpanRange = crate::units::ANY;
/// The end of the year 9999, in milliseconds since 1970.
const INSTANT_MAX_MS: u64 = 253_402_300_799_999;

/// A timer of an entity. Setting one replaces the timer of the same name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timer {
    /// Unique within the entity.
    pub name: String,
    /// When it fires.
    pub schedule: Schedule,
    /// A handler, a call that the schema accepts from its own service, or `put`, `merge` or `delete`.
    pub action: String,
    /// The message's data, a JSON object.
    pub data: Bytes,
}

/// When a timer fires.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Schedule {
    /// Once, after this many milliseconds of the shard's clock. It is never early.
    After(u64),
    /// Once, at this time of the leader's clock, in milliseconds since 1970.
    At(u64),
    /// At each tick of a cron expression.
    Cron {
        /// Five fields, or six with leading seconds.
        expression: String,
        /// An IANA time zone.
        zone: String,
        /// What happens to ticks that pass during an outage.
        missed: Missed,
    },
}

/// What happens to ticks that pass during an outage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Missed {
    /// They fire once together.
    #[default]
    Once,
    /// Each of them fires.
    All,
    /// A tick that is over a minute late does not fire.
    Skip,
}

impl Missed {
    /// Its name in JSON and in schemas.
    pub fn name(self) -> &'static str {
        match self {
            Self::Once => "once",
            Self::All => "all",
            Self::Skip => "skip",
        }
    }
}

impl std::str::FromStr for Missed {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = [Self::Once, Self::All, Self::Skip]
            .into_iter()
            .find(|missed| missed.name() == text);
        found.ok_or_else(|| format!("`{text:.60}` is not once, all or skip"))
    }
}

impl Schedule {
    /// Once, after this delay.
    pub fn after(delay: std::time::Duration) -> Self {
        Self::After(millis(delay))
    }

    /// At each tick of `expression` in `zone`. Missed ticks fire once.
    pub fn cron(expression: &str, zone: &str) -> Self {
        Self::Cron {
            expression: expression.to_owned(),
            zone: zone.to_owned(),
            missed: Missed::Once,
        }
    }
}

impl Timer {
    /// A timer whose action is its name, without data.
    pub fn new(name: &str, schedule: Schedule) -> Self {
        Self {
            name: name.to_owned(),
            schedule,
            action: name.to_owned(),
            data: Bytes::from_static(b"{}"),
        }
    }

    /// Sets the message that it becomes.
    pub fn sending(self, action: &str, data: impl Into<Bytes>) -> Self {
        Self {
            action: action.to_owned(),
            data: data.into(),
            ..self
        }
    }

    /// The message that it becomes.
    pub fn body(&self) -> Body {
        Body::named(&self.action, self.data.clone())
    }

    /// Checks everything except the meaning of a cron expression and a zone, which a node checks.
    pub fn check(&self) -> Result<(), WireError> {
        let invalid = |why: String| WireError::new(Code::BadRequest, why);
        check_name(&self.name)?;
        if self.data.len() > DATA_BYTES_MAX {
            let text = format!("the data has {} bytes; the limit is {DATA_BYTES_MAX}", self.data.len());
            return Err(WireError::new(Code::TooLarge, text));
        }
        match &self.schedule {
            Schedule::After(delay_ms) => DELAY.check(*delay_ms).map_err(invalid)?,
            Schedule::At(at_ms) if *at_ms > INSTANT_MAX_MS => {
                return Err(invalid("the time is after the year 9999".into()));
            }
            Schedule::Cron { expression, .. } if expression.len() > CRON_BYTES_MAX => {
                return Err(invalid(format!("a cron expression has at most {CRON_BYTES_MAX} bytes")));
            }
            _ => {}
        }
        check_document(&self.data).and_then(|()| self.body().check())
    }
}

/// How the reason of a parked message starts if it is this tick of this timer.
pub fn reason_prefix(name: &str, due_ms: u64) -> String {
    format!("timer {name}, due {}: ", crate::units::instant_text(due_ms))
}

/// Checks the name of a timer or a handler.
pub fn check_name(name: &str) -> Result<(), WireError> {
    if crate::schema::is_name(name) {
        return Ok(());
    }
    let text = format!("`{name:.80}` is not a name: use 1 to 64 letters, digits, `_` and `-`");
    Err(WireError::new(Code::BadRequest, text))
}
