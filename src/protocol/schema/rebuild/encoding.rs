//! Releases up to 0.3.0 stored every rebuild under the name of an index. These conversions keep those bytes.
use std::cmp::Ordering;

use super::{Derived, Renewal};
use crate::schema::index;

/// No field starts with it.
const LINK_PREFIX: &str = ".";
const TIMERS_FIELD: &str = "..timers";

impl Renewal {
    /// The stored form, which levels without this kind of renewal take for a field.
    pub fn encoded(&self) -> String {
        match self {
            Self::Entries(field) => field.clone(),
            Self::Parent(service) => [LINK_PREFIX, service].concat(),
            Self::Children => LINK_PREFIX.to_owned(),
            Self::Timers => TIMERS_FIELD.to_owned(),
        }
    }
}

impl From<Renewal> for String {
    fn from(renewal: Renewal) -> Self {
        renewal.encoded()
    }
}

impl From<String> for Renewal {
    fn from(encoded: String) -> Self {
        match encoded.strip_prefix(LINK_PREFIX) {
            _ if encoded == TIMERS_FIELD => Self::Timers,
            Some("") => Self::Children,
            Some(service) => Self::Parent(service.to_owned()),
            None => Self::Entries(encoded),
        }
    }
}

impl Derived {
    /// The stored form, which is also the key of its rows in the directory.
    pub fn encoded(&self) -> String {
        match self {
            Self::Index(name) => name.clone(),
            Self::Links { parent, child } => index::service_of(parent, &[LINK_PREFIX, child].concat()),
            Self::Timers(service) => index::service_of(service, TIMERS_FIELD),
        }
    }
}

impl From<Derived> for String {
    fn from(derived: Derived) -> Self {
        derived.encoded()
    }
}

impl From<String> for Derived {
    fn from(encoded: String) -> Self {
        match index::parts(&encoded) {
            Some((service, TIMERS_FIELD)) => Self::Timers(service.to_owned()),
            Some((parent, field)) if let Some(child) = field.strip_prefix(LINK_PREFIX) => Self::Links {
                parent: parent.to_owned(),
                child: child.to_owned(),
            },
            _ => Self::Index(encoded),
        }
    }
}

/// Stored lists are in the order of the stored forms.
impl Ord for Derived {
    fn cmp(&self, other: &Self) -> Ordering {
        self.encoded().cmp(&other.encoded())
    }
}

impl PartialOrd for Derived {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_of_release_0_3_0_decode_and_keep_their_bytes() {
        let links = Derived::Links {
            parent: "org".into(),
            child: "person".into(),
        };
        for (name, derived) in [
            ("org.by-tier", Derived::Index("org.by-tier".into())),
            ("org.by-.person", links),
            ("org.by-..timers", Derived::Timers("org".into())),
        ] {
            assert_eq!(Derived::from(name.to_owned()), derived);
            assert_eq!((derived.encoded().as_str(), derived.owner()), (name, "org"));
        }
        for (field, renewal) in [
            ("tier", Renewal::Entries("tier".into())),
            (".org", Renewal::Parent("org".into())),
            (".", Renewal::Children),
            ("..timers", Renewal::Timers),
        ] {
            assert_eq!(Renewal::from(field.to_owned()), renewal);
            assert_eq!(renewal.encoded(), field);
        }
    }
}
