//! The settings for HTTP. An address without TLS never leads off the machine.
use std::borrow::Cow;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use isx_protocol::units::{SpanRange, parse_span};

use super::file::Quantity;
use super::resolver::Resolver;
use super::{Config, ConfigError, quoted};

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

/// Records both paths among the effective settings only, because a released struct cannot gain a field.
pub(super) fn gateway_files(r: &mut Resolver, base: &Path, given: [Option<String>; 2]) -> Result<(), ConfigError> {
    let mut missing = Vec::new();
    for (key, text) in GATEWAY_FILES.into_iter().zip(given) {
        match (r.optional(key, text, String::new())?, r.effective.last_mut()) {
            (path, Some(setting)) if !path.is_empty() => setting.value = quoted(&base.join(path).to_string_lossy()),
            _ => missing.push(key),
        }
    }
    match missing[..] {
        [key] => Err(r.wrong(key, "it is missing: set both http.certificate and http.key, or neither")),
        _ => Ok(()),
    }
}

const IDLE_TIMEOUT: &str = "http.idle_timeout_s";
/// A load balancer must close first. The one that waits longest, Google's, does so after 600 seconds.
const IDLE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(620);

pub(super) fn idle_timeout(r: &mut Resolver, given: Option<Quantity>) -> Result<(), ConfigError> {
    r.span(
        IDLE_TIMEOUT,
        given,
        IDLE_TIMEOUT_DEFAULT,
        SpanRange::new(1_000, 86_400_000),
    )
    .map(drop)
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

impl Config {
    /// How long the gateway keeps a connection that has no request.
    pub fn http_idle_timeout(&self) -> Duration {
        let setting = self.effective.iter().find(|setting| setting.key == IDLE_TIMEOUT);
        let given = setting.and_then(|setting| match setting.value.parse() {
            Ok(seconds) => Some(Duration::from_secs(seconds)),
            Err(_) => parse_span(setting.value.trim_matches('"')).ok(),
        });
        given.unwrap_or(IDLE_TIMEOUT_DEFAULT)
    }

    /// The operator's certificate chain and key for the gateway.
    pub fn gateway_files(&self) -> Option<[PathBuf; 2]> {
        let [chain, key] = GATEWAY_FILES.map(|key| {
            let value: toml::Value = self
                .effective
                .iter()
                .find(|setting| setting.key == key)?
                .value
                .parse()
                .ok()?;
            value.as_str().filter(|path| !path.is_empty()).map(PathBuf::from)
        });
        Some([chain?, key?])
    }
}

/// The address of the collector for traces; `None` for an empty text.
pub(super) fn collector(text: &str) -> Result<Option<SocketAddr>, String> {
    match text.is_empty() || cfg!(feature = "otlp") {
        true => loopback(text),
        false => Err("this isxd cannot export traces; build it with `--features otlp`".to_owned()),
    }
}

/// `None` for an empty text.
fn loopback(text: &str) -> Result<Option<SocketAddr>, String> {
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
