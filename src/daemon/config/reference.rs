//! The reference page of the configuration: what each key says.
use std::path::Path;

use super::{Config, Source};
use isx_protocol::inspection::Setting;
use isx_protocol::settings::{DAEMON_KEYS, variable};

/// What each key says, in the order of the file. `bootstrap` is described with its sections.
pub(super) const KEYS: [(&str, &str); 28] = [
    (
        "cluster.id",
        "The cluster's id: 26 characters, the same on every node. `isxctl cluster init` makes it.",
    ),
    ("cluster.name", "The cluster's name, a label for people."),
    (
        "node.id",
        "This node's id, from 1 on. It is never used again, even when the node has left.",
    ),
    ("node.name", "Its name in lists and commands."),
    (
        "node.zone",
        "Its failure domain: copies of a shard go to different zones where there are enough.",
    ),
    (
        "node.listen",
        "The address and port on which it listens. One UDP port carries everything.",
    ),
    (
        "node.advertise",
        "`host:port` at which peers and clients reach it. Needed where it listens on all addresses.",
    ),
    (
        "node.data_dir",
        "Where its data is. A relative path is relative to this file; so are those of `[tls]`.",
    ),
    ("tls.ca", "The certificate of the cluster's authority."),
    (
        "tls.certificate",
        "This node's certificate. Read again within seconds when it changes.",
    ),
    ("tls.key", "Its key, mode 0600."),
    (
        "tls.ca_key",
        "The authority's key, on nodes that let hosts join and renew certificates: two are best.",
    ),
    (
        "tls.node_validity_s",
        "How long certificates of nodes live that this node signs. Unit: s.",
    ),
    (
        "tls.client_validity_s",
        "How long certificates of clients live that this node signs. Unit: s.",
    ),
    (
        "log.format",
        "`human`, `json`, or `auto`: JSON where standard error is the journal.",
    ),
    (
        "log.level",
        "Which lines are written: `error`, `warn`, `info`, `debug`, or a filter such as `info,isx_daemon::shell=debug`.",
    ),
    (
        "runtime.io_threads",
        "Threads for encryption, parsing and encoding, 1 to 64. With 1 the core's thread does this work too. 0 chooses by the processor cores that the node may use: 1 for up to three, then half of them, at most 8.",
    ),
    (
        "runtime.memory",
        "Memory for caches, memtables and logs: 128MiB to 64GiB, or `auto` for a quarter of the machine. A node uses what its data needs of it. [What it holds](../performance.md#memory)",
    ),
    (
        "runtime.stop_timeout_s",
        "How long a stop may take while leaderships are handed over. Unit: s.",
    ),
    (
        "network.mtu_max",
        "Largest datagram to try for; 8,192 on loopback, where the default depends on `node.listen`. Unit: bytes.",
    ),
    (
        "network.idle_timeout_ms",
        "A connection that is silent for this long is gone. Unit: ms.",
    ),
    (
        "network.caller_rate",
        "Reads and writes of entities that one certificate or token may ask of this node in a second, by QUIC and HTTP together. More are refused as busy. 0: no limit.",
    ),
    (
        "http.listen",
        "The address and port of the HTTP gateway, TCP, such as `127.0.0.1:8401`. Empty: there is none. [HTTP](../http.md)",
    ),
    (
        "http.plain",
        "Where the gateway listens without TLS, for callers with a token: a loopback address with a port, or the absolute path of a Unix socket. Empty: nowhere.",
    ),
    (
        "telemetry.otlp",
        "The OTLP/HTTP port of an OpenTelemetry collector on this machine, such as `127.0.0.1:4318`. Needs a build with the feature `otlp`. Empty: spans are only logged.",
    ),
    (
        "telemetry.request_metrics",
        "Whether requests are counted and timed by service, verb and outcome.",
    ),
    (
        "telemetry.sampling",
        "Whether a sample of the timed requests, and the slow ones, are kept for `isxctl top`, `heat` and `slow`.",
    ),
    (
        "dev.faults",
        "The file through which `isxctl dev chaos` causes faults in a local cluster. Leave it empty on real hosts.",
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

/// The reference page of the configuration, as Markdown; `tests/reference.rs` compares it with the file in docs/.
pub fn reference() -> String {
    let config = least();
    let mut text = format!(
        "<!-- Made from the code: ISX_UPDATE=1 cargo test --test reference -->\n# Configuration of isxd\n\n\
         A TOML file, `isxd run --config /etc/isx/isxd.toml`. An environment variable overrides a key: `node.listen` is `{}`. \
         `isxd check-config` checks a file with the certificates that it names, `isxd print-config` shows what is in effect and \
         where each value comes from. A key that is not in this list is refused. A length of time or a size is a number in the unit that \
         its line names, or text with a unit: `\"30d\"`, `\"500ms\"`, `\"8KiB\"`.\n",
        variable("node.listen")
    );
    let mut section = "";
    assert_eq!(KEYS.map(|(key, _)| key), DAEMON_KEYS, "each key has a line");
    for (setting, (key, says)) in config.effective.iter().zip(KEYS) {
        assert_eq!(setting.key, key, "KEYS is in the order in which the file is read");
        let (this, name) = key.split_once('.').expect("section.key");
        if this != section {
            text.push_str(&format!(
                "\n## [{this}]\n\n| Key | Default | What it says |\n|---|---|---|\n"
            ));
            section = this;
        }
        let default = match (&setting.source, key) {
            (_, "node.name") => "`n` and the id".to_owned(),
            (Source::Default, _) => format!("`{}`", setting.value),
            (_, "node.advertise") => "`node.listen`".to_owned(),
            _ => "must be set".to_owned(),
        };
        text.push_str(&format!("| `{name}` | {default} | {says} |\n"));
    }
    text + BOOTSTRAP
}

/// What the sections of `bootstrap` say.
const BOOTSTRAP: &str = "
## [[bootstrap.nodes]]

The founders, the same on each of them: `id`, `address`, and `name` and `zone` where they are not the defaults. They count until the
node's store exists; afterwards the cluster knows its members itself.

## [[bootstrap.services]]

The services of a new cluster, the same on each founder: `name`, `replicas` (1 to 7, by default 3 or as many as there are founders), and
either `presplit = N`, shards cut evenly over the keys that the router makes, or `cuts = [\"m\"]`, the keys at which shards begin. Without
any, a new cluster has `campaign` and `profile`. `isxctl service create` makes others later.
";
