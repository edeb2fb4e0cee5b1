//! Conditional requests (RFC 9110, 13.1). An entity's `ETag` is its version in quotes.
use hyper::header::{IF_MATCH, IF_NONE_MATCH};

use super::Node;
use super::call::Call;
use super::problem::Problem;
use isx_protocol::error::{Code, WireError};
use isx_protocol::request::Condition;

/// Tags in one `If-Match`.
const TAGS_MAX: usize = 16;

/// What a request demands of its entity.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Precondition {
    /// One that a write can carry.
    Plain(Condition),
    Exists,
    /// At least two versions.
    AnyOf(Vec<u64>),
}

impl Precondition {
    pub(super) const NONE: Self = Self::Plain(Condition::Always);

    pub(super) fn of_write(call: &Call<'_, impl Node>, if_version: Option<u64>) -> Result<Self, Problem> {
        match (call.header(&IF_MATCH)?, call.header(&IF_NONE_MATCH)?, if_version) {
            (None, None, None) => Ok(Self::NONE),
            (None, None, Some(version)) => Ok(Self::Plain(Condition::IfVersion(version))),
            (Some(tags), None, None) => Self::if_match(tags),
            (None, Some("*"), None) => Ok(Self::Plain(Condition::IfAbsent)),
            (None, Some(other), None) => Err(Problem::bad_request(format!(
                "a write takes If-None-Match: * only, and not `{other}`"
            ))),
            _ => Err(Problem::bad_request(
                "give only one of If-Match, If-None-Match and ifVersion",
            )),
        }
    }

    /// Fails with 412 if no version can match.
    fn if_match(header: &str) -> Result<Self, Problem> {
        if header == "*" {
            return Ok(Self::Exists);
        }
        let tags: Vec<&str> = header.split(',').map(str::trim).collect();
        let is_tag = |tag: &&str| unquote(tag.strip_prefix("W/").unwrap_or(tag)).is_some();
        if tags.len() > TAGS_MAX || !tags.iter().all(is_tag) {
            let text =
                format!("If-Match takes * or up to {TAGS_MAX} quoted versions, such as \"7\", and not `{header}`");
            return Err(Problem::bad_request(text));
        }
        let versions: Vec<u64> = tags.iter().filter_map(|tag| unquote(tag)?.parse().ok()).collect();
        match versions[..] {
            [] => {
                let text = format!(
                    "If-Match `{header}` matches no version: a proxy that compresses answers weakens or changes their ETags. \
                     Take the version from the header isx-version, and send If-Match: \"VERSION\" or ?ifVersion=VERSION"
                );
                Err(Problem::refused(WireError::new(Code::VersionConflict, text)))
            }
            [version] => Ok(Self::Plain(Condition::IfVersion(version))),
            _ => Ok(Self::AnyOf(versions)),
        }
    }
}

fn unquote(tag: &str) -> Option<&str> {
    tag.strip_prefix('"')?.strip_suffix('"')
}

/// Checks the `If-Match` of a read that found this version.
pub(super) fn check_read(call: &Call<'_, impl Node>, version: u64) -> Result<(), Problem> {
    let Some(header) = call.header(&IF_MATCH)? else {
        return Ok(());
    };
    match Precondition::if_match(header)? {
        Precondition::Exists => Ok(()),
        Precondition::Plain(condition) if condition == Condition::IfVersion(version) => Ok(()),
        Precondition::AnyOf(versions) if versions.contains(&version) => Ok(()),
        _ => Err(Problem::refused(WireError {
            version: Some(version),
            ..WireError::new(
                Code::VersionConflict,
                format!("the entity is at version {version}, not {header}"),
            )
        })),
    }
}
