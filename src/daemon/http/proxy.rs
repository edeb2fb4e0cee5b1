//! What caches and reverse proxies need in an answer.
use hyper::Version;
use hyper::header::{CACHE_CONTROL, HeaderMap, HeaderValue, LINK, LOCATION, VARY};
use hyper::http::request::Parts;

use super::entity::text;

const FORWARDING_HEADERS: [&str; 5] = ["forwarded", "via", "x-forwarded-for", "x-forwarded-prefix", "x-real-ip"];

pub(super) fn adapt(request: &Parts, headers: &mut HeaderMap) {
    let depth = request.uri.path().matches('/').count();
    if request.method.is_safe() {
        headers
            .entry(CACHE_CONTROL)
            .or_insert(HeaderValue::from_static("private, no-cache"));
        // Lists and metrics have several formats; entities have one.
        if depth <= 2 {
            headers.insert(VARY, HeaderValue::from_static("Accept"));
        }
    }
    for name in [LOCATION, LINK] {
        if let Some(value) = headers.get_mut(name)
            && is_proxied(request)
            && let Some(relative) = value.to_str().ok().and_then(|value| relative(value, depth))
        {
            *value = text(&relative);
        }
    }
}

/// A proxy may serve the gateway below a path of its own. Direct callers get absolute paths, which they can append to their base
/// address. By default nginx adds no header, but speaks HTTP/1.0.
fn is_proxied(request: &Parts) -> bool {
    request.version == Version::HTTP_10
        || FORWARDING_HEADERS
            .iter()
            .any(|name| request.headers.contains_key(*name))
}

/// Makes the path in a header relative to the request, whose path has `depth` slashes. Every reference of the gateway stays within the
/// directory of its request.
fn relative(value: &str, depth: usize) -> Option<String> {
    let (before, path) = value.split_once('/')?;
    Some(format!("{before}./{}", path.splitn(depth, '/').last()?))
}
