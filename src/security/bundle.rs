//! The CAs in a `ca.pem`. It has two during a rotation, and the first one signs the certificates of nodes.
use pem::{EncodeConfig, LineEnding, Pem};
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, ServerName};

use crate::constraints::{self, Permitted};
use crate::tls::{TlsError, certificate, facts_of};

/// Starts the subject of every CA that isx creates.
pub(crate) const SUBJECT_PREFIX: &str = "isx cluster ";

/// The certificate of a CA.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrustedCa {
    /// Its common name, which differs between the CAs of one cluster.
    pub subject: String,
    /// Its name constraints; empty if it has none.
    pub permitted: Vec<Permitted>,
    pub(crate) der: CertificateDer<'static>,
}

impl TrustedCa {
    /// The certificate as PEM.
    pub fn pem(&self) -> String {
        encode(&Pem::new("CERTIFICATE", self.der.to_vec()))
    }
}

pub(crate) fn encode(section: &Pem) -> String {
    pem::encode_config(section, EncodeConfig::new().set_line_ending(LineEnding::LF))
}

/// Returns at least one CA. After the first, only those of isx count: a public CA that was appended for HTTPS must not admit users.
pub fn authorities(ca_pem: &str) -> Result<Vec<TrustedCa>, TlsError> {
    let read = |der: CertificateDer<'static>| {
        facts_of(&der).map(|facts| TrustedCa {
            subject: facts.subject,
            permitted: constraints::of_certificate(&der),
            der,
        })
    };
    let mut all = vec![read(certificate(ca_pem, "the authority's certificate")?)?];
    let others = CertificateDer::pem_slice_iter(ca_pem.as_bytes())
        .map_while(Result::ok)
        .skip(1)
        .flat_map(read);
    all.extend(others.filter(|other| other.subject.starts_with(SUBJECT_PREFIX)));
    Ok(all)
}

/// The subject of the CA that signed a certificate; empty if it has none.
pub fn issuer_of(der: &CertificateDer<'_>) -> String {
    let parsed = x509_parser::parse_x509_certificate(der).ok();
    let name = parsed
        .as_ref()
        .and_then(|(_, parsed)| parsed.issuer().iter_common_name().next()?.as_str().ok());
    name.unwrap_or_default().to_owned()
}

/// The same for PEM.
pub fn issuer(certificate_pem: &str) -> Result<String, TlsError> {
    Ok(issuer_of(&certificate(certificate_pem, "the certificate")?))
}

/// Whether a client that connects to this host accepts the certificate's names.
pub fn names_host(certificate_pem: &str, host: &str) -> bool {
    let check = || {
        let der = certificate(certificate_pem, "the certificate").ok()?;
        webpki::EndEntityCert::try_from(&der)
            .ok()?
            .verify_is_valid_for_subject_name(&ServerName::try_from(host).ok()?)
            .ok()
    };
    check().is_some()
}
