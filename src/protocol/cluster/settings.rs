//! Names of settings: the keys of `isxd`'s configuration, and the environment variables of both programs.
use crate::spelling::nearest;

/// The keys of `isxd.toml`.
pub const DAEMON_KEYS: &[&str] = &[
    "cluster.id",
    "cluster.name",
    "node.id",
    "node.name",
    "node.zone",
    "node.listen",
    "node.advertise",
    "node.data_dir",
    "tls.ca",
    "tls.certificate",
    "tls.key",
    "tls.ca_key",
    "tls.node_validity_s",
    "tls.client_validity_s",
    "log.format",
    "log.level",
    "runtime.io_threads",
    "runtime.memory",
    "runtime.stop_timeout_s",
    "network.mtu_max",
    "network.idle_timeout_ms",
    "network.caller_rate",
    "http.listen",
    "http.plain",
    "telemetry.otlp",
    "telemetry.request_metrics",
    "telemetry.sampling",
    "dev.faults",
    "http.certificate",
    "http.key",
    "http.idle_timeout_s",
    "runtime.leases",
    "runtime.lanes",
    "runtime.drain_lanes",
];

/// Variables that `isxctl` reads.
pub const TOOL_VARIABLES: [&str; 6] = [
    "ISX_CONFIG",
    "ISX_CONTEXT",
    "ISX_DEV_DIR",
    "ISX_ENDPOINT",
    "ISX_NO_INPUT",
    "ISX_OUTPUT",
];

const CONTAINER_VARIABLES: [&str; 2] = ["ISX_PEERS", "ISX_SECRET"];

/// The environment variable that overrides a key of the configuration.
pub fn variable(key: &str) -> String {
    format!("ISX_{}", key.replace('.', "_").to_ascii_uppercase())
}

/// What to tell about a variable that is almost one that is read. `None` for all others: those that are read, and those that
/// another program made, such as Kubernetes for a service called `isx`.
pub fn misspelt(name: &str) -> Option<String> {
    let rest = name.strip_prefix("ISX_").or_else(|| name.strip_prefix("ISXD_"))?;
    let known = || DAEMON_KEYS.iter().map(|key| variable(key));
    let known: Vec<String> = known()
        .chain(TOOL_VARIABLES.map(str::to_owned))
        .chain(CONTAINER_VARIABLES.map(str::to_owned))
        .collect();
    if known.iter().any(|known| known == name) {
        return None;
    }
    let rests = || known.iter().filter_map(|known| known.strip_prefix("ISX_"));
    // `ISX_LISTEN` is `node.listen` without its section.
    let is_end = |known: &&str| known.strip_suffix(rest).is_some_and(|section| section.ends_with('_'));
    let meant = nearest(rest, rests()).or_else(|| rests().find(is_end))?;
    Some(format!("the variable {name} has no effect; ISX_{meant} has"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_variable_is_found_in_spite_of_a_mistake() {
        let variables = DAEMON_KEYS.iter().map(|key| variable(key));
        for name in variables.chain(TOOL_VARIABLES.map(str::to_owned)) {
            assert_eq!(misspelt(&name), None);
            let rest = &name["ISX_".len()..];
            if rest.len() < 4 {
                continue;
            }
            let dropped = format!("ISX_{}{}", &rest[..2], &rest[3..]);
            for wrong in [dropped, format!("{name}S"), format!("ISXD_{rest}")] {
                let told = misspelt(&wrong).unwrap_or_default();
                assert!(told.ends_with(&format!("; {name} has")), "{wrong}: {told}");
            }
        }
        assert!(misspelt("ISX_LISTEN").is_some_and(|told| told.contains("ISX_NODE_LISTEN")));
    }

    #[test]
    fn variables_of_others_are_left_alone() {
        for name in [
            "HOME",
            "ISXX_NODE_LISTEN",
            "ISX_SERVICE_HOST",
            "ISX_PORT_7401_UDP",
            "ISX_GOLDEN",
            "ISX_UPDATE",
            "ISX_SEED",
            "ISX_KEEP",
            "ISX_SIM_SEEDS",
            "ISX_FUZZ_SECS",
        ] {
            assert_eq!(misspelt(name), None, "{name}");
        }
    }
}
