//! The settings for HTTP. An address without TLS never leads off the machine.
use std::borrow::Cow;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isx_protocol::units::SpanRange;

use super::file::Quantity;
use super::resolver::Resolver;
use super::{ConfigError, quoted};

/// Where the gateway listens without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PlainHttp {
    /// A TCP port.
    Loopback(SocketAddr),
    /// A Unix socket.
    Unix(PathBuf),
}

impl PlainHttp {
    /// `None` for an empty text.
    pub(super) fn parse(text: &str) -> Result<Option<Self>, String> {
        match text.starts_with('/') {
            true => Ok(Some(Self::Unix(text.into()))),
            false => Ok(loopback(text)?.map(Self::Loopback)),
        }
    }
}

const GATEWAY_FILES: [&str; 2] = ["http.certificate", "http.key"];

pub(super) fn gateway_files(
    r: &mut Resolver,
    base: &Path,
    given: [Option<String>; 2],
) -> Result<Option<[PathBuf; 2]>, ConfigError> {
    let (mut paths, mut missing) = (Vec::new(), Vec::new());
    for (key, text) in GATEWAY_FILES.into_iter().zip(given) {
        match (r.optional(key, text, String::new())?, r.effective.last_mut()) {
            (path, Some(setting)) if !path.is_empty() => {
                setting.value = quoted(&base.join(&path).to_string_lossy());
                paths.push(base.join(path));
            }
            _ => missing.push(key),
        }
    }
    match missing[..] {
        [key] => Err(r.wrong(key, "it is missing: set both http.certificate and http.key, or neither")),
        _ => Ok(paths.try_into().ok()),
    }
}

const IDLE_TIMEOUT: &str = "http.idle_timeout_s";
/// A load balancer must close first. The one that waits longest, Google's, does so after 600 seconds.
const IDLE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(620);

pub(super) fn idle_timeout(r: &mut Resolver, given: Option<Quantity>) -> Result<Duration, ConfigError> {
    r.span(
        IDLE_TIMEOUT,
        given,
        IDLE_TIMEOUT_DEFAULT,
        SpanRange::new(1_000, 86_400_000),
    )
}

/// Precedes the section that `isxd join` writes for an inherited gateway.
pub(crate) const INHERITED: &str =
    "# Inherited from the cluster. An [http] section further down replaces this one.\n[http]\n";

/// Scripts that are older than inheritance append their own `[http]` to the file, which TOML would refuse. Line numbers stay.
pub(super) fn without_replaced_section(text: &str) -> Cow<'_, str> {
    match text.split_once(INHERITED) {
        Some((before, after)) if after.lines().any(|line| line.trim() == "[http]") => {
            format!("{before}\n\n#{after}").into()
        }
        _ => text.into(),
    }
}

/// `None` for an empty text.
pub(super) fn loopback(text: &str) -> Result<Option<SocketAddr>, String> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.ip().is_loopback() => Ok(Some(address)),
        _ if text.is_empty() => Ok(None),
        _ => Err(format!(
            "`{text}` is no loopback address with a port, such as 127.0.0.1:8080; plaintext must not leave the machine"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_stays_on_the_machine() {
        for text in ["", "127.0.0.1:80", "[::1]:80", "/run/isx/http"] {
            assert!(PlainHttp::parse(text).is_ok(), "{text}");
        }
        for text in ["0.0.0.0:80", "[::]:80", "10.0.0.1:80", "localhost:80", "http.sock"] {
            assert!(PlainHttp::parse(text).is_err(), "{text}");
        }
    }
}
