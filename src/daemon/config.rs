//! The configuration of `isxd`: a TOML file, overridden key by key by the environment, checked as a whole before
//! anything is opened.
//!
//! A key `section.key` is overridden by `ISX_SECTION_KEY`. Founders and first services have no such override: they must
//! be the same on each founder, so they belong into one file that is copied.
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use isx_core::node::ServiceConfig;
use isx_protocol::id::{ClusterId, NodeId, base32};
use isx_protocol::key::{Position, check_entity_key, check_service};
use isx_protocol::member::{self, Identity, ZONE};
use isx_protocol::operator::SkippedEntry;
use isx_protocol::settings::variable;
use isx_protocol::shard_map::{Membership, NodeInfo, usual_copies};
use isx_protocol::spelling::nearest_field;
use isx_protocol::units::{SpanRange, parse_size};
use isx_security::lives::{LIFE, Lives};
use isx_state::memory::Memory;

mod file;
mod http;
mod lanes;
mod log_filter;
mod reference;
mod resolver;
mod rules;

pub(crate) use self::http::INHERITED;
pub use self::http::PlainHttp;
pub(crate) use log_filter::log_filter;
pub use reference::reference;
use rules::Rules;

use file::{Raw, RawNode, RawService};
use resolver::Resolver;

/// The checked configuration of one node.
#[derive(Debug, Clone)]
pub struct Config {
    /// The cluster.
    pub cluster: ClusterId,
    /// Its name, a label for people.
    pub cluster_name: String,
    /// This node.
    pub node: NodeId,
    /// Entries of shards' logs that take no effect; not from the file: `isxd run --skip-entry`.
    pub skip_entries: BTreeSet<SkippedEntry>,
    /// The file that this was loaded from.
    pub file: Option<PathBuf>,
    /// Its name.
    pub name: String,
    /// Its failure domain.
    pub zone: String,
    /// Where it listens: UDP.
    pub listen: SocketAddr,
    /// Where peers and clients reach it, `host:port`.
    pub advertise: String,
    /// Where its data is.
    pub data_dir: PathBuf,
    /// The authority's certificate.
    pub ca: PathBuf,
    /// The node's certificate.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The authority's key, on nodes that may let others join.
    pub ca_key: Option<PathBuf>,
    /// How long the certificates that it signs with that key live.
    pub lives: Lives,
    /// What log lines look like.
    pub log_format: LogFormat,
    /// Which log lines are written: a level, or a filter such as `info,isx_daemon::shell=debug`.
    pub log_level: String,
    /// Threads that do network work; 0: by the cores of the machine. Unit: threads.
    pub io_threads: usize,
    /// The memory for its data; `None` for a share of the machine. Unit: bytes.
    pub memory: Option<u64>,
    /// The number of lanes; `None` for `auto`.
    pub lanes: Option<u32>,
    /// Whether the node may start with lanes beyond its count that still hold replicas.
    pub drains_lanes: bool,
    /// Whether leaders on this node answer reads under a lease, instead of asking a majority each time.
    pub uses_leases: bool,
    /// Largest datagram to try for. Unit: bytes.
    pub mtu_max: u16,
    /// A connection that is silent for this long is gone.
    pub idle_timeout: Duration,
    /// How long a stop may take.
    pub stop_timeout: Duration,
    /// Where the HTTP gateway listens, if there is one: TCP.
    pub http: Option<SocketAddr>,
    /// Where it listens without TLS.
    pub http_plain: Option<PlainHttp>,
    /// The operator's certificate chain and key for the gateway.
    pub gateway_files: Option<[PathBuf; 2]>,
    /// How long the gateway keeps a connection that has no request.
    pub http_idle_timeout: Duration,
    /// The collector for traces.
    pub otlp: Option<SocketAddr>,
    /// Whether requests are counted and timed by service and outcome.
    pub request_metrics: bool,
    /// Whether some of the timed requests are kept, for `isxctl top`, `heat` and `slow`.
    pub sampling: bool,
    /// Reads and writes of entities that one principal may ask of this node; 0: any number. Unit: requests per second.
    pub caller_rate: u32,
    /// The file through which `isxctl dev` causes faults.
    pub faults: Option<PathBuf>,
    /// Members of a new cluster; to a node that joined, members to begin with.
    pub founders: Vec<NodeInfo>,
    /// Services of a new cluster.
    pub services: Vec<ServiceConfig>,
    /// Each setting, its value and where it came from, in the order of the file.
    pub effective: Vec<Effective>,
}

