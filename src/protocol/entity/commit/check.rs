//! The checks of a commit that need no entity.
use super::{Commit, ITEMS_MAX, Part};
use crate::activity::{check_document, check_receiver};
use crate::codec::DOCUMENT_BYTES_MAX;
use crate::error::{Code, WireError};
use crate::json;
use crate::path::Path;
use crate::tentative::Tentative;
use crate::timer::Schedule;
use crate::units::ENTITY_TTL;

/// Leaves room for small parts beside a document of the largest size.
const BYTES_MAX: usize = DOCUMENT_BYTES_MAX + (16 << 10);
/// Bounds the parts that are not items. Only conditions can repeat among them.
const SETTINGS_MAX: usize = 16;

pub(super) fn invalid(text: impl Into<String>) -> WireError {
    WireError::new(Code::BadRequest, text)
}

impl Commit {
    /// Checks the limits and the form of each part. The error names the part.
    pub fn check(&self) -> Result<(), WireError> {
        let items = self.parts.iter().map(|part| match part {
            Part::Send { to, .. } => to.len().max(1),
            _ => usize::from(part.member().1),
        });
        let items = items.sum::<usize>().max(self.parts.len().saturating_sub(SETTINGS_MAX));
        if items > ITEMS_MAX {
            return Err(invalid(format!(
                "the commit has {items} conditions, operations, messages and reservations; the limit is {ITEMS_MAX}"
            )));
        }
        for (at, part) in self.parts.iter().enumerate() {
            let checked = part.check().and_then(|()| self.check_conflicts(at));
            checked.map_err(|error| WireError::new(error.code, format!("{}: {}", self.place(at), error.text)))?;
        }
        match self.size() {
            ..=BYTES_MAX => Ok(()),
            bytes => Err(WireError::new(
                Code::TooLarge,
                format!("the commit has {bytes} bytes; the limit is {DOCUMENT_BYTES_MAX}"),
            )),
        }
    }

    fn check_conflicts(&self, at: usize) -> Result<(), WireError> {
        let excluded: &[&str] = match self.parts[at] {
            Part::Delete => &[
                "put",
                "patch",
                "initial",
                "ops",
                "ttlSeconds",
                "reserve",
                "reset",
                "timers",
            ],
            Part::Put(_) => &["put", "patch", "initial"],
            Part::Patch(_) => &["patch"],
            Part::Initial(_) => &["initial"],
            Part::Ttl(_) | Part::ExpireAt(_) => &["ttlSeconds"],
            _ => return Ok(()),
        };
        let mut names = self.parts.iter().map(|part| part.member().0).enumerate();
        match names.find(|(other, name)| *other != at && excluded.contains(name)) {
            Some((_, name)) => Err(invalid(format!("cannot be combined with `{name}`"))),
            None => Ok(()),
        }
    }
}

impl Part {
    fn check(&self) -> Result<(), WireError> {
        match self {
            Self::If(predicate) => check_operands(&predicate.path, &predicate.value),
            Self::Edit(edit) => check_operands(&edit.path, &edit.value),
            Self::Initial(document) | Self::Put(document) | Self::Patch(document) => check_document(document),
            Self::Ttl(Some(ttl_ms)) => ENTITY_TTL.check(*ttl_ms).map_err(invalid),
            Self::Send { to, .. } if to.is_empty() => Err(invalid("`to` names no receiver")),
            Self::Send { to, body } => to.iter().try_for_each(check_receiver).and_then(|()| body.check()),
            Self::Reserve {
                holder,
                resource,
                amount,
                ttl_ms,
            } => {
                let (holder, resource, amount, ttl_ms) = ((**holder).clone(), resource.clone(), *amount, *ttl_ms);
                Tentative::Reserve {
                    holder,
                    resource,
                    amount,
                    ttl_ms,
                }
                .check()
            }
            Self::Confirm { amount: Some(..=0), .. } | Self::Refund { amount: Some(..=0), .. } => {
                Err(invalid("`amount` must be at least 1"))
            }
            Self::RestoreTimer { timer, .. } if matches!(timer.schedule, Schedule::After(_)) => {
                Err(invalid("a timer with a delay has no stage to restore"))
            }
            Self::SetTimer(timer) | Self::RestoreTimer { timer, .. } => timer.check(),
            Self::CancelTimer(name) => crate::timer::check_name(name),
            Self::Reset { confirmed: ..0, .. } => Err(invalid("`confirmed` cannot be negative")),
            _ => Ok(()),
        }
    }
}

fn check_operands(path: &Path, value: &str) -> Result<(), WireError> {
    path.check().map_err(invalid)?;
    if json::value(value) != Ok(value) {
        return Err(invalid(format!(
            "the value `{value:.60}` is not JSON, or has space around it"
        )));
    }
    match value.starts_with(['{', '[', '"']) {
        true => check_document(format!(r#"{{"value":{value}}}"#).as_bytes()),
        false => Ok(()),
    }
}
