//! The HTTP gateway: sockets, who gets in, and what one caller can make the node hold. What requests mean is `http`'s.
//!
//! ```text
//! TCP --> handshake on the door's thread --.   .-> nothing proven --> health, else 401; then closed
//! loopback or Unix socket, without TLS ----'---'-> certificate, token or login --> a session --> driver
//! ```
//! A caller has a session like a stream over QUIC, so the same rules hold: the principal's account, fair turns, rights, audit.
pub(super) mod access;
mod expiry;
mod malformed;
pub(super) mod steady;

mod caller;
mod connection;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream, UnixListener};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use self::access::Pass;
use self::connection::{Remote, serve};
use super::clients::address_of;
use super::net::places::{Limits, Transport};
use super::os::open_files;
use super::telemetry::{chain, count};
use super::{Shared, StartError};
use crate::config::{Config, PlainHttp};
use crate::shell::net::quic::audit_hello;
use isx_protocol::error::{Code, WireError};
use isx_protocol::message::Role;
use isx_security::bundle::issuer_of;
use isx_security::tls::facts_of;

/// Pause after the system has refused to accept a connection: it has no more files to give.
const REFUSED_PAUSE: Duration = Duration::from_millis(100);
/// A client with one thread finishes its first handshake only after it has begun those of its whole pool.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(30);
/// Connections that wait to be accepted. The kernel caps this at `net.core.somaxconn`.
const BACKLOG: u32 = 4_096;

/// A socket of the gateway.
pub(super) enum Listener {
    Tls(TcpListener),
    Loopback(TcpListener),
    Unix(UnixListener),
}

/// Binds the sockets that the configuration names, the one with TLS first.
pub(super) fn bind(config: &Config) -> Result<Vec<Listener>, StartError> {
    let tls = config
        .http
        .map(|listen| ("http.listen", listen.to_string(), bind_tcp(listen).map(Listener::Tls)));
    let plain = config.http_plain.as_ref().map(|plain| match plain {
        PlainHttp::Loopback(listen) => (
            "http.plain",
            listen.to_string(),
            bind_tcp(*listen).map(Listener::Loopback),
        ),
        PlainHttp::Unix(path) => (
            "http.plain",
            path.display().to_string(),
            bind_unix(path).map(Listener::Unix),
        ),
    });
    let told = tls.into_iter().chain(plain).map(|(key, listen, bound)| {
        bound
            .inspect(|_| tracing::info!("the HTTP gateway listens on {listen} ({key})"))
            .map_err(|source| StartError::BindHttp { key, listen, source })
    });
    told.collect()
}

/// Starts to accept connections.
pub(super) fn start(shared: &Arc<Shared>, listeners: Vec<Listener>) {
    let limits = shared.places.limits(Transport::Http);
    if !listeners.is_empty() && limits != Limits::FULL {
        tracing::warn!(
            "the limit of {} open files allows only {} HTTP connections, {} per caller; raise it with `ulimit -n` or LimitNOFILE",
            open_files::limit(),
            limits.clients,
            limits.per_caller
        );
    }
    for listener in listeners {
        tokio::spawn(listener.accept(shared.clone()));
    }
}

