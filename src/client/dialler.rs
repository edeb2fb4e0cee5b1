//! What connections are made with: a socket, and the client's certificate as its files hold it now.
//!
//! A certificate is renewed while programs run that use it (`isxctl cert renew`, or a deployment tool). The files are
//! looked at again from time to time; when they have changed, connections are made anew with what they hold, each before
//! the old one is given up, so that no request notices.
use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use super::error::ConnectError;
use super::options::{ConnectOptions, Identity};
use super::transport;
use isx_security::lives::Validity;
use isx_security::tls::facts_of_peer;

/// How often the files are looked at.
const FILES_EVERY: Duration = Duration::from_secs(1);

/// See the module.
pub(super) struct Dialler {
    endpoint: quinn::Endpoint,
    identity: Identity,
    endpoints: Vec<String>,
    state: Mutex<State>,
}

struct State {
    config: quinn::ClientConfig,
    stamps: Vec<Option<(SystemTime, u64)>>,
    /// How often other files have been taken into use.
    generation: u64,
    looked: Instant,
}

impl Dialler {
    /// Reads the files and binds a socket.
    pub(super) fn new(options: &ConnectOptions) -> Result<Self, ConnectError> {
        let stamps = stamps(&options.identity);
        let config = transport::client_config(&options.identity, &options.endpoints)?;
        let endpoint = transport::bind().map_err(ConnectError::Socket)?;
        Ok(Self {
            endpoint,
            identity: options.identity.clone(),
            endpoints: options.endpoints.clone(),
            state: Mutex::new(State {
                config,
                stamps,
                generation: 0,
                looked: Instant::now(),
            }),
        })
    }

    /// Begins a handshake with what the files hold, and says which of their contents it was.
    pub(super) fn connect(
        &self,
        to: std::net::SocketAddr,
        name: &str,
    ) -> Result<(quinn::Connecting, u64), quinn::ConnectError> {
        self.look();
        let (config, generation) = {
            let state = self.state();
            (state.config.clone(), state.generation)
        };
        Ok((self.endpoint.connect_with(config, to, name)?, generation))
    }

    /// Reads the files again where they have changed and it is time to look. What can't be used is left alone: certificate
    /// and key are rarely replaced in one moment. Returns how often they have changed.
    pub(super) fn look(&self) -> u64 {
        let mut state = self.state();
        if state.looked.elapsed() < FILES_EVERY {
            return state.generation;
        }
        state.looked = Instant::now();
        let stamps = stamps(&self.identity);
        if stamps != state.stamps
            && let Ok(config) = transport::client_config(&self.identity, &self.endpoints)
        {
            state.config = config;
            state.stamps = stamps;
            state.generation += 1;
        }
        state.generation
    }

    /// Gives up the socket and all connections.
    pub(super) fn close(&self, why: &str) {
        self.endpoint.close(0u32.into(), why.as_bytes());
    }

    /// Waits until the other ends know.
    pub(super) async fn wait_idle(&self) {
        self.endpoint.wait_idle().await;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no code panics while it holds this lock")
    }
}

fn stamps(identity: &Identity) -> Vec<Option<(SystemTime, u64)>> {
    let stamp = |path: &PathBuf| {
        let meta = std::fs::metadata(path).ok()?;
        Some((meta.modified().ok()?, meta.len()))
    };
    [&identity.ca, &identity.certificate, &identity.key]
        .into_iter()
        .map(stamp)
        .collect()
}

/// How long a connection is used, by the certificate that its node showed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Age {
    /// From here on a new one is made: the node should have a later certificate by now.
    pub(super) renew: Option<Instant>,
    /// Over.
    pub(super) end: Option<Instant>,
}

impl Age {
    pub(super) fn of(connection: &quinn::Connection) -> Self {
        let now_ms = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default()
            .as_millis() as u64;
        match facts_of_peer(connection) {
            Some(facts) => Self::at(Instant::now(), now_ms, facts.validity),
            None => Self { renew: None, end: None },
        }
    }

    /// A node renews its certificate at two thirds of its life. Half of what is left then is given for that, and for
    /// clocks that differ; a node that is late is asked again and again, each time after half of the rest.
    fn at(now: Instant, now_ms: u64, validity: Validity) -> Self {
        let left_ms = validity.left_ms(now_ms);
        let spare_ms = validity.life_ms() / 6;
        let renew_ms = match left_ms.checked_sub(spare_ms) {
            Some(until_spare_ms) if until_spare_ms > 0 => until_spare_ms,
            _ => (left_ms / 2).max(500),
        };
        Self {
            renew: now.checked_add(Duration::from_millis(renew_ms)),
            end: now.checked_add(Duration::from_millis(left_ms)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_connection_is_made_anew_before_its_nodes_certificate_ends() {
        let (now, now_ms) = (Instant::now(), 1_800_000_000_000);
        // Eleven minutes with the tolerance of one, of which so much is over.
        let after = |over_ms: u64| Validity {
            begins_ms: now_ms - 60_000 - over_ms,
            ends_ms: now_ms + 600_000 - over_ms,
        };
        let (mut now_ms_of, mut over_ms) = (Vec::new(), 0);
        for _ in 0..8 {
            let age = Age::at(now, now_ms, after(over_ms));
            let (renew, end) = (age.renew.expect("in range") - now, age.end.expect("in range") - now);
            assert_eq!(end.as_millis() as u64, 600_000 - over_ms);
            assert!(renew < end, "{renew:?} of {end:?}");
            over_ms += renew.as_millis() as u64;
            now_ms_of.push(over_ms);
        }
        // At five sixths first: the node has had a sixth for its renewal. Then ever closer to the end.
        assert_eq!(now_ms_of[0], 500_000);
        assert_eq!(now_ms_of[1], 550_000);
        let over = Age::at(now, now_ms, after(700_000));
        assert_eq!(over.end, Some(now));
    }
}
