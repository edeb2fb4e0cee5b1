//! Numbers that are put together from answers, some of which may be missing.
use serde_json::Value;

/// One part of a sum.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// As the one who counts it says.
    Told(u64),
    /// As a copy has it while no replica leads; it may be some writes behind.
    Copied(u64),
    /// No node that has the number answered.
    Missing,
}

/// A sum, and how much of it is known.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Amount {
    /// All parts were told.
    Exactly(u64),
    /// All parts are there, some from copies that may be behind.
    About(u64),
    /// Some parts are missing.
    AtLeast(u64),
    /// Nothing of it is known.
    Unknown,
}

impl Amount {
    /// The sum of these parts.
    pub fn sum(parts: impl IntoIterator<Item = Part>) -> Self {
        let (mut told, mut copied, mut is_about, mut is_whole) = (0, 0, false, true);
        for part in parts {
            match part {
                Part::Told(n) => told += n,
                Part::Copied(n) => (copied, is_about) = (copied + n, true),
                Part::Missing => is_whole = false,
            }
        }
        match (is_whole, is_about) {
            (true, false) => Self::Exactly(told),
            (true, true) => Self::About(told + copied),
            // What a copy has may have been deleted since: it is no lower bound.
            (false, _) => Self::at_least(told),
        }
    }

    /// What was counted, where others may have more.
    pub fn at_least(n: u64) -> Self {
        if n == 0 { Self::Unknown } else { Self::AtLeast(n) }
    }

    /// The number without how sure it is; `None` where nothing is known.
    pub fn known(self) -> Option<u64> {
        match self {
            Self::Exactly(n) | Self::About(n) | Self::AtLeast(n) => Some(n),
            Self::Unknown => None,
        }
    }

    /// Whether all parts were told.
    pub fn is_exact(self) -> bool {
        matches!(self, Self::Exactly(_))
    }

    /// For people, with the number written by `show`.
    pub fn text(self, show: impl Fn(u64) -> String) -> String {
        match self {
            Self::Exactly(n) => show(n),
            Self::About(n) => format!("about {}", show(n)),
            Self::AtLeast(n) => format!("at least {}", show(n)),
            Self::Unknown => "unknown".to_owned(),
        }
    }
}

/// A size or count for people, with `~` in front if it is an estimate.
pub fn marked(figure: impl std::fmt::Display, is_estimate: bool) -> String {
    format!("{}{figure}", if is_estimate { "~" } else { "" })
}

/// For programs: null where nothing is known.
impl From<Amount> for Value {
    fn from(amount: Amount) -> Self {
        amount.known().into()
    }
}

/// The same, where it is serialized.
impl serde::Serialize for Amount {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.known().serialize(serializer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Part::{Copied, Missing, Told};

    #[test]
    fn a_sum_says_no_more_than_its_parts() {
        let text = |parts: &[Part]| Amount::sum(parts.iter().copied()).text(|n| n.to_string());
        assert_eq!(text(&[]), "0");
        assert_eq!(text(&[Told(2), Told(3)]), "5");
        assert_eq!(text(&[Told(2), Copied(3)]), "about 5");
        assert_eq!(text(&[Told(2), Copied(3), Missing]), "at least 2");
        assert_eq!(text(&[Told(0), Missing]), "unknown");
        assert_eq!(text(&[Missing]), "unknown");
    }
}
