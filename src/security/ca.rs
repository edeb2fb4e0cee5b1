//! The cluster's authority: makes certificates and signs those of joining hosts.
use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DistinguishedName, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PublicKeyData, SanType,
};
use ring::digest;
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;

use super::certificate::{CLUSTER_NAME, CertificateFacts, client_name, key_hash, node_name};
use super::durable;
use super::lives::{Lives, Validity, drawn};
use super::token::token_hash;
use crate::bundle::{self, SUBJECT_PREFIX, TrustedCa};
use crate::constraints::{self, Permitted};
use crate::files::read_credentials;
use isx_protocol::id::{KeyHash, NodeId, base32};
use isx_protocol::message::Role;

/// How long an authority is valid: much longer than anything it signs, so that the two never expire together.
pub const AUTHORITY_VALIDITY: Duration = days(30 * 365);
/// Longest name of a client. Unit: bytes.
pub const CLIENT_NAME_BYTES_MAX: usize = 40;
/// Longest request to sign a certificate, PEM: one for a P-256 key has 400. Unit: bytes.
pub const CSR_BYTES_MAX: usize = 8 << 10;

const fn days(n: u64) -> Duration {
    Duration::from_secs(n * 24 * 3600)
}

/// Why a certificate or key could not be made or read.
#[derive(Debug, thiserror::Error)]
pub enum CaError {
    /// The certificate library refused.
    #[error("cannot make {what}")]
    Make {
        /// What was to be made.
        what: &'static str,
        /// Why not.
        #[source]
        source: rcgen::Error,
    },
    /// Not what it should be.
    #[error("cannot read {what}")]
    Read {
        /// What was to be read.
        what: &'static str,
        /// Why not.
        #[source]
        source: Box<dyn std::error::Error + Send + Sync>,
    },
    /// Key and certificate do not belong together.
    #[error("the key is not the key of the authority's certificate")]
    OtherKey,
    /// A name that can't be in a certificate.
    #[error("`{0}` can't be a client's name: use 1 to 40 of a-z, 0-9 and -, not at an end")]
    Name(String),
    /// A renewal for another key than that of the certificate that was shown.
    #[error(
        "a certificate is renewed for the key that it has; `isxctl cert issue`, by an admin, makes one for a new key"
    )]
    RenewalKey,
    /// A role that has no client certificates.
    #[error("clients are viewer, writer or admin, not {0:?}")]
    Role(Role),
}

/// A certificate and its key, PEM.
#[derive(Clone)]
pub struct Identity {
    /// The certificate.
    pub certificate_pem: String,
    /// Its private key.
    pub key_pem: String,
}

impl fmt::Debug for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Identity").finish_non_exhaustive()
    }
}

/// The authority of a cluster, with its private key.
pub struct Authority {
    certificate_pem: String,
    certificate: TrustedCa,
    pin: Pin,
    issuer: Issuer<'static, KeyPair>,
    lives: Lives,
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authority")
            .field("pin", &self.pin)
            .finish_non_exhaustive()
    }
}

impl Authority {
    /// A new authority; `cluster` is a label for people.
    pub fn create(cluster: &str) -> Result<Self, CaError> {
        Self::create_for(cluster, &[])
    }

    /// A new CA that may also name these hosts, besides `isx.internal` and loopback.
    pub fn create_for(cluster: &str, hosts: &[Permitted]) -> Result<Self, CaError> {
        let making = |source| CaError::Make {
            what: "the authority's certificate",
            source,
        };
        let key = KeyPair::generate().map_err(making)?;
        let mut params = params(
            &format!("{SUBJECT_PREFIX}{cluster}"),
            Validity::starting(now_ms(), AUTHORITY_VALIDITY),
        );
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        params.name_constraints = Some(constraints::extension(hosts));
        let certificate = params.self_signed(&key).map_err(making)?;
        Self::load(&certificate.pem(), &key.serialize_pem())
    }

    /// A CA from its files' contents. Of several certificates, it takes the first whose key is given.
    pub fn load(certificate_pem: &str, key_pem: &str) -> Result<Self, CaError> {
        let (all, first) = (Self::load_all(certificate_pem, key_pem)?, Pin::of_pem(certificate_pem)?);
        all.into_iter()
            .min_by_key(|authority| authority.pin != first)
            .ok_or(CaError::OtherKey)
    }