/// What log lines look like.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// JSON where standard error is the journal, else for people.
    Auto,
    /// For people.
    Human,
    /// One JSON object per line.
    Json,
}

/// One setting with its origin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Effective {
    /// `section.key`.
    pub key: &'static str,
    /// As TOML.
    pub value: String,
    /// Where it came from.
    pub source: Source,
}

/// Where a setting came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    /// The file.
    File,
    /// The environment variable of this name.
    Environment(String),
    /// Not set.
    Default,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::File => f.write_str("file"),
            Source::Environment(name) => write!(f, "environment, {name}"),
            Source::Default => f.write_str("default"),
        }
    }
}

/// Why a configuration can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read.
    #[error("cannot read the configuration `{path}`")]
    Read {
        /// The file.
        path: PathBuf,
        /// Why not.
        #[source]
        source: std::io::Error,
    },
    /// Not TOML, an unknown key, a wrong type.
    #[error("`{path}`: {}{}", reason.to_string().trim_end(), meant(reason))]
    Syntax {
        /// The file.
        path: PathBuf,
        /// Where and why. It is in the message, and so no source.
        reason: Box<toml::de::Error>,
    },
    /// A value that can't be.
    #[error("`{path}`: {key}{}: {why}", origin(.source_of))]
    Value {
        /// The file.
        path: PathBuf,
        /// `section.key`.
        key: String,
        /// Where the value came from.
        source_of: Source,
        /// What is wrong with it.
        why: String,
    },
}

fn meant(error: &toml::de::Error) -> String {
    nearest_field(error.message()).map_or_else(String::new, |known| format!("\nthe nearest known key is `{known}`"))
}

fn origin(source: &Source) -> String {
    match source {
        Source::Environment(name) => format!(" (from {name})"),
        Source::File | Source::Default => String::new(),
    }
}

