//! The callers of `benches/calls.py` and `benches/workflows.py`. Each has one HTTP/1.1 connection, and posts 300 bytes of JSON in a closed loop.
//!
//! | variable | |
//! |---|---|
//! | `LOAD_ADDRESSES` | `IP:PORT,...`; callers are spread over them |
//! | `LOAD_PATH` | `{key}` stands for the key |
//! | `LOAD_KEYS`, `LOAD_CALLERS` | how many |
//! | `LOAD_SECONDS` | calls random keys for this long; 0 calls each key once |
//! | `LOAD_CA`, `LOAD_TOKEN` | optional: a PEM file, which turns on TLS, and a bearer token |
//!
//! It prints one JSON object. Any status other than 200 and 201 counts as an error.
use std::env::var;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::{TlsConnector, rustls};

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;
type Connection = SendRequest<Full<Bytes>>;

struct Load {
    path: String,
    authorization: Option<String>,
    keys: usize,
    callers: usize,
    duration: Duration,
}

fn setting(name: &str) -> Result<String> {
    Ok(var(name).map_err(|error| format!("{name}: {error}"))?)
}

fn connector(ca: &str) -> Result<TlsConnector> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(ca)?)?;
    let config = rustls::ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into());
    let config = config
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots);
    Ok(Arc::new(config.with_no_client_auth()).into())
}

async fn connect(address: SocketAddr, tls: Option<&TlsConnector>) -> Result<Connection> {
    async fn handshake(stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static) -> Result<Connection> {
        let (connection, driver) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(driver);
        Ok(connection)
    }
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => handshake(tls.connect(address.ip().into(), stream).await?).await,
        None => handshake(stream).await,
    }
}

/// The latencies of the successful calls, and the answers to the others.
async fn caller(
    load: Arc<Load>,
    number: usize,
    host: String,
    mut connection: Connection,
) -> Result<(Vec<Duration>, Vec<String>)> {
    let (began, mut latencies, mut errors) = (Instant::now(), Vec::new(), Vec::new());
    let mut once = (number..load.keys).step_by(load.callers);
    let mut next_key = || match load.duration {
        Duration::ZERO => once.next(),
        duration => (began.elapsed() < duration).then(|| fastrand::usize(..load.keys)),
    };
    while let Some(key) = next_key() {
        let mut request = hyper::Request::post(load.path.replace("{key}", &format!("k{key:07}")))
            .header("host", &host)
            .header("prefer", "wait=20")
            .header("content-type", "application/json");
        if let Some(authorization) = &load.authorization {
            request = request.header("authorization", authorization);
        }
        let body = format!(r#"{{"text":"{}"}}"#, format!("{:017x}", fastrand::u64(..)).repeat(17));
        let sent = Instant::now();
        connection.ready().await?;
        let (head, body) = connection.send_request(request.body(body.into())?).await?.into_parts();
        let body = body.collect().await?.to_bytes();
        match head.status.as_u16() {
            200 | 201 => latencies.push(sent.elapsed()),
            status => errors.push(format!("{status} {}", String::from_utf8_lossy(&body))),
        }
    }
    Ok((latencies, errors))
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let load = Arc::new(Load {
        path: setting("LOAD_PATH")?,
        authorization: var("LOAD_TOKEN").ok().map(|token| format!("Bearer {token}")),
        keys: setting("LOAD_KEYS")?.parse::<std::num::NonZeroUsize>()?.get(),
        callers: setting("LOAD_CALLERS")?.parse()?,
        duration: Duration::try_from_secs_f64(setting("LOAD_SECONDS")?.parse()?)?,
    });
    let tls = var("LOAD_CA").ok().map(|ca| connector(&ca)).transpose()?;
    let mut callers = Vec::new();
    for (number, address) in setting("LOAD_ADDRESSES")?
        .split(',')
        .cycle()
        .take(load.callers)
        .enumerate()
    {
        let connection = connect(address.parse()?, tls.as_ref()).await?;
        callers.push(caller(load.clone(), number, address.to_owned(), connection));
    }
    let (began, mut latencies, mut errors) = (Instant::now(), Vec::new(), Vec::new());
    for result in JoinSet::from_iter(callers).join_all().await {
        let (good, bad) = result?;
        latencies.extend(good);
        errors.extend(bad);
    }
    let (calls, seconds) = (latencies.len(), began.elapsed().as_secs_f64());
    if let Some(first) = errors.first() {
        eprintln!("{} errors, such as: {first}", errors.len());
    }
    latencies.sort_unstable();
    let ms = |percent: usize| {
        latencies
            .get(calls * percent / 100)
            .map(|latency| latency.as_secs_f64() * 1e3)
    };
    let (p50, p99) = ms(50).zip(ms(99)).ok_or("no call succeeded")?;
    let errors = errors.len();
    println!(r#"{{"calls":{calls},"seconds":{seconds},"p50Ms":{p50},"p99Ms":{p99},"errors":{errors}}}"#);
    Ok(())
}