    /// One CA for each key that belongs to a certificate, in the order of the keys.
    pub fn load_all(certificate_pem: &str, keys_pem: &str) -> Result<Vec<Self>, CaError> {
        fn unreadable<E: std::error::Error + Send + Sync + 'static>(what: &'static str) -> impl FnOnce(E) -> CaError {
            move |source| CaError::Read {
                what,
                source: source.into(),
            }
        }
        let [a_certificate, a_key] = ["the authority's certificate", "the authority's key"];
        let trusted = bundle::authorities(certificate_pem).map_err(unreadable(a_certificate))?;
        KeyPair::from_pem(keys_pem).map_err(unreadable(a_key))?;
        let sections = pem::parse_many(keys_pem).map_err(unreadable(a_key))?;
        let mut all = Vec::new();
        for key in sections
            .iter()
            .flat_map(|section| KeyPair::from_pem(&bundle::encode(section)))
        {
            let hash = key_hash(&key.subject_public_key_info());
            let has_key = |ca: &&TrustedCa| crate::tls::facts_of(&ca.der).is_ok_and(|facts| facts.key_hash == hash);
            if let Some(certificate) = trusted.iter().find(has_key) {
                all.push(Self {
                    certificate_pem: certificate_pem.to_owned(),
                    certificate: certificate.clone(),
                    pin: Pin::of(&certificate.der),
                    issuer: Issuer::from_ca_cert_der(&certificate.der, key).map_err(unreadable(a_certificate))?,
                    lives: Lives::default(),
                });
            }
        }
        Ok(all)
    }

    /// Its own certificate. [`Authority::certificate_pem`] may have a second one.
    pub fn certificate(&self) -> &TrustedCa {
        &self.certificate
    }

    /// The same authority, whose certificates live for so long from now on.
    pub fn with_lives(mut self, lives: Lives) -> Self {
        self.lives = lives;
        self
    }

    /// How long the certificates that it signs live, the shorter of their bound and what was asked for.
    pub fn lives(&self) -> Lives {
        self.lives
    }

    /// The certificate that every node and client trusts, PEM.
    pub fn certificate_pem(&self) -> &str {
        &self.certificate_pem
    }

    /// The private key, PEM. Its holder can impersonate any principal.
    pub fn key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// The certificate's fingerprint.
    pub fn pin(&self) -> Pin {
        self.pin
    }

    /// A key and certificate for a node.
    pub fn issue_node(&self, node: NodeId, name: &str) -> Result<Identity, CaError> {
        self.issue_node_at(node, name, &[])
    }

    /// The same, with those of the hosts that the CA may name.
    pub fn issue_node_at(&self, node: NodeId, name: &str, hosts: &[String]) -> Result<Identity, CaError> {
        let key = generate_key()?;
        let certificate = self.sign_node(&key, node, name, hosts)?;
        Ok(Identity {
            certificate_pem: certificate,
            key_pem: key.serialize_pem(),
        })
    }

    /// A certificate for the key that a joining host has proven to hold. Of the request only the key is used: names
    /// and rights are the authority's to give.
    pub fn sign_node_request(&self, csr_pem: &str, node: NodeId, name: &str) -> Result<String, CaError> {
        self.sign_node_request_at(csr_pem, node, name, &[])
    }

    /// The same, with hosts as in [`Authority::issue_node_at`].
    pub fn sign_node_request_at(
        &self,
        csr_pem: &str,
        node: NodeId,
        name: &str,
        hosts: &[String],
    ) -> Result<String, CaError> {
        self.sign_node(&read_request(csr_pem)?.public_key, node, name, hosts)
    }

    fn sign_node(
        &self,
        key: &impl PublicKeyData,
        node: NodeId,
        name: &str,
        hosts: &[String],
    ) -> Result<String, CaError> {
        let mut params = node_params(node, name, self.lives.node)?;
        for host in hosts
            .iter()
            .filter(|host| constraints::permits(&self.certificate.permitted, host))
        {
            let name = host_name(host)?;
            if !params.subject_alt_names.contains(&name) {
                params.subject_alt_names.push(name);
            }
        }
        self.sign(&params, key)
    }

    /// The same for a client. It lives for `life` where that is given and shorter than what is configured.
    pub fn sign_client_request(
        &self,
        csr_pem: &str,
        name: &str,
        role: Role,
        life: Option<Duration>,
    ) -> Result<String, CaError> {
        let key = read_request(csr_pem)?.public_key;
        let life = life.unwrap_or(self.lives.client).min(self.lives.client);
        self.sign(&client_params(name, role, new_validity(life))?, &key)
    }

    /// Renews the certificate that a client has `shown`: for its key, and for as long as it lived or for `life` or what
    /// is configured, whichever is shortest. Nothing is drawn off the life: it would shrink with each renewal.
    pub fn renew_client(
        &self,
        shown: &CertificateFacts,
        csr_pem: &str,
        name: &str,
        role: Role,
        life: Option<Duration>,
    ) -> Result<String, CaError> {
        let key = read_request(csr_pem)?.public_key;
        if key_hash(&key.subject_public_key_info()) != shown.key_hash {
            return Err(CaError::RenewalKey);
        }
        let most = life.unwrap_or(self.lives.client).min(self.lives.client);
        let validity = match u128::from(shown.validity.life_ms()) <= most.as_millis() {
            true => shown.validity.renewed(now_ms()),
            false => Validity::starting(now_ms(), most),
        };
        self.sign(&client_params(name, role, validity)?, &key)
    }

    /// A key and certificate for a client or operator.
    pub fn issue_client(&self, name: &str, role: Role) -> Result<Identity, CaError> {
        let key = generate_key()?;
        let certificate = self.sign(&client_params(name, role, new_validity(self.lives.client))?, &key)?;
        Ok(Identity {
            certificate_pem: certificate,
            key_pem: key.serialize_pem(),
        })
    }

    fn sign(&self, params: &CertificateParams, key: &impl PublicKeyData) -> Result<String, CaError> {
        let certificate = params.signed_by(key, &self.issuer).map_err(|source| CaError::Make {
            what: "a certificate",
            source,
        })?;
        Ok(certificate.pem())
    }
}

