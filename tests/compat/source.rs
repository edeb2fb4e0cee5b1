//! Reads the declarations of isx's crates. It relies on rustfmt's layout: an item starts and ends at the same indentation.
use std::path::Path;
use std::sync::LazyLock;

use super::release::{read, repository};

/// Each crate's name, and its path below `isx`. An internal crate has none, so its names are not recorded as public.
pub const CRATES: [(&str, &str); 11] = [
    ("isx_protocol", "protocol"),
    ("isx_security", "security"),
    ("isx_durable", ""),
    ("isx_client", "client"),
    ("isx_client_machine", ""),
    ("isx_state", ""),
    ("isx_placement", ""),
    ("isx_core", "daemon::core"),
    ("isx_store", "daemon::store"),
    ("isx_daemon", "daemon"),
    ("isx_ctl", "ctl"),
];

#[derive(Default)]
pub struct Item {
    pub module: String,
    /// The keyword, such as `struct`.
    pub kind: String,
    pub name: String,
    pub is_public: bool,
    /// Whether all modules around it are public.
    pub is_reachable: bool,
    pub is_serialized: bool,
    pub attributes: String,
    /// Its lines, without comments.
    pub lines: Vec<String>,
}

impl Item {
    /// The fields, variants or methods between its braces.
    pub fn members(&self) -> Vec<Item> {
        items(self.lines.iter().filter_map(|line| line.strip_prefix("    ")))
    }

    /// The item on one line, without attributes, visibilities and module paths.
    pub fn text(&self) -> String {
        self.declaration(false)
    }

    fn declaration(&self, with_serde: bool) -> String {
        let lines = self.lines.iter().map(|line| line.trim());
        let lines: Vec<&str> = lines
            .filter(|line| !line.starts_with("#[") || with_serde && line.starts_with("#[serde"))
            .collect();
        let mut text = lines.join(" ");
        for visibility in ["pub ", "pub(crate) ", "pub(super) "] {
            text = text.replace(visibility, "");
        }
        for (wrapped, plain) in [("( ", "("), (", )", ")"), (", }", " }")] {
            text = text.replace(wrapped, plain);
        }
        without_words_before(text.trim_end_matches([',', ';']), "::")
    }

    /// Facts that an appended variant preserves, and any other change of the type breaks.
    pub fn layout(&self) -> Vec<String> {
        let variant =
            |(tag, variant): (usize, &Item)| format!("enum {} {tag} {}", self.name, variant.declaration(true));
        match &*self.kind {
            "enum" => self.members().iter().enumerate().map(variant).collect(),
            _ => vec![self.declaration(true)],
        }
    }
}

pub fn is_word(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

/// Removes each occurrence of the separator together with the word before it.
pub fn without_words_before(text: &str, separator: &str) -> String {
    let parts = text.split_inclusive(separator);
    parts
        .map(|part| {
            part.strip_suffix(separator)
                .map_or(part, |rest| rest.trim_end_matches(is_word))
        })
        .collect()
}

/// The items that start in the first column, except those of tests and optional features.
pub fn items<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<Item> {
    let (mut found, mut attributes) = (Vec::<Item>::new(), String::new());
    for line in lines.filter(|line| !line.is_empty() && !line.trim_start().starts_with("//")) {
        let is_start = line.starts_with(char::is_alphabetic) && line != "where";
        if line.starts_with('#') || !is_start && !attributes.is_empty() {
            attributes.push_str(line);
        } else if is_start {
            let line_of_fn = line.replace("const fn ", "fn ");
            let is_modifier = |word: &&str| ["", "pub", "crate", "super", "async"].contains(word);
            let mut words = line_of_fn
                .split(|letter| !is_word(letter))
                .filter(|word| !is_modifier(word));
            found.push(Item {
                kind: words.next().unwrap_or_default().to_owned(),
                name: words.next().unwrap_or_default().to_owned(),
                is_public: line.starts_with("pub "),
                is_serialized: attributes.contains("Serialize"),
                attributes: std::mem::take(&mut attributes),
                lines: vec![line.to_owned()],
                ..Item::default()
            });
        } else if let Some(item) = found.last_mut() {
            item.lines.push(line.to_owned());
        }
    }
    found.retain(|item| {
        !["cfg(test", "cfg(any(test", "\"planted\""]
            .iter()
            .any(|cfg| item.attributes.contains(cfg))
    });
    found
}

/// The items of all modules. Files are found through the manifests and `mod` lines, so they can move.
pub fn all_items() -> &'static [Item] {
    static ALL: LazyLock<Vec<Item>> = LazyLock::new(|| {
        let workspace: toml::Table = read("Cargo.toml").parse().expect("a manifest");
        let mut all = Vec::new();
        for (name, _) in CRATES {
            let folder = workspace["workspace"]["dependencies"][name.replace('_', "-")]["path"].as_str();
            let folder = repository(folder.expect("a path"));
            let manifest: toml::Table = read(folder.join("Cargo.toml")).parse().expect("a manifest");
            let root = manifest.get("lib").and_then(|lib| lib.get("path")?.as_str());
            let root = folder.join(root.unwrap_or("src/lib.rs"));
            collect(
                items(read(&root).lines()),
                root.parent().expect("a folder"),
                name,
                true,
                &mut all,
            );
        }
        all
    });
    &ALL
}

fn collect(found: Vec<Item>, folder: &Path, module: &str, is_reachable: bool, all: &mut Vec<Item>) {
    let re_exports = found.iter().filter(|item| item.kind == "use" && item.is_public);
    let re_exports: String = re_exports.flat_map(|item| item.lines.clone()).collect();
    for mut item in found {
        if item.kind == "mod" {
            let folder = folder.join(&item.name);
            let file = [folder.with_extension("rs"), folder.join("mod.rs")]
                .into_iter()
                .find(|file| file.exists());
            let inner = file.map_or_else(|| item.members(), |file| items(read(file).lines()));
            // `pub use self::group::{a, b}` makes modules of a private group public in this one.
            let (hoisted, inner) = inner.into_iter().partition(|child| {
                let statements = re_exports
                    .split(';')
                    .filter(|line| line.contains(&format!("self::{}::", item.name)));
                child.kind == "mod"
                    && child.is_public
                    && statements
                        .flat_map(|line| line.split(|letter| !is_word(letter)))
                        .any(|word| word == child.name)
            });
            collect(hoisted, &folder, module, is_reachable, all);
            collect(
                inner,
                &folder,
                &format!("{module}::{}", item.name),
                is_reachable && item.is_public,
                all,
            );
        }
        (item.module, item.is_reachable) = (module.to_owned(), is_reachable);
        all.push(item);
    }
}
