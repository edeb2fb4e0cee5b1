//! Contexts: named clusters with their endpoints and the identity to use there, in one small file of the user's.
//!
//! ```toml
//! current = "dev"
//!
//! [contexts.dev]
//! cluster = "0123456789abcdefghjkmnpqrs"
//! endpoints = ["n1@127.0.0.1:7401", "n2@127.0.0.1:7402"]
//! ca = "/etc/isx/prod/ca.pem"
//! certificate = "/etc/isx/prod/admin.pem"
//! key = "/etc/isx/prod/admin.key"
//! ```
//! Paths that are not absolute are relative to the file.
//!
//! HTTP clients find the gateways of each context in `contexts.gateways.json` beside it: `{"dev": ["https://127.0.0.1:8401"]}`. That is a
//! second file because released programs refuse unknown keys in the first.
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use isx_protocol::endpoint::Endpoint;
use isx_protocol::id::ClusterId;
use isx_protocol::shard_map::{Membership, NodeInfo};
use isx_protocol::spelling::nearest_field;
use isx_security::files::read_credentials;

/// Why the contexts file can't be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ContextError {
    /// Reading or writing failed.
    #[error("cannot {what} the contexts file `{path}`")]
    File {
        /// `read`, `write` or `lock`.
        what: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        source: io::Error,
    },
    /// Not the expected TOML.
    #[error("the contexts file `{path}` is not valid: {reason}")]
    Format {
        /// The file.
        path: PathBuf,
        /// Where and why.
        reason: String,
    },
    /// No context of this name.
    #[error("there is no context `{name}` in `{path}`")]
    Missing {
        /// The name.
        name: String,
        /// The file.
        path: PathBuf,
        /// Names that do exist.
        known: Vec<String>,
    },
    /// None is named and none is current.
    #[error("no context is current in `{path}`")]
    NoCurrent {
        /// The file.
        path: PathBuf,
    },
    /// Neither `ISX_CONFIG` nor `HOME` is set.
    #[error("no place for the contexts file: neither ISX_CONFIG, XDG_CONFIG_HOME nor HOME is set")]
    NoPlace,
}

/// One cluster and how to reach it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    /// The cluster's id, checked on connecting.
    #[serde(default, skip_serializing_if = "Option::is_none", with = "cluster_text")]
    pub cluster: Option<ClusterId>,
    /// Nodes to begin with, `n1@host:port`, or `host:port` where any node may answer; the others are learnt.
    pub endpoints: Vec<String>,
    /// The cluster's certificate authority, PEM.
    pub ca: PathBuf,
    /// The client's certificate, PEM.
    pub certificate: PathBuf,
    /// The certificate's private key, PEM.
    pub key: PathBuf,
}

impl Context {
    /// Takes over where the members of the cluster are reached now, and forgets nodes that have left: a context whose nodes have
    /// all been replaced would lead nowhere. Other ways to a member stay, such as that through a tunnel. Says whether anything
    /// changed.
    pub fn learn(&mut self, nodes: &[NodeInfo]) -> bool {
        let is_member = |node: &&NodeInfo| matches!(node.membership, Membership::Active | Membership::Leaving);
        let members: Vec<&NodeInfo> = nodes.iter().filter(is_member).collect();
        if members.is_empty() {
            return false;
        }
        let before = self.endpoints.clone();
        let known = members.iter().take(ENDPOINTS_LEARNT_MAX);
        let known: Vec<String> = known
            .map(|node| Endpoint::of(node.id, &node.address).to_string())
            .collect();
        self.endpoints.retain(|text| {
            let node = Endpoint::from(&**text).node;
            node.is_none_or(|id| members.iter().any(|member| member.id == id))
        });
        for text in &known {
            if !self.endpoints.contains(text) {
                self.endpoints.push(text.clone());
            }
        }
        // Old addresses of members go first.
        while self.endpoints.len() > 2 * ENDPOINTS_LEARNT_MAX {
            let old = self.endpoints.iter().position(|text| !known.contains(text));
            self.endpoints.remove(old.unwrap_or(0));
        }
        self.endpoints != before
    }
}

