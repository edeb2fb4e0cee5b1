//! The example configurations are what they say, by the parser that `isxd` uses, and nodes start with them.
use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Child;

use isx_daemon::config::Config;

use crate::support::{Sandbox, repository};

fn examples() -> Vec<PathBuf> {
    let dir = repository("examples/configs");
    let mut files: Vec<PathBuf> = std::fs::read_dir(dir)
        .expect("examples/configs")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
        .collect();
    files.sort();
    files
}

fn load(path: &Path) -> Config {
    let text = std::fs::read_to_string(path).expect("readable");
    Config::parse(path, &text, &|_| None).unwrap_or_else(|error| panic!("{error}"))
}

#[test]
fn every_example_is_valid() {
    assert_eq!(examples().len(), 1 + 3 + 5);
    for path in examples() {
        load(&path);
    }
}

/// Founders that differ would each found a cluster of their own.
#[test]
fn the_nodes_of_one_cluster_agree_on_how_it_begins() {
    let mut clusters: BTreeMap<_, Vec<Config>> = BTreeMap::new();
    for path in examples() {
        let config = load(&path);
        clusters.entry(config.cluster).or_default().push(config);
    }
    let mut sizes: Vec<usize> = clusters.values().map(Vec::len).collect();
    sizes.sort_unstable();
    assert_eq!(sizes, [1, 3, 5]);
    for nodes in clusters.values() {
        let ids: Vec<_> = nodes.iter().map(|config| config.node).collect();
        for config in nodes {
            assert_eq!(config.founders, nodes[0].founders);
            assert_eq!(config.services, nodes[0].services);
            assert_eq!(config.founders.iter().map(|f| f.id).collect::<Vec<_>>(), ids);
        }
    }
}

#[test]
fn five_nodes_stand_in_three_zones() {
    let path = examples().into_iter().find(|path| path.ends_with("five-nodes-n1.toml"));
    let config = load(&path.expect("there"));
    let mut zones: Vec<&str> = config.founders.iter().map(|founder| founder.zone.as_str()).collect();
    zones.dedup();
    assert_eq!(zones, ["a", "b", "c"]);
}

/// The nodes of one example, with what an operator fills in: addresses, directories, the cluster's id and certificates.
struct Started {
    home: Sandbox,
    nodes: Vec<Child>,
}

impl Started {
    /// Makes certificates with `isxctl cluster init`, and starts a node with each file.
    fn new(files: &[PathBuf]) -> Self {
        let mut this = Self {
            home: Sandbox::empty(),
            nodes: Vec::new(),
        };
        let addresses = Vec::from_iter(files.iter().map(|_| this.home.address().to_string()));
        let founders = load(&files[0]).founders;
        let nodes = founders.iter().zip(&addresses);
        let nodes: Vec<String> = nodes
            .map(|(node, address)| format!("{}={address}@{}", node.name, node.zone))
            .collect();
        this.home.sh(&format!(
            "isxctl cluster init --name example --nodes {} --out made",
            nodes.join(",")
        ));
        let configs: Vec<PathBuf> = (0..files.len())
            .map(|n| this.fill_in(&files[n], n, &addresses))
            .collect();
        for config in configs {
            let config = config.display();
            this.home.sh(&format!("isxd check-config --config {config}"));
            this.home
                .sh(&format!("isxd init-data --never-started --config {config}"));
            let log = File::create(format!("{config}.log")).expect("a file");
            let mut run = this.home.command("", "isxd");
            run.args(["run", "--config", &config.to_string()]).stderr(log);
            this.nodes.push(run.spawn().expect("isxd starts"));
        }
        this
    }

    /// The example's settings for node `n`, in a directory of its own with the certificates under the names that it gives them.
    fn fill_in(&self, example: &Path, n: usize, addresses: &[String]) -> PathBuf {
        let read = |path: &Path| -> toml::Table {
            let text = std::fs::read_to_string(path).expect("readable");
            text.parse().expect("TOML")
        };
        let mut settings = read(example);
        let name = settings["node"]["name"].as_str().expect("a name").to_owned();
        let made = self.home.path("made").join(&name);
        let home = self.home.path(&name);
        for (key, file) in [
            ("ca", "ca.pem"),
            ("certificate", "node.pem"),
            ("key", "node.key"),
            ("ca_key", "ca.key"),
        ] {
            let Some(path) = settings["tls"].get(key).and_then(toml::Value::as_str) else {
                continue;
            };
            let path = home.join(path);
            std::fs::create_dir_all(path.parent().expect("a directory")).expect("writable");
            std::fs::copy(made.join(file), path).unwrap_or_else(|error| panic!("{name} has no {file}: {error}"));
        }
        settings["cluster"]["id"] = read(&made.join("isxd.toml"))["cluster"]["id"].clone();
        let node = settings["node"].as_table_mut().expect("a table");
        node.insert("listen".to_owned(), addresses[n].clone().into());
        node.remove("advertise");
        node.insert("data_dir".to_owned(), "data".into());
        let founders = settings["bootstrap"]["nodes"].as_array_mut().expect("a list");
        for (founder, address) in founders.iter_mut().zip(addresses) {
            founder["address"] = address.clone().into();
        }
        let path = home.join("isxd.toml");
        std::fs::write(&path, settings.to_string()).expect("writable");
        path
    }
}

impl Drop for Started {
    fn drop(&mut self) {
        for node in &mut self.nodes {
            let _ = node.kill();
            let _ = node.wait();
        }
    }
}

#[test]
#[ignore = "slow"]
fn every_example_starts_a_node() {
    let mut clusters: BTreeMap<_, Vec<PathBuf>> = BTreeMap::new();
    for path in examples() {
        clusters.entry(load(&path).cluster).or_default().push(path);
    }
    for files in clusters.values() {
        let cluster = Started::new(files);
        // Each node answers for itself, and a write needs a majority of them.
        let all = format!("{0} of {0} nodes answered", files.len());
        cluster.home.until_text("isxctl status", &all);
        cluster.home.sh("isxctl campaign put c-1 --data {} --timeout 60s");
    }
}
