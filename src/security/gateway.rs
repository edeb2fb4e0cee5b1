//! The operator's own certificate for the HTTPS gateway.
use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::constraints::is_within;
use crate::tls::{CLUSTER_NAME, TlsError, certificate, unusable};

/// Clients that request `isx.internal` trust only the cluster's CA, so they keep getting the node's certificate.
#[derive(Debug)]
struct ByServerName {
    built_in: Arc<dyn ResolvesServerCert>,
    own: Arc<CertifiedKey>,
}

impl ResolvesServerCert for ByServerName {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        match hello.server_name() {
            Some(name) if is_within(name, CLUSTER_NAME) => self.built_in.resolve(hello),
            _ => Some(self.own.clone()),
        }
    }
}

/// Makes the settings of [`http_config`](crate::tls::http_config) present this chain, whose first certificate is the server's.
pub fn use_certificate(config: &mut rustls::ServerConfig, chain_pem: &str, key_pem: &str) -> Result<(), TlsError> {
    let unreadable = |what| move |source| TlsError::Pem { what, source };
    certificate(chain_pem, "`http.certificate`")?;
    let chain = CertificateDer::pem_slice_iter(chain_pem.as_bytes())
        .collect::<Result<_, _>>()
        .map_err(unreadable("`http.certificate`"))?;
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes())
        .map_err(unreadable("`http.key` as a key without a passphrase"))?;
    let own = CertifiedKey::from_der(chain, key, config.crypto_provider())
        .map_err(unusable("the first certificate in `http.certificate` with `http.key`"))?;
    config.cert_resolver = Arc::new(ByServerName {
        built_in: config.cert_resolver.clone(),
        own: Arc::new(own),
    });
    Ok(())
}