/// Members that a context names; one that answers knows all others. Unit: nodes.
const ENDPOINTS_LEARNT_MAX: usize = 16;

/// The contexts file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Contexts {
    /// The context used where none is named.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current: Option<String>,
    /// Contexts whose clusters are changed only after their name was typed, or given with `--confirm`.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub protected: BTreeSet<String>,
    /// Contexts by name.
    #[serde(default)]
    pub contexts: BTreeMap<String, Context>,
}

impl Contexts {
    /// Where the file is: `ISX_CONFIG`, or `isx/contexts.toml` in the user's configuration directory. `variable` looks
    /// up an environment variable.
    pub fn path(variable: impl Fn(&str) -> Option<String>) -> Result<PathBuf, ContextError> {
        let set = |name| variable(name).filter(|value| !value.is_empty());
        if let Some(file) = set("ISX_CONFIG") {
            return Ok(file.into());
        }
        // XDG base directory specification: a relative path there is to be ignored.
        if let Some(dir) = set("XDG_CONFIG_HOME")
            .map(PathBuf::from)
            .filter(|dir| dir.is_absolute())
        {
            return Ok(dir.join("isx/contexts.toml"));
        }
        let home = set("HOME").ok_or(ContextError::NoPlace)?;
        Ok(Path::new(&home).join(".config/isx/contexts.toml"))
    }

    /// Reads the file; one that does not exist is empty.
    pub fn read(path: &Path) -> Result<Self, ContextError> {
        let text = match read_credentials(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(source) => {
                return Err(ContextError::File {
                    what: "read",
                    path: path.to_owned(),
                    source,
                });
            }
        };
        let wrong = |reason: String| ContextError::Format {
            path: path.to_owned(),
            reason,
        };
        let read: Self = toml::from_str(&text).map_err(|error: toml::de::Error| {
            let nearest = nearest_field(error.message());
            let meant = nearest.map_or_else(String::new, |known| format!("the nearest known key is `{known}`"));
            wrong(format!("{error}{meant}"))
        })?;
        for (name, context) in &read.contexts {
            for endpoint in &context.endpoints {
                let checked: Result<Endpoint, String> = endpoint.parse();
                checked.map_err(|why| wrong(format!("contexts.{name}.endpoints: {why}")))?;
            }
        }
        Ok(read)
    }

    /// Changes the file. Programs that do so at the same time take turns, and nothing is written where nothing is changed.
    pub fn update<T>(path: &Path, change: impl FnOnce(&mut Self) -> T) -> Result<T, ContextError> {
        let folder = path.parent().filter(|dir| !dir.as_os_str().is_empty());
        let folder = folder.unwrap_or(Path::new("."));
        let lock = || {
            std::fs::create_dir_all(folder)?;
            // The folder itself: the file is replaced by each change, and a lock file would stay behind.
            let lock = std::fs::File::open(folder)?;
            lock.lock()?;
            Ok(lock)
        };
        let _lock = lock().map_err(|source| ContextError::File {
            what: "lock",
            path: path.to_owned(),
            source,
        })?;
        let before = Self::read(path)?;
        let mut after = before.clone();
        let result = change(&mut after);
        if after != before {
            after.write(path)?;
        }
        Ok(result)
    }

    /// The HTTP gateways that were last recorded for a context of the file at `path`.
    pub fn gateways(path: &Path, name: &str) -> Vec<String> {
        read_gateways(path).remove(name).unwrap_or_default()
    }

