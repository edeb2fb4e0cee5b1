//! The reference page of the configuration: what each key says.
use std::collections::BTreeSet;
use std::path::Path;

use super::{Config, Source};
use isx_protocol::inspection::Setting;
use isx_protocol::settings::{DAEMON_KEYS, variable};

/// What each key says, in the order of the file. `bootstrap` is described with its sections.
pub(super) const KEYS: [(&str, &str); 34] = [
    (
        "cluster.id",
        "Cluster id: 26 characters, the same on every node. `isxctl cluster init` generates it.",
    ),
    ("cluster.name", "Display name of the cluster."),
    (
        "node.id",
        "Node id, 1 or greater. Ids are never reused, even after a node leaves.",
    ),
    ("node.name", "Node name in listings and commands."),
    (
        "node.zone",
        "Failure domain. A shard's replicas are placed in different zones where possible.",
    ),
    (
        "node.listen",
        "UDP address and port for QUIC traffic from peers and clients.",
    ),
    (
        "node.advertise",
        "`host:port` that peers and clients connect to. Required if `node.listen` is a wildcard address.",
    ),
    (
        "node.data_dir",
        "Data directory. Relative paths, here and in `[tls]`, are relative to this file.",
    ),
    ("tls.ca", "CA certificate of the cluster."),
    (
        "tls.certificate",
        "Node certificate. Reloaded within seconds of a change.",
    ),
    ("tls.key", "Private key of the node, mode 0600."),
    (
        "tls.ca_key",
        "CA private key, for nodes that sign joins and renewals. Set it on two nodes.",
    ),
    (
        "tls.node_validity_s",
        "Lifetime of the node certificates that this node signs, in seconds.",
    ),
    (
        "tls.client_validity_s",
        "Lifetime of the client certificates that this node signs, in seconds.",
    ),
    (
        "log.format",
        "`human`, `json` or `auto`, which uses JSON if standard error is the systemd journal.",
    ),
    (
        "log.level",
        "`error`, `warn`, `info`, `debug`, or a filter such as `info,isx_daemon::shell=debug`.",
    ),
    (
        "runtime.io_threads",
        "Threads for encryption, parsing and encoding, 1 to 64. With 1, the core thread does this work. 0 selects automatically: 1 for up to three available CPUs, otherwise half of them, at most 8. It has no effect with several lanes, where each lane does this work.",
    ),
    (
        "runtime.lanes",
        "How many cores the node uses: 1 to 256, or `auto` for one lane with up to three available CPUs and otherwise three for every four. [Lanes](../operate/sizing.md#lanes)",
    ),
    (
        "runtime.drain_lanes",
        "Allows a start with fewer lanes than hold replicas. The surplus lanes then run until their replicas have moved, and are removed.",
    ),
    (
        "runtime.memory",
        "Memory budget for caches, memtables and logs: 128MiB to 64GiB for each lane, or `auto` for a quarter of the machine's memory. Allocated as needed. [Memory use](../operate/deploy.md#memory)",
    ),
    (
        "runtime.stop_timeout_s",
        "Time allowed for transferring leaders during shutdown, in seconds.",
    ),
    (
        "runtime.leases",
        "Answer reads under a lease. Set it to `false` on a host whose clock can stand still, such as a virtual machine that is paused or migrated. Each read then takes a round trip to a majority.",
    ),
    (
        "network.mtu_max",
        "Upper bound for path MTU discovery, in bytes. Defaults to 8,192 if `node.listen` is a loopback address.",
    ),
    (
        "network.idle_timeout_ms",
        "Time after which a silent connection is closed, in milliseconds.",
    ),
    (
        "network.caller_rate",
        "Entity reads and writes per second that this node allows each certificate or token, over QUIC and HTTP combined. Excess requests are refused as busy. 0 means no limit.",
    ),
    (
        "http.listen",
        "TCP address and port of the HTTPS gateway, such as `127.0.0.1:8401`. Empty disables it. [HTTP](../build/http.md)",
    ),
    (
        "http.plain",
        "Gateway listener without TLS, for callers with a token: a loopback address and port, or the absolute path of a Unix socket. Empty disables it.",
    ),
    (
        "http.certificate",
        "Your own certificate chain for the HTTPS gateway. Reloaded within seconds of a change. Empty uses the node's certificate.",
    ),
    (
        "http.key",
        "Private key of `http.certificate`, without a passphrase, mode 0600 or 0640.",
    ),
    (
        "http.idle_timeout_s",
        "How long the gateway keeps a connection without a request. Keep it above the idle timeout of your load balancer, or some requests get a 502.",
    ),
    (
        "telemetry.otlp",
        "OTLP/HTTP address of a local OpenTelemetry collector, such as `127.0.0.1:4318`. If empty, spans are only logged.",
    ),
    (
        "telemetry.request_metrics",
        "Count and time requests by service, verb and outcome.",
    ),
    (
        "telemetry.sampling",
        "Keep slow requests and a sample of timed requests for `isxctl top`, `heat` and `slow`.",
    ),
    (
        "dev.faults",
        "Fault injection file for `isxctl dev chaos`. Leave it empty in production.",
    ),
];

