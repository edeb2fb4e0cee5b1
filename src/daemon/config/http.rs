//! Addresses at which the daemon speaks HTTP without TLS. None of them leads off the machine.
use std::net::SocketAddr;
use std::path::PathBuf;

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