    /// Records the HTTP gateways of a context. An empty list removes the record.
    pub fn set_gateways(path: &Path, name: &str, urls: Vec<String>) -> Result<(), ContextError> {
        let (file, draft) = (path.with_extension(GATEWAYS), path.with_extension("gateways.new"));
        // The lock of the contexts file covers both files.
        let written = Self::update(path, |_| {
            let mut all = read_gateways(path);
            if all.insert(name.to_owned(), urls.clone()).unwrap_or_default() == urls {
                return Ok(());
            }
            all.retain(|_, urls| !urls.is_empty());
            std::fs::write(&draft, format!("{:#}\n", serde_json::json!(all)))?;
            std::fs::rename(&draft, &file)
        })?;
        written.map_err(|source| ContextError::File {
            what: "write",
            path: file,
            source,
        })
    }

    /// Writes the file, whole or not at all.
    pub fn write(&self, path: &Path) -> Result<(), ContextError> {
        let text = toml::to_string(self).map_err(|error| ContextError::Format {
            path: path.to_owned(),
            reason: error.to_string(),
        })?;
        let write = || {
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
            if let Some(dir) = dir {
                std::fs::create_dir_all(dir)?;
            }
            let draft = path.with_extension(format!("toml.{}", std::process::id()));
            std::fs::write(&draft, text)?;
            std::fs::rename(&draft, path)
        };
        write().map_err(|source| ContextError::File {
            what: "write",
            path: path.to_owned(),
            source,
        })
    }

    /// The context called `name`, or the current one, with its name and absolute paths. `path` is where the file was
    /// read from.
    pub fn find(&self, name: Option<&str>, path: &Path) -> Result<(String, Context), ContextError> {
        let name = match name.or(self.current.as_deref()) {
            Some(name) => name,
            None => return Err(ContextError::NoCurrent { path: path.to_owned() }),
        };
        let mut context = self.contexts.get(name).cloned().ok_or_else(|| ContextError::Missing {
            name: name.to_owned(),
            path: path.to_owned(),
            known: self.contexts.keys().cloned().collect(),
        })?;
        let dir = path.parent().unwrap_or(Path::new("."));
        for file in [&mut context.ca, &mut context.certificate, &mut context.key] {
            *file = dir.join(&file);
        }
        Ok((name.to_owned(), context))
    }
}

/// The extension of the file of gateways.
const GATEWAYS: &str = "gateways.json";

