//! Reads a node's certificates and keys, and checks that they belong together.
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::config::Config;
use crate::shell::StartError;
use crate::shell::net::transport::{accepting, transport};
use crate::shell::os::clock::now_ms;
use crate::shell::telemetry::chain;
use isx_protocol::units::{instant_text, span_text};
use isx_security::bundle::{self, TrustedCa};
use isx_security::ca::{Authority, CaError, read_key};
use isx_security::files::read_credentials;
use isx_security::lives::Validity;
use isx_security::tls::{CertificateFacts, PeerNames, client_config, facts, http_config, server_config};
use isx_security::{gateway, overlay};

/// The files' contents, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub(in crate::shell) struct Material {
    pub(in crate::shell) ca: String,
    pub(in crate::shell) certificate: String,
    pub(in crate::shell) key: String,
    /// Oldest first.
    pub(in crate::shell) ca_keys: Option<String>,
    /// The operator's chain and key for the gateway.
    gateway: Option<(String, String)>,
}

/// Material that has been checked, and the TLS settings made from it.
pub(in crate::shell) struct Loaded {
    pub(in crate::shell) material: Material,
    pub(in crate::shell) names: PeerNames,
    pub(in crate::shell) client: quinn::ClientConfig,
    pub(in crate::shell) server: quinn::ServerConfig,
    pub(in crate::shell) http: Arc<tokio_rustls::rustls::ServerConfig>,
    /// Of the node's certificate.
    pub(in crate::shell) facts: CertificateFacts,
    pub(in crate::shell) issuer: String,
    /// Of the first CA.
    pub(in crate::shell) authority: CertificateFacts,
    pub(in crate::shell) trusted: Vec<TrustedCa>,
    /// Oldest first. The last one signs for clients.
    pub(in crate::shell) signers: Vec<Authority>,
    pub(in crate::shell) gateway: Option<Validity>,
}

impl Material {
    pub(in crate::shell) fn paths(config: &Config) -> Vec<PathBuf> {
        let mut paths = vec![config.ca.clone(), config.certificate.clone(), config.key.clone()];
        paths.extend(config.ca_key.clone());
        paths.extend(config.gateway_files.iter().flatten().cloned());
        paths
    }

    pub(in crate::shell) fn read(config: &Config) -> Result<Self, StartError> {
        let read = |path: &Path| {
            read_credentials(path).map_err(|source| StartError::File {
                path: path.to_owned(),
                source,
            })
        };
        let latest = |original| overlay::resolve(&config.data_dir, original);
        Ok(Self {
            ca: latest(read(&config.ca)?)?,
            certificate: latest(read(&config.certificate)?)?,
            key: read_key(&config.key)?,
            ca_keys: config
                .ca_key
                .as_deref()
                .map(|path| latest(read_key(path)?))
                .transpose()?,
            gateway: match config.gateway_files.clone() {
                Some([chain, key]) => Some((read(&chain)?, read_key(&key)?)),
                None => None,
            },
        })
    }

    pub(in crate::shell) fn load(self, config: &Config) -> Result<Loaded, StartError> {
        let Self {
            ca, certificate, key, ..
        } = &self;
        let signers = self
            .ca_keys
            .as_ref()
            .map_or(Ok(Vec::new()), |keys| Authority::load_all(ca, keys))?;
        let own = facts(certificate)?;
        check_time(config, own.validity)?;
        let names = PeerNames::new(ca)?;
        check_identity(config, &names, certificate)?;
        let mut client = client_config(ca, certificate, key)?;
        client.transport_config(Arc::new(transport(config.mtu_max, config.idle_timeout)));
        let mut http = http_config(ca, certificate, key)?;
        if let Some((chain, key)) = &self.gateway {
            gateway::use_certificate(Arc::make_mut(&mut http), chain, key)?;
        }
        let loaded = Loaded {
            names,
            client,
            server: accepting(
                server_config(ca, certificate, key)?,
                config.mtu_max,
                config.idle_timeout,
            ),
            http,
            facts: own,
            issuer: bundle::issuer(certificate)?,
            authority: facts(ca)?,
            trusted: bundle::authorities(ca)?,
            signers: signers
                .into_iter()
                .map(|signer| signer.with_lives(config.lives))
                .collect(),
            gateway: self
                .gateway
                .as_ref()
                .map(|(chain, _)| facts(chain))
                .transpose()?
                .map(|facts| facts.validity),
            material: self,
        };
        if loaded.material.ca_keys.is_some() && loaded.node_signer().is_none() {
            return Err(CaError::OtherKey.into());
        }
        Ok(loaded)
    }
}

impl Loaded {
    pub(in crate::shell) fn node_signer(&self) -> Option<&Authority> {
        self.signers
            .iter()
            .find(|signer| *signer.certificate() == self.trusted[0])
    }
}

fn check_identity(config: &Config, names: &PeerNames, certificate: &str) -> Result<(), StartError> {
    let found = match names.identify_pem(certificate)? {
        Ok(identity) if identity.node == Some(config.node) => return Ok(()),
        Ok(identity) => format!("it is for `{}`", identity.principal.name),
        Err(error) => chain(&error),
    };
    Err(StartError::OtherCertificate {
        path: config.certificate.clone(),
        node: config.node,
        found,
    })
}

/// Whether the clock is within a certificate's time.
fn check_time(config: &Config, validity: Validity) -> Result<(), StartError> {
    let (path, now_ms) = (config.certificate.clone(), now_ms());
    if now_ms < validity.begins_ms {
        return Err(StartError::NotYetValid {
            path,
            begins: instant_text(validity.begins_ms),
            now: instant_text(now_ms / 1_000 * 1_000),
        });
    }
    match now_ms.checked_sub(validity.ends_ms) {
        None => Ok(()),
        Some(ended_ms) => Err(StartError::Ended {
            path,
            ended: instant_text(validity.ends_ms),
            ago: span_text(ended_ms),
            node: config.node,
        }),
    }
}
