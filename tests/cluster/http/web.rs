//! HTTP over TLS as any library speaks it, with the certificates of a test's cluster.
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::{CONTENT_TYPE, HeaderMap, HeaderName};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::{ClientConfig, RootCertStore};
use tokio_rustls::{TlsConnector, rustls};

use crate::support::Cluster;

/// One caller of one node.
#[derive(Clone)]
pub struct Web {
    pub address: SocketAddr,
    tls: Arc<ClientConfig>,
}

/// An answer that has arrived.
#[derive(Debug)]
pub struct Answer {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Answer {
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    pub fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name).unwrap_or_else(|| panic!("no {name}: {self:?}"));
        value.to_str().expect("ASCII")
    }
}

impl Web {
    /// The operator of a cluster.
    pub fn admin(cluster: &Cluster, address: SocketAddr) -> Self {
        Self::of(
            &cluster.context.ca,
            address,
            Some((&cluster.context.certificate, &cluster.context.key)),
        )
    }

    /// A client with this certificate and key, or with none.
    pub fn of(ca: &Path, address: SocketAddr, identity: Option<(&Path, &Path)>) -> Self {
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_file(ca).expect("the authority");
        roots.add(ca).expect("a certificate");
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let builder = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let builder = builder.expect("versions").with_root_certificates(roots);
        let tls = match identity {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = vec![CertificateDer::from_pem_file(certificate).expect("a certificate")];
                let key = PrivateKeyDer::from_pem_file(key).expect("a key");
                builder.with_client_auth_cert(chain, key).expect("they fit")
            }
        };
        Self {
            address,
            tls: Arc::new(tls),
        }
    }

    /// A connection of its own.
    pub async fn connect(&self) -> std::io::Result<TlsStream<TcpStream>> {
        let stream = TcpStream::connect(self.address).await?;
        let name = ServerName::from(self.address.ip());
        TlsConnector::from(self.tls.clone()).connect(name, stream).await
    }

    pub async fn open(&self) -> SendRequest<Full<Bytes>> {
        let stream = self.connect().await.expect("a connection");
        let (sender, connection) = handshake(TokioIo::new(stream)).await.expect("HTTP");
        tokio::spawn(connection);
        sender
    }

    /// One request on a connection of its own: `"PUT /v1/campaign/a"`, headers, a body.
    pub async fn ask(&self, line: &str, headers: &[(&str, &str)], body: impl Into<Bytes>) -> Answer {
        let mut sender = self.open().await;
        ask_on(&mut sender, line, headers, body).await
    }

    pub async fn get(&self, path: &str) -> Answer {
        self.ask(&format!("GET {path}"), &[], "").await
    }

    /// A request with a JSON body.
    pub async fn send(&self, line: &str, headers: &[(&str, &str)], body: Value) -> Answer {
        self.ask(line, &with_type("application/json", headers), body.to_string())
            .await
    }

    pub async fn put(&self, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        self.ask(
            &format!("PUT {path}"),
            &with_type("application/json", headers),
            body.to_owned(),
        )
        .await
    }
}

/// The headers, and the body's kind.
pub fn with_type<'a>(kind: &'a str, headers: &[(&'a str, &'a str)]) -> Vec<(&'a str, &'a str)> {
    [&[(CONTENT_TYPE_NAME, kind)], headers].concat()
}

const CONTENT_TYPE_NAME: &str = "content-type";

pub async fn ask_on(
    sender: &mut SendRequest<Full<Bytes>>,
    line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> Answer {
    let response = begin_on(sender, line, headers, body).await.expect("an answer");
    let (head, body) = response.into_parts();
    Answer {
        status: head.status,
        headers: head.headers,
        body: body.collect().await.expect("a whole body").to_bytes(),
    }
}

pub async fn begin_on(
    sender: &mut SendRequest<Full<Bytes>>,
    line: &str,
    headers: &[(&str, &str)],
    body: impl Into<Bytes>,
) -> hyper::Result<Response<Incoming>> {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let mut request = Request::builder()
        .method(method)
        .uri(path)
        .header("host", "isx.internal");
    for (name, value) in headers {
        request = request.header(HeaderName::try_from(*name).expect("a name"), *value);
    }
    debug_assert_eq!(CONTENT_TYPE.as_str(), CONTENT_TYPE_NAME);
    sender
        .send_request(request.body(Full::new(body.into())).expect("a request"))
        .await
}