/// The file is a cache, so a missing or damaged one counts as empty.
fn read_gateways(path: &Path) -> BTreeMap<String, Vec<String>> {
    let text = std::fs::read(path.with_extension(GATEWAYS)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

mod cluster_text {
    use serde::{Deserialize, Deserializer, Serializer, de::Error};

    use isx_protocol::id::ClusterId;

    pub fn serialize<S: Serializer>(id: &Option<ClusterId>, out: S) -> Result<S::Ok, S::Error> {
        match id {
            Some(id) => out.collect_str(id),
            None => out.serialize_none(),
        }
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(input: D) -> Result<Option<ClusterId>, D::Error> {
        let text = String::deserialize(input)?;
        text.parse().map(Some).map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use isx_protocol::id::NodeId;

    use super::*;

    fn context(endpoints: &[&str]) -> Context {
        Context {
            cluster: Some(ClusterId(7)),
            endpoints: endpoints.iter().map(|&text| text.to_owned()).collect(),
            ca: "ca.pem".into(),
            certificate: "admin.pem".into(),
            key: "admin.key".into(),
        }
    }

    fn node(id: u64, membership: Membership) -> NodeInfo {
        NodeInfo {
            id: NodeId(id),
            name: format!("n{id}"),
            address: format!("10.0.0.{id}:7401"),
            zone: "a".to_owned(),
            membership,
            store_id: 0,
            version: String::new(),
            overlay: Default::default(),
            key: None,
            signs: false,
        }
    }

    /// Nodes are replaced one after the other until none of the first is left; the context leads to a member all the time.
    #[test]
    fn a_context_follows_its_cluster() {
        let mut context = context(&["n1@10.0.0.1:7401", "n2@127.0.0.1:17402", "tunnel:7401"]);
        let mut nodes = vec![node(1, Membership::Active), node(2, Membership::Active)];
        assert!(context.learn(&nodes) && !context.learn(&nodes));
        assert!(
            context.endpoints.iter().any(|text| text == "n2@127.0.0.1:17402"),
            "another way to a member stays"
        );
        for id in 3..60 {
            nodes.push(node(id, Membership::Active));
            nodes[id as usize - 3].membership = Membership::Gone;
            context.learn(&nodes);
            let named = |id: u64| {
                let text = format!("n{id}@10.0.0.{id}:7401");
                context.endpoints.contains(&text)
            };
            assert!(named(id) && named(id - 1) && !named(id - 2), "{:?}", context.endpoints);
            assert!(context.endpoints.len() <= 4, "{:?}", context.endpoints);
        }
        assert!(!context.learn(&[]), "an empty list of nodes removes no endpoint");
    }

    #[test]
    fn changes_at_the_same_time_all_stay() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("isx/contexts.toml");
        std::thread::scope(|scope| {
            for n in 0..8 {
                let file = &file;
                scope.spawn(move || {
                    Contexts::update(file, |all| all.contexts.insert(format!("c{n}"), context(&["a:1"])))
                });
            }
        });
        assert_eq!(Contexts::read(&file).expect("readable").contexts.len(), 8);
    }

    #[test]
    fn a_mistake_in_the_file_is_named() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("contexts.toml");
        let text = "[contexts.a]\nendpoints = [\"a:1\"]\nca = \"a\"\ncertificate = \"a\"\nkey = \"a\"\n";
        for (from, to, wanted) in [
            ("", "", ""),
            ("endpoints", "endpoint", "the nearest known key is `endpoints`"),
            ("a:1", "a", "contexts.a.endpoints: `a` has no port"),
        ] {
            std::fs::write(&file, text.replace(from, to)).expect("writable");
            let told = Contexts::read(&file).map_or_else(|error| error.to_string(), |_| String::new());
            assert!(told.contains(wanted) && told.is_empty() == wanted.is_empty(), "{told}");
        }
    }

    #[test]
    fn finds_its_place_by_the_environment() {
        let with = |vars: &'static [(&str, &str)]| {
            Contexts::path(move |name| vars.iter().find(|(n, _)| *n == name).map(|(_, v)| (*v).to_owned()))
        };
        let path = |text: &str| Some(PathBuf::from(text));
        assert_eq!(with(&[("ISX_CONFIG", "x.toml"), ("HOME", "/h")]).ok(), path("x.toml"));
        assert_eq!(
            with(&[("XDG_CONFIG_HOME", "/c"), ("HOME", "/h")]).ok(),
            path("/c/isx/contexts.toml")
        );
        assert_eq!(
            with(&[("XDG_CONFIG_HOME", "c"), ("HOME", "/h")]).ok(),
            path("/h/.config/isx/contexts.toml")
        );
        assert!(matches!(with(&[]), Err(ContextError::NoPlace)));
    }

    #[test]
    fn comes_back_as_written() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("deep/contexts.toml");
        let mut contexts = Contexts::read(&file).expect("missing is empty");
        assert_eq!(contexts, Contexts::default());
        let context = Context {
            cluster: Some(ClusterId(7)),
            endpoints: vec!["127.0.0.1:7401".into()],
            ca: "ca.pem".into(),
            certificate: "/abs/admin.pem".into(),
            key: "admin.key".into(),
        };
        contexts.contexts.insert("dev".into(), context);
        contexts.current = Some("dev".into());
        contexts.write(&file).expect("writable");
        let read = Contexts::read(&file).expect("readable");
        assert_eq!(read, contexts);
        let (name, found) = read.find(None, &file).expect("current");
        assert_eq!(name, "dev");
        assert_eq!(found.ca, dir.path().join("deep/ca.pem"));
        assert_eq!(found.certificate, Path::new("/abs/admin.pem"));
        assert!(matches!(
            read.find(Some("prod"), &file),
            Err(ContextError::Missing { known, .. }) if known == ["dev"]
        ));
    }
}