/// The key that a certificate signing request is for. The request is signed with it: its sender holds it.
pub fn request_key(csr_pem: &str) -> Result<KeyHash, CaError> {
    let request = read_request(csr_pem)?;
    Ok(key_hash(&request.public_key.subject_public_key_info()))
}

fn read_request(csr_pem: &str) -> Result<CertificateSigningRequestParams, CaError> {
    let unreadable = |source: Box<dyn std::error::Error + Send + Sync>| CaError::Read {
        what: "the certificate signing request",
        source,
    };
    if csr_pem.len() > CSR_BYTES_MAX {
        return Err(unreadable(format!("it has more than {CSR_BYTES_MAX} bytes").into()));
    }
    CertificateSigningRequestParams::from_pem(csr_pem).map_err(|source| unreadable(source.into()))
}

/// A fresh key and a request to sign a certificate for it: what a joining host sends. The key never leaves the host.
pub fn certificate_request(name: &str) -> Result<CertificateRequest, CaError> {
    request_with(name, &generate_key()?, &[])
}

/// The same for a key that is there already.
pub fn certificate_request_for(name: &str, key_pem: &str) -> Result<CertificateRequest, CaError> {
    certificate_request_at(name, key_pem, &[])
}

/// The hosts that a request of [`certificate_request_at`] lists.
pub fn requested_hosts(csr_pem: &str) -> Result<Vec<String>, CaError> {
    let hosts = read_request(csr_pem)?
        .params
        .subject_alt_names
        .into_iter()
        .filter_map(|name| match name {
            SanType::DnsName(name) => Some(name.to_string()),
            SanType::IpAddress(address) => Some(address.to_string()),
            _ => None,
        });
    Ok(hosts.collect())
}

/// A request for an existing key, which lists the hosts that a node is reached at.
pub fn certificate_request_at(name: &str, key_pem: &str, hosts: &[String]) -> Result<CertificateRequest, CaError> {
    let key = KeyPair::from_pem(key_pem).map_err(|source| CaError::Read {
        what: "the key",
        source: source.into(),
    })?;
    request_with(name, &key, hosts)
}

fn request_with(name: &str, key: &KeyPair, hosts: &[String]) -> Result<CertificateRequest, CaError> {
    let making = |source| CaError::Make {
        what: "a certificate signing request",
        source,
    };
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(name);
    params.subject_alt_names = hosts.iter().map(|host| host_name(host)).collect::<Result<_, _>>()?;
    let request = params.serialize_request(key).map_err(making)?;
    Ok(CertificateRequest {
        csr_pem: request.pem().map_err(making)?,
        key_pem: key.serialize_pem(),
    })
}

/// See [`certificate_request`].
#[derive(Clone)]
pub struct CertificateRequest {
    /// Goes to the cluster.
    pub csr_pem: String,
    /// Stays.
    pub key_pem: String,
}

/// Fingerprint of an authority's certificate: SHA-256 of its DER form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pin(pub [u8; 32]);

