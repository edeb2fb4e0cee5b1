//! A host becomes a node: it makes a key, shows a token, and gets an id, a certificate and its cluster's members.
//!
//! The private key never leaves the host, and it is written before any member is asked: a host whose answer got lost asks
//! again with the same key and gets the same id. So does a host that crashed: [`isx_security::joining`] writes the files.
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::time::timeout;

use super::inheritance::Gateway;
use super::join::named_signers;
use crate::config::{Config, ConfigError};
use crate::shell::net::transport::transport;
use crate::shell::net::wire::{GREETING_TIMEOUT, Wire};
use crate::shell::telemetry::chain;
use isx_protocol::endpoint::Endpoint;
use isx_protocol::error::{Class, Code, WireError};
use isx_protocol::hello::{
    FEATURE_LEVEL, Hello, HelloReply, PROTOCOL_NEWEST, PROTOCOL_OLDEST, explain_refusal, negotiate,
};
use isx_protocol::id::{ClusterId, NodeId};
use isx_protocol::member::{Identity, check_address, check_label, check_name, id_in};
use isx_protocol::previous::Dialect;
use isx_protocol::request::{Joined, Request, RequestFrame, Response};
use isx_protocol::shard_map::NodeInfo;
use isx_security::ca::{CaError, CertificateRequest, FileError, JoinLine, ParseJoinLineError, Pin};
use isx_security::joining::{CONFIG, DATA_DIR, JoinFilesError, Joining, NodeFiles};
use isx_security::tls::{CLUSTER_NAME, TlsError, joining_config, node_name, server_config};

/// How long one member may take to answer: it asks the directory for an id.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a host goes on asking members that are there and cannot do it just now: several elections of the directory.
const LEADER_PATIENCE: Duration = Duration::from_secs(30);

/// What a host says of itself.
#[derive(Debug, Clone)]
pub struct Enrolment {
    /// The node's name.
    pub name: String,
    /// Its failure domain.
    pub zone: String,
    /// Where it will listen.
    pub listen: SocketAddr,
    /// Where it will be reached.
    pub advertise: String,
    /// Where its configuration, certificates and data go.
    pub dir: PathBuf,
}

/// What a host that has joined has now.
#[derive(Debug, Clone)]
pub struct Enrolled {
    /// What the cluster said.
    pub joined: Joined,
    /// The configuration file, ready to run.
    pub config: PathBuf,
}