impl Config {
    /// Reads and checks a file, with the overrides of this process' environment.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        const BYTES_MAX: usize = 4 << 20;
        let text = isx_text::read(path, BYTES_MAX).and_then(|text| match isx_protocol::syntax::toml_mistake(&text) {
            Some(mistake) => Err(std::io::Error::new(
                std::io::ErrorKind::InvalidData,
                format!("it has {mistake}"),
            )),
            None => Ok(text),
        });
        let text = text.map_err(|source| ConfigError::Read {
            path: path.to_owned(),
            source,
        })?;
        let parsed = Self::parse(path, &text, &|name| std::env::var(name).ok())?;
        let file = Some(path.to_owned());
        Ok(Self { file, ..parsed })
    }

    /// Checks the text of a file; relative paths are relative to `path`'s directory.
    pub fn parse(path: &Path, text: &str, environment: &dyn Fn(&str) -> Option<String>) -> Result<Self, ConfigError> {
        let raw: Raw = toml::from_str(&http::without_replaced_section(text)).map_err(|reason| ConfigError::Syntax {
            path: path.to_owned(),
            reason: Box::new(reason),
        })?;
        let mut r = Resolver {
            path,
            environment,
            effective: Vec::new(),
        };
        let cluster = r.required("cluster.id", raw.cluster.id)?;
        let cluster_name = r.optional("cluster.name", raw.cluster.name, "isx".to_owned())?;
        let node: NodeId = r.required("node.id", raw.node.id.map(|id| id.to_string()))?;
        r.checked("node.id", member::check_id(node))?;
        let name = r.optional("node.name", raw.node.name, node.to_string())?;
        let zone = r.optional("node.zone", raw.node.zone, ZONE.to_owned())?;
        let listen = r.optional("node.listen", raw.node.listen, format!("0.0.0.0:{}", member::PORT))?;
        let listen = r.checked("node.listen", member::check_listen(&listen))?;
        let advertise = r.optional("node.advertise", raw.node.advertise, listen.to_string())?;
        let data_dir = r.optional("node.data_dir", raw.node.data_dir, "/var/lib/isx".to_owned())?;
        let base = path.parent().unwrap_or(Path::new("."));
        let rules = Rules::for_data_in(&base.join(&data_dir));
        r.checked("node.name", rules.name(&name, node))?;
        r.checked("node.zone", rules.zone(&zone))?;
        r.checked("node.advertise", rules.address(&advertise))?;
        let ca = r.required::<String>("tls.ca", raw.tls.ca)?;
        let certificate = r.required::<String>("tls.certificate", raw.tls.certificate)?;
        let key = r.required::<String>("tls.key", raw.tls.key)?;
        let ca_key = r.optional("tls.ca_key", raw.tls.ca_key, String::new())?;
        let lives = Lives::default();
        let lives = Lives {
            node: r.span("tls.node_validity_s", raw.tls.node_validity_s, lives.node, LIFE)?,
            client: r.span("tls.client_validity_s", raw.tls.client_validity_s, lives.client, LIFE)?,
        };
        let log_format = r.optional("log.format", raw.log.format, LogFormat::Auto)?;
        let log_level = r.optional("log.level", raw.log.level, "info".to_owned())?;
        log_filter(&log_level).map_err(|why| r.wrong("log.level", why))?;
        let io_threads = r.number("runtime.io_threads", raw.runtime.io_threads, 0, 0..=64)?;
        let lanes = lanes::resolve(&mut r, raw.runtime.lanes)?;
        let drains_lanes = r.switch("runtime.drain_lanes", raw.runtime.drain_lanes, false)? || lanes.is_none();
        let memory = raw.runtime.memory.map(|quantity| quantity.0);
        let memory = r.optional("runtime.memory", memory, "auto".to_owned())?;
        let memory = r.checked("runtime.memory", memory_bytes(&memory, lanes))?;
        let stop_timeout = r.span(
            "runtime.stop_timeout_s",
            raw.runtime.stop_timeout_s,
            Duration::from_secs(30),
            STOP_TIMEOUT,
        )?;
        let uses_leases = r.switch("runtime.leases", raw.runtime.leases, true)?;
        let mtu_default = if listen.ip().is_loopback() {
            MTU_LOOPBACK
        } else {
            MTU_NETWORK
        };
        let mtu_max = r.size(
            "network.mtu_max",
            raw.network.mtu_max,
            u64::from(mtu_default),
            1200..=65_000,
        )?;
        let idle_timeout = r.span(
            "network.idle_timeout_ms",
            raw.network.idle_timeout_ms,
            Duration::from_secs(3),
            IDLE_TIMEOUT,
        )?;
        let caller_rate = r.number("network.caller_rate", raw.network.caller_rate, 0, 0..=10_000_000)?;
        let http = r.optional("http.listen", raw.http.listen, String::new())?;
        let http = match http.is_empty() {
            true => None,
            false => Some(r.checked("http.listen", member::check_listen(&http))?),
        };
        let http_plain = r.optional("http.plain", raw.http.plain, String::new())?;
        let http_plain = r.checked("http.plain", PlainHttp::parse(&http_plain))?;
        let gateway_files = http::gateway_files(&mut r, base, [raw.http.certificate, raw.http.key])?;
        let http_idle_timeout = http::idle_timeout(&mut r, raw.http.idle_timeout_s)?;
        let otlp = r.optional("telemetry.otlp", raw.telemetry.otlp, String::new())?;
        let otlp = r.checked("telemetry.otlp", http::loopback(&otlp))?;
        let request_metrics = r.switch("telemetry.request_metrics", raw.telemetry.request_metrics, true)?;
        let sampling = r.switch("telemetry.sampling", raw.telemetry.sampling, true)?;
        let faults = r.optional("dev.faults", raw.dev.faults, String::new())?;

        let founders = founders(&r, rules, raw.bootstrap.nodes)?;
        if let Some(me) = founders.iter().find(|founder| founder.id == node) {
            for (key, here, there) in [
                ("node.name", &name, &me.name),
                ("node.advertise", &advertise, &me.address),
                ("node.zone", &zone, &me.zone),
            ] {
                // After its first start, a node may move.
                let may_differ = key == "node.advertise" && rules.has_store;
                if !may_differ && here != there && !member::is_same_address(here, there) {
                    return Err(r.wrong(
                        key,
                        format!("it is `{here}` here and `{there}` in bootstrap.nodes, which must agree"),
                    ));
                }
            }
        }
        let services = match raw.bootstrap.services {
            Some(services) => services,
            None => vec![RawService::named("campaign"), RawService::named("profile")],
        };
        let services = first_services(&r, rules, services, founders.len())?;
        Ok(Self {
            skip_entries: BTreeSet::new(),
            file: None,
            cluster,
            cluster_name,
            node,
            name,
            zone,
            listen,
            advertise,
            data_dir: base.join(data_dir),
            ca: base.join(ca),
            certificate: base.join(certificate),
            key: base.join(key),
            ca_key: (!ca_key.is_empty()).then(|| base.join(ca_key)),
            lives,
            log_format,
            log_level,
            io_threads: io_threads as usize,
            memory,
            lanes,
            drains_lanes,
            uses_leases,
            mtu_max: mtu_max as u16,
            idle_timeout,
            stop_timeout,
            http,
            http_plain,
            gateway_files,
            http_idle_timeout,
            otlp,
            request_metrics,
            sampling: sampling && request_metrics,
            caller_rate: caller_rate as u32,
            faults: (!faults.is_empty()).then(|| base.join(faults)),
            founders,
            services,
            effective: r.effective,
        })
    }

    /// The settings in effect as a TOML text, each with its origin.
    pub fn print_effective(&self) -> String {
        let mut text = String::new();
        let mut section = "";
        for setting in &self.effective {
            let (this, key) = setting.key.split_once('.').expect("section.key");
            if this != section {
                let gap = if section.is_empty() { "" } else { "\n" };
                text.push_str(&format!("{gap}[{this}]\n"));
                section = this;
            }
            let line = format!("{key} = {}", setting.value);
            text.push_str(&format!("{line:<60}  # {}\n", setting.source));
        }
        for node in &self.founders {
            text.push_str(&format!(
                "\n[[bootstrap.nodes]]\nid = {}\nname = {}\naddress = {}\nzone = {}\n",
                node.id.0,
                quoted(&node.name),
                quoted(&node.address),
                quoted(&node.zone)
            ));
        }
        for service in &self.services {
            let cuts: Vec<String> = service
                .cuts
                .iter()
                .map(|cut| quoted(cut.parts().1.unwrap_or_default()))
                .collect();
            text.push_str(&format!(
                "\n[[bootstrap.services]]\nname = {}\nreplicas = {}\ncuts = [{}]\n",
                quoted(&service.name),
                service.replicas,
                cuts.join(", ")
            ));
        }
        text
    }
}

