//! The rules for names, addresses and replica counts. A node that has a store cannot change most of these, so it may keep what
//! release be0e491 accepted.
use std::path::Path;

use isx_protocol::id::NodeId;
use isx_protocol::member;
use isx_protocol::shard_map::{check_copies, check_first_copies};

type Checked = Result<(), String>;

#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) has_store: bool,
}

impl Rules {
    pub(super) fn for_data_in(data_dir: &Path) -> Self {
        Self {
            has_store: data_dir.join("state.redb").exists(),
        }
    }

    pub(super) fn name(self, name: &str, node: NodeId) -> Checked {
        self.excuse(member::check_name(name, node), was_label(name))
    }

    pub(super) fn zone(self, zone: &str) -> Checked {
        self.excuse(member::check_label(zone), was_label(zone))
    }

    /// Container runtimes resolve host names with underscores, and the system resolves IPv6 addresses without brackets.
    pub(super) fn address(self, address: &str) -> Checked {
        let (host, port) = address.rsplit_once(':').unwrap_or_default();
        let spellings = [address.replace('_', "x"), format!("[{host}]:{port}")];
        self.excuse(
            member::check_address(address),
            spellings.iter().any(|text| member::check_address(text).is_ok()),
        )
    }

    pub(super) fn replicas(self, replicas: u32, founders: usize) -> Checked {
        let (checked, most) = match founders {
            0 => (check_copies(replicas), 7),
            _ => (check_first_copies(replicas, founders), founders.min(7)),
        };
        self.excuse(checked, (1..=most).contains(&(replicas as usize)))
    }

    fn excuse(self, checked: Checked, was_valid: bool) -> Checked {
        if self.has_store && was_valid { Ok(()) } else { checked }
    }
}

fn was_label(text: &str) -> bool {
    member::check_label(&text.replace(['-', '_', '.'], "x")).is_ok()
}

#[cfg(test)]
mod tests {
    use crate::config::Config;

    #[test]
    fn only_a_node_with_a_store_keeps_the_older_forms() {
        let folder = tempfile::tempdir().expect("a folder");
        let is_valid = |(name, zone, address, replicas): (&str, &str, &str, u32)| {
            let node = format!("id = 1, name = '{name}', zone = '{zone}'");
            let text = format!(
                "cluster.id = '00000000000000000000000004'
                 node = {{ {node}, advertise = '{address}', data_dir = '.' }}
                 tls = {{ ca = 'a', certificate = 'b', key = 'c' }}
                 bootstrap.nodes = [{{ {node}, address = '{address}' }}, {{ id = 2, address = 'b:1' }}, {{ id = 3, address = 'c:1' }}]
                 bootstrap.services = [{{ name = 'campaign', replicas = {replicas} }}]"
            );
            Config::parse(&folder.path().join("isxd.toml"), &text, &|_| None).is_ok()
        };
        let older = [
            ("n7", "z", "a:1", 3),
            ("_a", "z", "a:1", 3),
            ("a", "_z", "a:1", 3),
            ("a", "z", "isx_a_1:1", 3),
            ("a", "z", "::1:7401", 3),
            ("a", "z", "a:1", 2),
        ];
        assert!(is_valid(("a", "z", "a:1", 3)));
        assert_eq!(older.map(is_valid), [false; 6]);
        std::fs::write(folder.path().join("state.redb"), "").expect("written");
        assert_eq!(older.map(is_valid), [true; 6]);
        let never = [("a b", "z", "a:1", 3), ("a", "z", "0.0.0.0:1", 3), ("a", "z", "a:1", 4)];
        assert_eq!(never.map(is_valid), [false; 3]);
    }
}