/// Why a host did not join.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The line.
    #[error(transparent)]
    Line(#[from] ParseJoinLineError),
    /// What the command line says of this host.
    #[error("{flag}: {why}; nothing was sent")]
    Arguments {
        /// The flag.
        flag: &'static str,
        /// The rule that it is against.
        why: String,
    },
    /// The line can't be read.
    #[error("cannot read the join line from `{path}`")]
    ReadLine {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: io::Error,
    },
    /// The directory is in use.
    #[error("`{path}` exists: this host has joined already, or another node's files are here; choose another --dir")]
    Exists {
        /// The file.
        path: PathBuf,
    },
    /// A file.
    #[error(transparent)]
    File(#[from] FileError),
    /// A certificate.
    #[error(transparent)]
    Certificate(#[from] CaError),
    /// TLS settings.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// No node answered.
    #[error("no member let this host in: {}", tried.iter().map(|(e, why)| format!("{e}: {why}")).collect::<Vec<_>>().join("; "))]
    Unreachable {
        /// Where, and why not.
        tried: Vec<(String, String)>,
        /// Whether one of them could not do it just now: the directory elects a leader, or it starts.
        is_passing: bool,
        /// What a member said that does not hold the authority's key, where none that does was reached.
        waits_for_signer: Option<String>,
    },
    /// A member said no.
    #[error("`{endpoint}` refused")]
    Refused {
        /// Which.
        endpoint: String,
        /// Why.
        #[source]
        source: WireError,
    },
    /// The node that answered does not match the join line.
    #[error("the answer does not fit the join line: {0}")]
    NotIt(String),
    /// The configuration that was made is not valid.
    #[error(transparent)]
    Config(#[from] Box<ConfigError>),
    /// The operating system.
    #[error("the operating system refused")]
    System(#[from] io::Error),
}

impl From<JoinFilesError> for EnrollError {
    fn from(error: JoinFilesError) -> Self {
        match error {
            JoinFilesError::Exists(path) => Self::Exists { path },
            JoinFilesError::File(error) => Self::File(error),
            JoinFilesError::Key(error) => Self::Certificate(error),
            JoinFilesError::System(error) => Self::System(error),
        }
    }
}

/// Looks whether the configuration that this host would get is one that `isxd` accepts. No member has been asked yet, and no
/// file has been written.
fn check(enrolment: &Enrolment) -> Result<(), EnrollError> {
    // The id is the cluster's to give; a name that is spelt like one gets that one.
    let id = id_in(&enrolment.name).unwrap_or(NodeId(1));
    let text = config_text(enrolment, ClusterId(1), (id, &enrolment.name), &[]);
    let Err(error) = Config::parse(&enrolment.dir.join(CONFIG), &text, &|_| None) else {
        return Ok(());
    };
    let ConfigError::Value { key, why, .. } = &error else {
        return Err(Box::new(error).into());
    };
    let is_reached_elsewhere = enrolment.advertise != enrolment.listen.to_string();
    let flag = match key.as_str() {
        "node.name" | "node.id" => "--name",
        "node.zone" => "--zone",
        "node.advertise" if is_reached_elsewhere => "--advertise",
        "node.advertise" => "--advertise is missing, and for --listen",
        _ => "--listen",
    };
    let why = why.clone();
    Err(EnrollError::Arguments { flag, why })
}

/// Joins the cluster of a join line; where a person has to say yes, waits for it. `waits` is told why, once.
pub fn enroll(line: &str, enrolment: &Enrolment, waits: &mut dyn FnMut(&str)) -> Result<Enrolled, EnrollError> {
    enroll_with(line, enrolment, Gateway::Off, waits)
}

/// Like [`enroll`], with an HTTP gateway. `waits` is also told if the node gets none.
pub fn enroll_with(
    line: &str,
    enrolment: &Enrolment,
    gateway: Gateway,
    waits: &mut dyn FnMut(&str),
) -> Result<Enrolled, EnrollError> {
    let line: JoinLine = line.parse()?;
    check(enrolment)?;
    let config = enrolment.dir.join(CONFIG);
    let joining = Joining::begin(&enrolment.dir, &enrolment.name, line.pin)?;
    let request = joining.request();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let joined = runtime.block_on(async {
        let mut is_told = false;
        let began = Instant::now();
        loop {
            match ask_all(&line, enrolment, request).await {
                // As with an approval: it takes as long as it takes until a node with the key is back.
                Err(EnrollError::Unreachable {
                    waits_for_signer: Some(why),
                    ..
                }) => {
                    if !std::mem::replace(&mut is_told, true) {
                        waits(&why);
                    }
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
                // The members are there: who leads the directory will be known in a moment.
                Err(EnrollError::Unreachable { is_passing: true, .. }) if began.elapsed() < LEADER_PATIENCE => {
                    tokio::time::sleep(Duration::from_millis(200)).await;
                }
                Err(EnrollError::Refused { source, .. }) if source.code == Code::NodePending => {
                    if !std::mem::replace(&mut is_told, true) {
                        waits(&source.text);
                    }
                    tokio::time::sleep(Duration::from_millis(u64::from(source.retry_after_ms).max(200))).await;
                }
                ended => return ended,
            }
        }
    })?;
    if Pin::of_pem(&joined.ca_pem)? != line.pin {
        return Err(EnrollError::NotIt("its authority is another one".to_owned()));
    }
    // The certificate is for our key, or this fails.
    server_config(&joined.ca_pem, &joined.certificate_pem, &request.key_pem)?;
    let http = gateway
        .section(enrolment.listen, &joined)
        .inspect_err(|warning| waits(warning));
    let own = (joined.node.id, joined.node.name.as_str());
    let text = config_text(enrolment, joined.cluster, own, &joined.seeds) + &http.unwrap_or_default();
    Config::parse(&config, &text, &|_| None).map_err(Box::new)?;
    joining.finish(&NodeFiles {
        cluster: joined.cluster,
        node: joined.node.id,
        ca_pem: &joined.ca_pem,
        certificate_pem: &joined.certificate_pem,
        config: &text,
    })?;
    Ok(Enrolled { joined, config })
}

async fn ask_all(line: &JoinLine, enrolment: &Enrolment, request: &CertificateRequest) -> Result<Joined, EnrollError> {
    let mut client = joining_config(line.pin)?;
    client.transport_config(Arc::new(transport(1452, Duration::from_secs(10))));
    let mut tried = Vec::new();
    let (mut is_passing, mut is_signer_silent) = (false, true);
    let mut waits_for_signer = None;
    let mut endpoints = line.endpoints.clone();
    let mut next = 0;
    while let Some(endpoint) = endpoints.get(next).cloned() {
        next += 1;
        let endpoint = &endpoint;
        let at = Endpoint::from(&**endpoint);
        let asked = timeout(ANSWER_TIMEOUT, ask(&at, &client, &line.token, enrolment, request));
        let why = match asked.await {
            Ok(Ok(Response::Joined(joined))) => return Ok(*joined),
            // Another member may be able to, or this one soon.
            Ok(Ok(Response::Error(error))) if named_signers(&error).is_some() => {
                // The line may be older than the nodes with the key.
                let signers = named_signers(&error).unwrap_or_default();
                let new = signers.into_iter().take(SIGNERS_ASKED);
                let new: Vec<String> = new.filter(|signer| !endpoints.contains(signer)).collect();
                endpoints.extend(new);
                waits_for_signer = Some(error.text.clone());
                error.to_string()
            }
            Ok(Ok(Response::Error(error))) if may_pass(error.code) => {
                is_passing |= may_pass(error.code);
                is_signer_silent = false;
                error.to_string()
            }
            Ok(Ok(Response::Error(source))) => {
                let endpoint = endpoint.clone();
                return Err(EnrollError::Refused { endpoint, source });
            }
            Ok(Ok(_)) => return Err(EnrollError::NotIt("it is no answer to a request to join".to_owned())),
            Ok(Err(why)) => why,
            Err(_) => format!("no answer within {ANSWER_TIMEOUT:?}"),
        };
        tried.push((endpoint.clone(), why));
    }
    Err(EnrollError::Unreachable {
        tried,
        is_passing,
        waits_for_signer: waits_for_signer.filter(|_| is_signer_silent),
    })
}

/// Nodes with the authority's key that are asked although the join line does not name them. Unit: nodes.
const SIGNERS_ASKED: usize = 8;

/// Whether the same request, which names the same node each time, may do better in a moment.
fn may_pass(code: Code) -> bool {
    matches!(code.class(), Class::Retry | Class::Unknown) && code != Code::NodePending
}

pub(in crate::shell) async fn connect(
    endpoint: &Endpoint,
    client: &quinn::ClientConfig,
) -> Result<(quinn::Endpoint, quinn::Connection), String> {
    let addresses = isx_dial::resolve(&endpoint.address)
        .await
        .map_err(|error| error.to_string())?;
    // The token goes to whichever node answers: where the line names a node, only that node may.
    let name = endpoint.node.map_or(CLUSTER_NAME.to_owned(), node_name);
    let start = |to: SocketAddr| {
        let any: SocketAddr = if to.is_ipv6() {
            (std::net::Ipv6Addr::UNSPECIFIED, 0).into()
        } else {
            (std::net::Ipv4Addr::UNSPECIFIED, 0).into()
        };
        let local = quinn::Endpoint::client(any).map_err(|error| error.to_string())?;
        let connecting = local
            .connect_with(client.clone(), to, &name)
            .map_err(|error| error.to_string())?;
        Ok(async { Ok((local, connecting.await.map_err(|error| chain(&error))?)) })
    };
    let deadline = tokio::time::Instant::now() + GREETING_TIMEOUT;
    let timed_out = format!("nobody there within {GREETING_TIMEOUT:?}");
    addresses.connect(deadline, timed_out, start).await
}

async fn ask(
    endpoint: &Endpoint,
    client: &quinn::ClientConfig,
    token: &str,
    enrolment: &Enrolment,
    request: &CertificateRequest,
) -> Result<Response, String> {
    let (local, connection) = connect(endpoint, client).await?;
    let (send, recv) = connection.open_bi().await.map_err(|error| error.to_string())?;
    let mut wire = Wire::new(connection, send, recv);
    let hello = Hello {
        protocol: (PROTOCOL_OLDEST, PROTOCOL_NEWEST),
        cluster: None,
        feature_level: FEATURE_LEVEL,
        node: None,
        software: concat!("isxd ", env!("CARGO_PKG_VERSION")).to_owned(),
    };
    wire.send(&hello).await.map_err(|error| error.to_string())?;
    let reply: HelloReply = wire.receive().await.map_err(|error| error.to_string())?;
    let protocol = match reply {
        HelloReply::Refused(error) => Err(explain_refusal(error)),
        HelloReply::Welcome {
            protocol,
            feature_level,
            software,
            ..
        } => negotiate((protocol, protocol), feature_level, &software),
    };
    let dialect = match protocol {
        Ok(protocol) => Dialect::of(protocol),
        Err(error) => return Ok(Response::Error(error)),
    };
    let frame = RequestFrame {
        tag: 1,
        timeout_ms: ANSWER_TIMEOUT.as_millis() as u32,
        request: Request::Join {
            token: token.to_owned(),
            csr_pem: request.csr_pem.clone(),
            name: enrolment.name.clone(),
            address: enrolment.advertise.clone(),
            zone: enrolment.zone.clone(),
        },
    };
    wire.send(&frame).await.map_err(|error| error.to_string())?;
    let answer = wire.frames.next().await.map_err(|error| error.to_string())?;
    let answer = dialect.read_response(&answer).map_err(|error| error.to_string())?;
    wire.connection.close(0u32.into(), b"");
    let _ = timeout(Duration::from_millis(200), local.wait_idle()).await;
    Ok(answer.response)
}

fn config_text(enrolment: &Enrolment, cluster: ClusterId, own: (NodeId, &str), seeds: &[NodeInfo]) -> String {
    let quoted = |text: &str| toml::Value::String(text.to_owned()).to_string();
    let mut text = format!(
        "# Written by `isxd join`.\n\
         [cluster]\nid = \"{cluster}\"\n\n\
         [node]\nid = {}\nname = {}\nzone = {}\nlisten = \"{}\"\nadvertise = {}\ndata_dir = \"{DATA_DIR}\"\n\n\
         [tls]\nca = \"ca.pem\"\ncertificate = \"node.pem\"\nkey = \"node.key\"\n\n\
         # Members to begin with; the directory tells of changes.\n",
        own.0.0,
        quoted(own.1),
        quoted(&enrolment.zone),
        enrolment.listen,
        quoted(&enrolment.advertise),
    );
    for seed in usable(seeds) {
        text.push_str(&format!(
            "[[bootstrap.nodes]]\nid = {}\nname = {}\naddress = {}\nzone = {}\n\n",
            seed.id.0,
            quoted(&seed.name),
            quoted(&seed.address),
            quoted(&seed.zone)
        ));
    }
    text
}

/// The members that a configuration may name. This host has its id by now: a member that an older isxd let in against the
/// rules must not stop it.
fn usable(seeds: &[NodeInfo]) -> Vec<&NodeInfo> {
    let mut usable: Vec<&NodeInfo> = Vec::new();
    for seed in seeds {
        let is_fine = check_name(&seed.name, seed.id).is_ok()
            && check_label(&seed.zone).is_ok()
            && check_address(&seed.address).is_ok();
        let is_like = |other: &&NodeInfo| Identity::of(seed).shared_with(&Identity::of(other)).is_some();
        if is_fine && !usable.iter().any(is_like) {
            usable.push(seed);
        }
    }
    usable
}
