//! Connects to a host name that has several addresses, as RFC 8305 describes. The daemon and the client resolve names only here.
//!
//! A wrong address does not refuse a QUIC handshake, it stays silent. So the attempts overlap, and the first to succeed wins.
pub mod probe;

use std::io;
use std::net::{Ipv6Addr, SocketAddr};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The head start of each attempt: the least that RFC 8305 recommends. Every run of `isxctl` pays it for a silent first address.
const ATTEMPT_DELAY: Duration = Duration::from_millis(100);

/// The addresses of a host, in the order in which they are tried. Never empty.
#[derive(Debug)]
pub struct Addresses(Vec<SocketAddr>);

/// Looks up `HOST:PORT`. Only the system's resolver limits how long that takes.
pub async fn resolve(address: &str) -> io::Result<Addresses> {
    if cfg!(feature = "test-host")
        && let Some(Ok(port)) = address.strip_prefix("several.test:").map(str::parse)
    {
        let hosts = [Ipv6Addr::LOCALHOST.into(), [127, 0, 0, 2].into(), [127, 0, 0, 1].into()];
        return Addresses::new(hosts.map(|host| SocketAddr::new(host, port)));
    }
    Addresses::new(tokio::net::lookup_host(address).await?)
}

/// Runs `preferred`, and also `fallback` once that is slow or has failed. The first success wins; an error is that of `preferred`.
pub async fn with_fallback<T, E>(
    preferred: impl Future<Output = Result<T, E>>,
    fallback: impl Future<Output = Option<T>>,
) -> Result<T, E> {
    let mut fallback = std::pin::pin!(fallback);
    let mut has_ended = false;
    let delayed = async {
        tokio::time::sleep(2 * ATTEMPT_DELAY).await;
        let found = fallback.as_mut().await;
        has_ended = true;
        found
    };
    let result = tokio::select! {
        result = preferred => result,
        Some(found) = delayed => Ok(found),
    };
    match result {
        Err(error) if !has_ended => fallback.await.ok_or(error),
        result => result,
    }
}

impl Addresses {
    /// In the order in which they are tried.
    pub fn iter(&self) -> impl Iterator<Item = SocketAddr> {
        self.0.iter().copied()
    }

    /// Drops duplicates and alternates between IPv6 and IPv4. Each family keeps the resolver's order.
    fn new(found: impl IntoIterator<Item = SocketAddr>) -> io::Result<Self> {
        let (mut ranked, mut per_family) = (Vec::new(), [0, 0]);
        for address in found {
            if ranked.iter().all(|&(_, known)| known != address) {
                let rank = &mut per_family[usize::from(address.is_ipv6())];
                ranked.push((*rank, address));
                *rank += 1;
            }
        }
        if ranked.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the name has no address"));
        }
        ranked.sort_by_key(|&(rank, _)| rank);
        Ok(Self(ranked.into_iter().map(|(_, address)| address).collect()))
    }

    /// Returns the first attempt that succeeds, and cancels the others. `start` begins a handshake, or rejects an address that
    /// the caller's socket cannot reach. Several handshakes may complete, so send requests only over the result.
    ///
    /// The error is that of the first failed handshake; without one, `timed_out`; if no handshake began, that of `start`.
    pub async fn connect<T: Send + 'static, E: Send + 'static, F>(
        self,
        deadline: Instant,
        timed_out: E,
        mut start: impl FnMut(SocketAddr) -> Result<F, E>,
    ) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>> + Send + 'static,
    {
        // The last address gets at least half of the time.
        let half = deadline.saturating_duration_since(Instant::now()) / 2;
        let delay = ATTEMPT_DELAY.min(half / self.0.len() as u32);
        let (mut untried, mut attempts) = (self.0.into_iter(), JoinSet::new());
        let (mut failed, mut rejected) = (None, None);
        loop {
            match untried.next().map(&mut start) {
                Some(Ok(attempt)) => drop(attempts.spawn(attempt)),
                Some(Err(error)) => {
                    rejected.get_or_insert(error);
                    continue;
                }
                None => {}
            }
            let is_last = untried.as_slice().is_empty();
            let until = if is_last { deadline } else { Instant::now() + delay };
            match timeout_at(until, attempts.join_next()).await {
                Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
                Ok(Some(Ok(Err(error)))) => failed = failed.or(Some(error)),
                Ok(Some(Err(error))) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                Ok(None) => return Err(failed.or(rejected).unwrap_or(timed_out)),
                Err(_) if is_last => return Err(failed.unwrap_or(timed_out)),
                // The next address is due, or the runtime shuts down.
                Err(_) | Ok(Some(Err(_))) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dials one address for each behaviour. Returns the index of the winner.
    async fn dial(behaviours: &[&'static str], limit_ms: u64) -> Result<u16, &'static str> {
        let addresses = (0..behaviours.len() as u16).map(|port| ([127, 0, 0, 1], port).into());
        let start = |to: SocketAddr| match behaviours[usize::from(to.port())] {
            "unusable" => Err("unusable"),
            behaviour => Ok(async move {
                match behaviour {
                    "silent" => std::future::pending().await,
                    "slow" => tokio::time::sleep(3 * ATTEMPT_DELAY).await,
                    "refuses" => return Err("refuses"),
                    _ => {}
                }
                Ok(to.port())
            }),
        };
        let deadline = Instant::now() + Duration::from_millis(limit_ms);
        let addresses = Addresses::new(addresses).unwrap();
        addresses.connect(deadline, "timed out", start).await
    }

    #[tokio::test]
    async fn any_address_that_answers_wins() {
        assert_eq!(dial(&["answers", "answers"], 60_000).await, Ok(0));
        assert_eq!(dial(&["unusable", "silent", "refuses", "answers"], 60_000).await, Ok(3));
        assert_eq!(dial(&["slow", "silent", "refuses", "unusable"], 60_000).await, Ok(0));
    }

    #[tokio::test]
    async fn the_most_informative_error_is_reported() {
        assert_eq!(dial(&["unusable"], 60_000).await, Err("unusable"));
        assert_eq!(dial(&["unusable", "refuses"], 60_000).await, Err("refuses"));
        assert_eq!(dial(&["unusable", "silent"], 50).await, Err("timed out"));
        assert_eq!(dial(&["silent", "refuses", "silent"], 500).await, Err("refuses"));
    }

    #[test]
    fn families_alternate() {
        let [a, b, c, d] = ["[::1]:1", "[::1]:2", "127.0.0.1:3", "127.0.0.1:4"].map(|text| text.parse().unwrap());
        assert_eq!(Addresses::new([a, a, b, c, d]).unwrap().0, [a, c, b, d]);
        assert_eq!(Addresses::new([c, d, a]).unwrap().0, [c, a, d]);
        assert!(Addresses::new([]).is_err());
    }
}