/// A configuration that sets only what must be set.
fn least() -> Config {
    let least = "[cluster]\nid = \"3m2nz8r5w1k7v0qhx6tdb9cf4g\"\n[node]\nid = 1\nadvertise = \"n1.example:7401\"\n\
                 [tls]\nca = \"ca.pem\"\ncertificate = \"n1.pem\"\nkey = \"n1.key\"\n";
    Config::parse(Path::new("isxd.toml"), least, &|_| None).expect("the least that must be set")
}

impl Config {
    /// The settings in effect, for `isxctl config`.
    pub(crate) fn settings(&self) -> Vec<Setting> {
        let all = self.effective.iter().zip(least().effective).zip(KEYS);
        let told = all.map(|((own, usual), (key, meaning))| Setting {
            key: key.to_owned(),
            value: own.value.clone(),
            source: own.source.to_string(),
            default: match (&own.source, usual.source) {
                (Source::Default, _) => own.value.clone(),
                (_, Source::Default) if key != "node.name" => usual.value,
                _ => String::new(),
            },
            // Links are for the reference page.
            meaning: meaning.split(" [").next().unwrap_or(meaning).to_owned(),
        });
        told.collect()
    }
}

/// The reference page of the configuration, as Markdown; a test compares it with the file in docs/.
pub fn reference() -> String {
    let config = least();
    let mut text = format!(
        "<!-- Made from the code: ISX_UPDATE=1 cargo test --workspace --test offline reference -->\n# Configuration of isxd\n\n\
         isxd reads a TOML file: `isxd run --config /etc/isx/isxd.toml`. Environment variables override keys: \
         `node.listen` is `{}`. `isxd check-config` validates the file and its certificates. `isxd print-config` \
         shows each effective value and its source. Unknown keys are rejected. A duration or size is a number in the \
         key's unit, or a string with a unit: `\"30d\"`, `\"500ms\"`, `\"8KiB\"`.\n",
        variable("node.listen")
    );
    let mut section = "";
    assert_eq!(
        BTreeSet::from(KEYS.map(|(key, _)| key)),
        DAEMON_KEYS.iter().copied().collect(),
        "each key has a line"
    );
    for (setting, (key, says)) in config.effective.iter().zip(KEYS) {
        assert_eq!(setting.key, key, "KEYS is in the order in which the file is read");
        let (this, name) = key.split_once('.').expect("section.key");
        if this != section {
            text.push_str(&format!(
                "\n## [{this}]\n\n| Key | Default | Description |\n|---|---|---|\n"
            ));
            section = this;
        }
        let default = match (&setting.source, key) {
            (_, "node.name") => "`n` and the id".to_owned(),
            (Source::Default, _) => format!("`{}`", setting.value),
            (_, "node.advertise") => "`node.listen`".to_owned(),
            _ => "required".to_owned(),
        };
        text.push_str(&format!("| `{name}` | {default} | {says} |\n"));
    }
    text + BOOTSTRAP
}

/// What the sections of `bootstrap` say.
const BOOTSTRAP: &str = "
## [[bootstrap.nodes]]

The founding nodes, identical on each of them: `id`, `address`, and optionally `name` and `zone`. The list applies only until the
node's store exists; after that, membership comes from the cluster.

## [[bootstrap.services]]

The services of a new cluster, the same on each founder: `name`, `replicas` (1 to 7, by default 3 or as many as there are founders), and
either `presplit = N`, for even ranges of generated keys, or `cuts = [\"m\"]`, for explicit split keys. By
default, a new cluster has `campaign` and `profile`. `isxctl service create` adds others later.
";