fn bind_tcp(listen: SocketAddr) -> io::Result<TcpListener> {
    let socket = match listen {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    socket.set_reuseaddr(true)?;
    socket.bind(listen)?;
    socket.listen(BACKLOG)
}

fn bind_unix(path: &Path) -> io::Result<UnixListener> {
    // An earlier process has left its socket. Other files, and sockets in use, stay.
    if path.symlink_metadata().is_ok_and(|found| found.file_type().is_socket())
        && std::os::unix::net::UnixStream::connect(path)
            .is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        std::fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    // As open as a loopback port: the token decides.
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

impl Listener {
    /// Its base address, if it has one. `advertise` is where other nodes reach this one.
    pub(super) fn url(&self, advertise: &str) -> Option<String> {
        let (scheme, address) = match self {
            Listener::Tls(listener) => ("https", listener.local_addr().ok()?),
            Listener::Loopback(listener) => ("http", listener.local_addr().ok()?),
            Listener::Unix(_) => return None,
        };
        Some(
            match advertise.rsplit_once(':').filter(|_| address.ip().is_unspecified()) {
                Some((host, _)) => format!("{scheme}://{host}:{}", address.port()),
                None => format!("{scheme}://{address}"),
            },
        )
    }

    /// Lets callers in for as long as the node runs.
    async fn accept(self, shared: Arc<Shared>) {
        loop {
            let accepted = self.accept_one(&shared).await;
            shared
                .attempts
                .note("accept connections to the HTTP gateway", &accepted);
            if accepted.is_err() {
                tokio::time::sleep(REFUSED_PAUSE).await;
            }
        }
    }

    async fn accept_one(&self, shared: &Arc<Shared>) -> io::Result<()> {
        // Meanwhile new connections wait in the kernel's backlog, where they take no descriptor.
        let permit = shared.places.socket().await;
        match self {
            Listener::Tls(listener) => {
                let (stream, from) = listener.accept().await?;
                let (runtime, stream) = shared.lanes.adopt(stream)?;
                runtime.spawn(greet(shared.clone(), stream, permit, from));
            }
            Listener::Loopback(listener) => {
                let (stream, from) = listener.accept().await?;
                let _ = stream.set_nodelay(true);
                let (runtime, stream) = shared.lanes.adopt(stream)?;
                let _entered = runtime.enter();
                serve_plain(shared, stream, permit, from);
            }
            Listener::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                serve_plain(shared, stream, permit, (Ipv4Addr::LOCALHOST, 0).into());
            }
        }
        Ok(())
    }
}

fn serve_plain(
    shared: &Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    permit: OwnedSemaphorePermit,
    from: SocketAddr,
) {
    let remote = Remote {
        from,
        has_tls: false,
        certified: Err(unproven()),
    };
    let place = shared.places.greet(from.ip(), Transport::Http);
    let shared = shared.clone();
    tokio::spawn(async move {
        serve(shared, stream, remote, place).await;
        drop(permit);
    });
}

/// Handshake of a caller; then it is served.
async fn greet(shared: Arc<Shared>, stream: TcpStream, permit: OwnedSemaphorePermit, from: SocketAddr) {
    let place = shared.places.greet(from.ip(), Transport::Http);
    let _ = stream.set_nodelay(true);
    let acceptor = TlsAcceptor::from(shared.credentials.current().http.clone());
    // The permit goes with the socket: the other thread closes an abandoned handshake later.
    let handshake = async move { acceptor.accept(stream).await.map(|stream| (stream, permit)) };
    let handshake = shared.port.door.at_work(handshake);
    let greeted = tokio::select! {
        greeted = timeout(HANDSHAKE_TIMEOUT, handshake) => greeted,
        () = place.lost() => {
            count(&shared.counters.connections_shed);
            return;
        }
    };
    let (stream, _permit) = match greeted {
        Ok(Some(Ok(accepted))) => accepted,
        Ok(None) => return,
        Ok(Some(Err(error))) => return turned_away(&shared, from, &error.to_string()),
        Err(_) => return turned_away(&shared, from, "it was too slow with its handshake"),
    };
    let remote = Remote {
        from,
        has_tls: true,
        certified: certified(&shared, &stream, from),
    };
    serve(shared, stream, remote, place).await;
}

/// What the certificate of the other end proves.
fn certified(shared: &Shared, stream: &TlsStream<TcpStream>, from: SocketAddr) -> Result<Pass, WireError> {
    let shown = stream.get_ref().1.peer_certificates();
    let who = shared.credentials.current().names.identify_chain(shown);
    let mut principal = who
        .map_err(|error| WireError::new(Code::NotProven, chain(&error)))?
        .principal;
    let facts = shown
        .and_then(|shown| facts_of(shown.first()?).ok())
        .ok_or_else(unproven)?;
    if principal.role == Role::Node {
        let text = format!(
            "your certificate names {}: it opens connections between nodes only and gives no right to read, write or \
             operate; use a client's certificate",
            principal.name
        );
        return Err(WireError::new(Code::Forbidden, text));
    }
    principal.from = Some(address_of(from));
    let issuer = shown.and_then(<[_]>::first).map(issuer_of).unwrap_or_default();
    let certificate = Some(access::Fingerprint::new(principal.role, facts.key_hash, &issuer));
    shared
        .access
        .admit(&principal.name, certificate)
        .inspect_err(|error| audit_hello(shared, principal.clone(), error))?;
    shared
        .credentials
        .note_client((&principal.name, principal.role), &facts, issuer);
    Ok(Pass {
        name: principal.name,
        role: principal.role,
        ends_ms: facts.validity.ends_ms,
        token: None,
        certificate,
    })
}

fn unproven() -> WireError {
    let text = "this needs a client certificate of this cluster, a bearer token from `isxctl token create --http --role ROLE`, \
                or a login link from `isxctl console`";
    WireError::new(Code::Forbidden, text)
}

fn turned_away(shared: &Shared, from: SocketAddr, why: &str) {
    count(&shared.counters.handshakes_failed);
    tracing::debug!(%from, "a caller of the HTTP gateway was turned away: {why}");
}