impl FromStr for LogFormat {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "auto" => Ok(Self::Auto),
            "human" => Ok(Self::Human),
            "json" => Ok(Self::Json),
            _ => Err("it is `auto`, `human` or `json`"),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Human => "human",
            Self::Json => "json",
        })
    }
}

/// A service's key space cut into `count` even parts, by the first characters of keys that the router makes.
pub fn presplit_cuts(service: &str, count: u32) -> Vec<Position> {
    // Three digits of base 32, padded to a whole number of bytes below.
    const KEYS: u64 = 32 * 32 * 32;
    (1..u64::from(count))
        .map(|n| {
            let digits = n * KEYS / u64::from(count);
            let text = base32().encode(&(digits << 25).to_be_bytes()[3..]);
            Position::new(service, text[..3].trim_end_matches('0'))
        })
        .filter(|cut| *cut != Position::new(service, ""))
        .collect()
}

/// The upper limit holds for each lane. `None` stands for `auto`.
fn memory_bytes(text: &str, lanes: Option<u32>) -> Result<Option<u64>, String> {
    let lanes = lanes.unwrap_or(isx_protocol::lanes::LANES_MAX);
    let (least, most) = (Memory::BYTES_MIN, Memory::BYTES_MAX * u64::from(lanes));
    match parse_size(text) {
        _ if text == "auto" => Ok(None),
        Ok(bytes) if (least..=most).contains(&bytes) => Ok(Some(bytes)),
        _ => Err(format!(
            "`{text}` is not `auto` or a size from {}MiB to {}GiB",
            least >> 20,
            most >> 30
        )),
    }
}

