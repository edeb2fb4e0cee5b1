//! The query parameters and headers of a write. A write is refused if it would ignore part of its request.
use std::str::FromStr;

use hyper::StatusCode;
use hyper::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_RANGE, HeaderValue};

use super::Node;
use super::call::Call;
use super::condition::Precondition;
use super::problem::Problem;
use super::target::Target;

const PARAMETERS: [&str; 3] = ["dryRun", "ifVersion", "ttlSeconds"];

pub(super) struct WriteOptions {
    pub(super) is_dry_run: bool,
    pub(super) precondition: Precondition,
    pub(super) ttl_seconds: Option<u64>,
}

impl WriteOptions {
    pub(super) fn of(call: &Call<'_, impl Node>) -> Result<Self, Problem> {
        let target = Target::parse(call.uri)?;
        let [dry_run, if_version, ttl] = parameters(&target)?;
        Ok(Self {
            is_dry_run: parse("dryRun", dry_run, "true or false")?.unwrap_or(false),
            ttl_seconds: parse("ttlSeconds", ttl, "a whole number of seconds")?,
            precondition: Precondition::of_write(call, parse("ifVersion", if_version, "a version, such as 7")?)?,
        })
    }
}

fn parameters(target: &Target) -> Result<[Option<&str>; 3], Problem> {
    match target
        .query
        .iter()
        .find(|(name, _)| !PARAMETERS.contains(&name.as_str()))
    {
        Some((name, _)) => Err(Problem::bad_request(format!(
            "a write has no parameter `{name}`. For a condition use If-Match, If-None-Match: * or ifVersion; \
             for a dry run, dryRun=true; for a time to live, ttlSeconds"
        ))),
        None => target.parameters(PARAMETERS),
    }
}

pub(super) fn parse<T: FromStr>(name: &str, value: Option<&str>, expected: &str) -> Result<Option<T>, Problem> {
    let invalid = |value| Problem::bad_request(format!("{name} is {expected}, and not `{value}`"));
    value.map(|value| value.parse().map_err(|_| invalid(value))).transpose()
}

/// Refuses a body that is partial or compressed (RFC 9110, 14.5 and 15.5.16).
pub(super) fn check_representation(call: &Call<'_, impl Node>) -> Result<(), Problem> {
    if call.headers.contains_key(CONTENT_RANGE) {
        return Err(Problem::bad_request(
            "Content-Range is not supported: use PATCH to change part of a document",
        ));
    }
    let mut encodings = call.headers.get_all(CONTENT_ENCODING).iter();
    // Some clients name the character set here.
    let is_plain = |encoding: &HeaderValue| {
        ["identity", "utf-8"]
            .iter()
            .any(|plain| encoding.as_bytes().eq_ignore_ascii_case(plain.as_bytes()))
    };
    if !encodings.all(is_plain) {
        let text = "Content-Encoding is not supported: send the body uncompressed";
        let problem = Problem::request(StatusCode::UNSUPPORTED_MEDIA_TYPE, text);
        return Err(problem.with(ACCEPT_ENCODING, HeaderValue::from_static("identity")));
    }
    Ok(())
}