impl Pin {
    /// The fingerprint of a certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Self {
        let digest = digest::digest(&digest::SHA256, certificate);
        Self(digest.as_ref().try_into().expect("SHA-256 has 32 bytes"))
    }

    /// The fingerprint of the first certificate in a PEM text.
    pub fn of_pem(pem: &str) -> Result<Self, CaError> {
        Ok(Self::of(&certificate_of(pem)?))
    }
}

impl fmt::Display for Pin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&base32().encode(&self.0))
    }
}

/// Everything a host needs to join, in one line: where, whom to trust, and the right to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinLine {
    /// Members, `n1@host:port`; `host:port` lets any node of the authority answer, also one that has left.
    pub endpoints: Vec<String>,
    /// Fingerprint of the cluster's authority.
    pub pin: Pin,
    /// The right to join. Secret.
    pub token: String,
}

impl fmt::Display for JoinLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{JOIN_PREFIX}{}:{}:{}",
            self.endpoints.join(","),
            self.pin,
            self.token
        )
    }
}

/// Text that is no join line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("not a join line: {0}; it looks like `isx-join:NODE@HOST:PORT:PIN:isx1...`, made by `isxctl token create`")]
pub struct ParseJoinLineError(&'static str);

impl FromStr for JoinLine {
    type Err = ParseJoinLineError;

    fn from_str(text: &str) -> Result<Self, ParseJoinLineError> {
        let rest = text
            .trim()
            .strip_prefix(JOIN_PREFIX)
            .ok_or(ParseJoinLineError("it does not begin with `isx-join:`"))?;
        let (rest, token) = rest
            .rsplit_once(':')
            .ok_or(ParseJoinLineError("the token is missing"))?;
        let (endpoints, pin) = rest.rsplit_once(':').ok_or(ParseJoinLineError("the pin is missing"))?;
        let pin = base32()
            .decode(pin.as_bytes())
            .ok()
            .and_then(|bytes| bytes.try_into().ok())
            .ok_or(ParseJoinLineError("the pin is not 52 characters of base 32"))?;
        if token_hash(token).is_none() {
            return Err(ParseJoinLineError("the token is misspelt or cut short"));
        }
        let endpoints: Vec<String> = endpoints.split(',').map(str::to_owned).collect();
        if endpoints.iter().any(|e| !e.contains(':')) {
            return Err(ParseJoinLineError("an endpoint is not NODE@HOST:PORT"));
        }
        Ok(Self {
            endpoints,
            pin: Pin(pin),
            token: token.to_owned(),
        })
    }
}

/// A file of the security material could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// Not written.
    #[error("cannot write `{path}`")]
    Write {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// Not read.
    #[error("cannot read `{path}`")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// A key that every user on the machine can read.
    #[error("everybody on this machine can read the key `{path}` (mode {mode:03o}); run `chmod 600 {path}`")]
    Exposed {
        /// The file.
        path: PathBuf,
        /// Its permissions.
        mode: u32,
    },
}

/// Writes a private key: a new file that only its owner may read, on disk before this returns. Never replaces one.
pub fn write_key(path: &Path, pem: &str) -> Result<(), FileError> {
    write_new(path, pem, 0o600)
}

/// Writes a certificate: a new file that all may read. Never replaces one.
pub fn write_certificate(path: &Path, pem: &str) -> Result<(), FileError> {
    write_new(path, pem, 0o644)
}

/// Puts a certificate in the place of another one: whole or not at all, and on disk before this returns.
pub fn replace_certificate(path: &Path, pem: &str) -> Result<(), FileError> {
    durable::replace(path, pem, 0o644).map_err(|source| FileError::Write {
        path: path.to_owned(),
        source,
    })
}

/// Reads a private key; refuses one that is open to every user on the machine.
pub fn read_key(path: &Path) -> Result<String, FileError> {
    let reading = |source| FileError::Read {
        path: path.to_owned(),
        source,
    };
    let mode = std::fs::metadata(path).map_err(reading)?.permissions().mode() & 0o777;
    if mode & 0o007 != 0 {
        return Err(FileError::Exposed {
            path: path.to_owned(),
            mode,
        });
    }
    read_credentials(path).map_err(reading)
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), FileError> {
    let write = || -> io::Result<()> {
        durable::create(path, text, mode)?;
        durable::sync_directory(durable::parent(path))
    };
    write().map_err(|source| FileError::Write {
        path: path.to_owned(),
        source,
    })
}

fn certificate_of(pem: &str) -> Result<CertificateDer<'static>, CaError> {
    CertificateDer::from_pem_slice(pem.as_bytes()).map_err(|source| CaError::Read {
        what: "the authority's certificate",
        source: source.into(),
    })
}