fn founders(r: &Resolver, rules: Rules, raw: Vec<RawNode>) -> Result<Vec<NodeInfo>, ConfigError> {
    let mut founders: Vec<NodeInfo> = Vec::new();
    for (index, node) in raw.into_iter().enumerate() {
        let key = |field: &str| format!("bootstrap.nodes[{index}].{field}");
        r.checked(key("id"), member::check_id(NodeId(node.id)))?;
        let info = NodeInfo {
            id: NodeId(node.id),
            name: node.name.unwrap_or_else(|| NodeId(node.id).to_string()),
            address: node.address,
            zone: node.zone.unwrap_or_else(|| ZONE.to_owned()),
            membership: Membership::Active,
            store_id: 0,
            version: String::new(),
            overlay: Default::default(),
            key: None,
            signs: false,
        };
        r.checked(key("name"), rules.name(&info.name, info.id))?;
        r.checked(key("zone"), rules.zone(&info.zone))?;
        r.checked(key("address"), rules.address(&info.address))?;
        for other in &founders {
            if let Some(field) = Identity::of(&info).shared_with(&Identity::of(other)) {
                return Err(r.wrong(key(field), format!("{} has the same", other.id)));
            }
        }
        founders.push(info);
    }
    Ok(founders)
}

fn first_services(
    r: &Resolver,
    rules: Rules,
    raw: Vec<RawService>,
    founders: usize,
) -> Result<Vec<ServiceConfig>, ConfigError> {
    let mut services: Vec<ServiceConfig> = Vec::new();
    for (index, service) in raw.into_iter().enumerate() {
        let key = |field: &str| format!("bootstrap.services[{index}].{field}");
        check_service(&service.name).map_err(|error| r.wrong(key("name"), error.to_string()))?;
        if services.iter().any(|other| other.name == service.name) {
            return Err(r.wrong(key("name"), format!("`{}` is there twice", service.name)));
        }
        let replicas = service.replicas.unwrap_or(usual_copies(founders));
        r.checked(key("replicas"), rules.replicas(replicas, founders))?;
        let cuts = match (service.presplit, service.cuts) {
            (Some(_), Some(_)) => {
                return Err(r.wrong(key("cuts"), "give either `presplit` or `cuts`, not both"));
            }
            (presplit, None) => {
                let count = presplit.unwrap_or(1);
                if !(1..=PRESPLIT_MAX).contains(&count) {
                    return Err(r.wrong(key("presplit"), format!("shards to begin with: 1 to {PRESPLIT_MAX}")));
                }
                presplit_cuts(&service.name, count)
            }
            (None, Some(cuts)) => {
                for cut in &cuts {
                    check_entity_key(cut).map_err(|error| r.wrong(key("cuts"), error.to_string()))?;
                }
                if !cuts.is_sorted_by(|a, b| a.as_bytes() < b.as_bytes()) {
                    return Err(r.wrong(key("cuts"), "they must rise, each only once"));
                }
                cuts.iter().map(|cut| Position::new(&service.name, cut)).collect()
            }
        };
        services.push(ServiceConfig {
            name: service.name,
            replicas,
            cuts,
        });
    }
    let shards: usize = services.iter().map(|service| service.cuts.len() + 1).sum();
    if shards > FIRST_SHARDS_MAX {
        let text =
            format!("{shards} shards to begin with, and there may be {FIRST_SHARDS_MAX} of all services together");
        return Err(r.wrong("bootstrap.services".to_owned(), text));
    }
    Ok(services)
}

/// A TOML string.
fn quoted(text: &str) -> String {
    toml::Value::String(text.to_owned()).to_string()
}

/// How long a stop may take.
const STOP_TIMEOUT: SpanRange = SpanRange::new(1_000, 3_600_000);
/// How long a connection may be silent.
const IDLE_TIMEOUT: SpanRange = SpanRange::new(500, 60_000);
/// Largest datagram to try for on a network: an Ethernet frame less IPv6, UDP and a tunnel. Unit: bytes.
const MTU_NETWORK: u16 = 1452;
/// The same within one machine, where packets cost by number more than by size. Unit: bytes.
const MTU_LOOPBACK: u16 = 8192;
/// Shards of one service at the beginning. All first shards together are one entry of the directory's log.
const PRESPLIT_MAX: u32 = 8_192;
/// Shards of all services at the beginning.
const FIRST_SHARDS_MAX: usize = isx_state::limits::FOUNDING_SHARDS_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    const MINIMAL: &str = r#"
        [cluster]
        id = "00000000000000000000000004"
        [node]
        id = 2
        listen = "127.0.0.1:7402"
        data_dir = "n2"
        [tls]
        ca = "ca.pem"
        certificate = "n2.pem"
        key = "n2.key"
        [[bootstrap.nodes]]
        id = 2
        address = "127.0.0.1:7402"
    "#;

    fn parse(text: &str, environment: &[(&str, &str)]) -> Result<Config, ConfigError> {
        Config::parse(Path::new("/etc/isx/n2.toml"), text, &|name| {
            let found = environment.iter().find(|(n, _)| *n == name)?;
            Some(found.1.to_owned())
        })
    }

    #[test]
    fn defaults_fill_what_is_not_said() {
        let config = parse(MINIMAL, &[]).expect("valid");
        assert_eq!(config.name, "n2");
        assert_eq!(config.advertise, "127.0.0.1:7402");
        assert_eq!(config.data_dir, Path::new("/etc/isx/n2"));
        assert_eq!(config.key, Path::new("/etc/isx/n2.key"));
        let names: Vec<_> = config.services.iter().map(|s| (s.name.as_str(), s.replicas)).collect();
        assert_eq!(names, [("campaign", 1), ("profile", 1)]);
    }

    #[test]
    fn an_appended_http_section_replaces_the_inherited_one() {
        let inherited = format!("{MINIMAL}\n{INHERITED}listen = \"127.0.0.1:8402\"\n");
        let port = |text: &str| parse(text, &[]).expect("valid").http.map(|address| address.port());
        assert_eq!(port(&inherited), Some(8402));
        assert_eq!(port(&format!("{inherited}\n[http]\nlisten = \"127.0.0.1:9\"")), Some(9));
    }

    #[test]
    fn the_environment_wins_and_the_print_says_so() {
        let config = parse(MINIMAL, &[("ISX_LOG_LEVEL", "debug"), ("ISX_NETWORK_MTU_MAX", "1300")]).expect("valid");
        assert_eq!((config.log_level.as_str(), config.mtu_max), ("debug", 1300));
        let print = config.print_effective();
        assert!(print.contains("# environment, ISX_LOG_LEVEL"), "{print}");
        assert!(print.contains("# default"), "{print}");
        // What is printed can be read again and means the same.
        let again = parse(&print, &[]).expect("valid");
        assert_eq!(again.mtu_max, 1300);
        assert_eq!(again.services, config.services);
        assert_eq!(again.founders, config.founders);
    }

    /// Every setting whose key names a unit takes a number in it or text with another one, in the file and from the environment, and
    /// what is printed means the same. A new such key is found in the list of settings.
    #[test]
    fn lengths_of_time_and_sizes_have_units() {
        let keys: Vec<&str> = parse(MINIMAL, &[])
            .expect("valid")
            .effective
            .iter()
            .map(|one| one.key)
            .collect();
        let spans = keys.iter().filter(|key| key.ends_with("_s") || key.ends_with("_ms"));
        let sizes = keys
            .iter()
            .filter(|key| key.contains("mtu") || key.contains("bytes") || key.contains("size"));
        let cases = spans.map(|key| (key, "20s", if key.ends_with("_ms") { "20000" } else { "20" }));
        let cases: Vec<_> = cases.chain(sizes.map(|key| (key, "2KiB", "2048"))).collect();
        assert!(cases.len() >= 5, "{keys:?}");
        for (key, text, number) in cases {
            let (section, name) = key.split_once('.').expect("section.key");
            let with = |value: &str| match section {
                "tls" => MINIMAL.replace("[tls]", &format!("[tls]\n{name} = {value}")),
                _ => format!("{MINIMAL}\n[{section}]\n{name} = {value}"),
            };
            let variable = variable(key);
            for config in [
                parse(&with(number), &[]),
                parse(&with(&quoted(text)), &[]),
                parse(MINIMAL, &[(&variable, text)]),
                parse(MINIMAL, &[(&variable, number)]),
            ] {
                let config = config.unwrap_or_else(|error| panic!("{key}: {error}"));
                let set = config.effective.iter().find(|one| one.key == *key).expect("a setting");
                assert_eq!(set.value, number, "{key}");
            }
            for wrong in ["-1", "true", "\"20 parsecs\"", "\"\"", "99999999999999"] {
                let error = parse(&with(wrong), &[]).expect_err("wrong").to_string();
                assert!(error.contains(name), "{error}");
            }
        }
    }

    #[test]
    fn errors_name_the_file_the_key_and_the_reason() {
        let with = |from: &str, to: &str| parse(&MINIMAL.replace(from, to), &[]).expect_err("invalid").to_string();
        for (from, to, wanted) in [
            (
                "id = 2\n        listen",
                "id = 0\n        listen",
                &["node.id", "ids are 1 to"][..],
            ),
            ("[cluster]", "[cluster]\ncolour = 1", &["colour", "line 3"]),
            ("data_dir", "datadir", &["datadir", "nearest known key is `data_dir`"]),
            (
                "127.0.0.1:7402\"\n        data",
                "0.0.0.0:7402\"\n        data",
                &["node.advertise", "not the address of one host"],
            ),
            ("key = \"n2.key\"", "", &["tls.key", "ISX_TLS_KEY"]),
            (
                "address = \"127.0.0.1:7402\"",
                "address = \"127.0.0.1\"",
                &["bootstrap.nodes[0].address", "has no port: `127.0.0.1:7401`"],
            ),
            (
                "address = \"127.0.0.1:7402\"",
                "address = \"127.0.0.1:7403\"",
                &["node.advertise", "must agree"],
            ),
        ] {
            let error = with(from, to);
            assert!(error.contains("/etc/isx/n2.toml"), "{error}");
            assert!(wanted.iter().all(|w| error.contains(w)), "{error}");
        }
        // What is in the message is no cause as well, or it is printed twice.
        let error = parse("colour = 1", &[]).expect_err("invalid");
        assert!(std::error::Error::source(&error).is_none(), "{error}");
        let error = parse(MINIMAL, &[("ISX_NODE_LISTEN", "here")])
            .expect_err("invalid")
            .to_string();
        assert!(error.contains("ISX_NODE_LISTEN"), "{error}");
        let more = format!("{MINIMAL}\n[[bootstrap.services]]\nname = \"campaign\"\nreplicas = 4");
        let error = parse(&more, &[]).expect_err("invalid").to_string();
        assert!(error.contains("bootstrap.services[0].replicas"), "{error}");
    }

    #[test]
    fn presplit_cuts_are_even_and_rise() {
        assert!(presplit_cuts("campaign", 1).is_empty());
        let text = |count| -> Vec<String> {
            let cuts = presplit_cuts("campaign", count);
            cuts.iter().map(|cut| cut.parts().1.unwrap_or("?").to_owned()).collect()
        };
        assert_eq!(text(2), ["g"]);
        assert_eq!(text(4), ["8", "g", "r"]);
        for count in [3, 7, 64, 1024] {
            let cuts = presplit_cuts("campaign", count);
            assert_eq!(cuts.len(), count as usize - 1);
            assert!(cuts.is_sorted_by(|a, b| a < b));
        }
    }
}