fn generate_key() -> Result<KeyPair, CaError> {
    KeyPair::generate().map_err(|source| CaError::Make { what: "a key", source })
}

fn node_params(node: NodeId, name: &str, life: Duration) -> Result<CertificateParams, CaError> {
    let mut params = params(&format!("{node} {name}"), new_validity(life));
    params.subject_alt_names = vec![dns(&node_name(node))?, dns(CLUSTER_NAME)?];
    // What speaks HTTP checks the address that it dials. That of this machine says nothing about any other.
    let own = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    params.subject_alt_names.extend(own.map(SanType::IpAddress));
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

fn client_params(name: &str, role: Role, validity: Validity) -> Result<CertificateParams, CaError> {
    if !is_client_name(name) {
        return Err(CaError::Name(name.to_owned()));
    }
    let dns_name = client_name(name, role).ok_or(CaError::Role(role))?;
    let mut params = params(name, validity);
    params.subject_alt_names = vec![dns(&dns_name)?];
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

/// Of a certificate that is no renewal.
fn new_validity(life: Duration) -> Validity {
    Validity::starting(now_ms(), drawn(life, random()))
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis() as u64
}

fn params(label: &str, validity: Validity) -> CertificateParams {
    let at = |ms| UNIX_EPOCH + Duration::from_millis(ms);
    let mut params = CertificateParams::default();
    params.distinguished_name = common_name(label);
    params.not_before = at(validity.begins_ms).into();
    params.not_after = at(validity.ends_ms).into();
    params.use_authority_key_identifier_extension = true;
    params
}

/// Whether a client may be called so: a name that is no part of another one's.
pub fn is_client_name(name: &str) -> bool {
    let fine = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    (1..=CLIENT_NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(fine)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

fn random() -> u64 {
    let mut bytes = [0; 8];
    getrandom::fill(&mut bytes).expect("the operating system gives randomness");
    u64::from_le_bytes(bytes)
}

fn common_name(label: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    // X.520 allows 64 characters.
    name.push(DnType::CommonName, label.chars().take(64).collect::<String>());
    name
}

fn host_name(host: &str) -> Result<SanType, CaError> {
    host.parse().map(SanType::IpAddress).or_else(|_| dns(host))
}

fn dns(name: &str) -> Result<SanType, CaError> {
    let name = name.try_into().map_err(|source| CaError::Make {
        what: "a certificate's name",
        source,
    })?;
    Ok(SanType::DnsName(name))
}

const JOIN_PREFIX: &str = "isx-join:";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::token::new_token;

    #[test]
    fn an_authority_survives_its_files() {
        let first = Authority::create("dev").expect("made");
        let again = Authority::load(first.certificate_pem(), &first.key_pem()).expect("read");
        assert_eq!(first.pin(), again.pin());
        let other = Authority::create("dev").expect("made");
        assert!(matches!(
            Authority::load(first.certificate_pem(), &other.key_pem()),
            Err(CaError::OtherKey)
        ));
    }

    #[test]
    fn join_lines_print_and_parse() {
        let authority = Authority::create("dev").expect("made");
        let line = JoinLine {
            endpoints: vec!["n1.example:7401".to_owned(), "n2@[::1]:7402".to_owned()],
            pin: authority.pin(),
            token: new_token(),
        };
        assert_eq!(line.to_string().parse(), Ok(line.clone()));
        for wrong in [
            "",
            "isx-join:",
            "isx-join:a:1:abc:isx1.x.y",
            "isx-join:a:b",
            &line.to_string()[4..],
        ] {
            assert!(wrong.parse::<JoinLine>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn keys_are_private_and_never_replaced() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("n1.key");
        write_key(&path, "secret").expect("written");
        assert_eq!(read_key(&path).expect("private"), "secret");
        assert!(matches!(write_key(&path, "other"), Err(FileError::Write { .. })));
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o644)).expect("ours");
        assert!(matches!(read_key(&path), Err(FileError::Exposed { mode: 0o644, .. })));
    }

    #[test]
    fn names_that_would_be_somebody_else_are_refused() {
        let authority = Authority::create("dev").expect("made");
        for name in ["", "n1.node", "a.admin", "Ada", "-a", "a-", &"a".repeat(41)] {
            assert!(
                matches!(authority.issue_client(name, Role::Viewer), Err(CaError::Name(_))),
                "{name}"
            );
        }
        assert!(matches!(
            authority.issue_client("ada", Role::Node),
            Err(CaError::Role(_))
        ));
    }
}
