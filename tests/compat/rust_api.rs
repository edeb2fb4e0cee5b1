//! `paths.rs` imports every public path, so the compiler checks it. `signatures.txt` has the functions, fields and variants of
//! the crates that applications use.
use std::collections::{BTreeMap, BTreeSet};

use super::release::{Release, input, read};
use super::source::{CRATES, Item, all_items, is_word, items, without_words_before};

const FOR_APPLICATIONS: [&str; 3] = ["isx_client", "isx_protocol", "isx_security"];

/// The public names that an item adds to its module.
fn exports(item: &Item) -> Vec<String> {
    let last_word = |part: &str| {
        part.split(|letter| !is_word(letter))
            .rfind(|word| !word.is_empty())
            .map(str::to_owned)
    };
    match &*item.kind {
        _ if !item.is_reachable => Vec::new(),
        "numbered" => vec![item.members().remove(0).kind],
        "macro_rules" => {
            let body = item.lines.iter().filter_map(|line| line.strip_prefix("        "));
            let declared = items(body)
                .into_iter()
                .filter(|inner| inner.is_public && !inner.lines[0].contains(&format!("${}", inner.name)));
            declared.map(|inner| inner.name).collect()
        }
        _ if !item.is_public => Vec::new(),
        "use" => item.lines.concat().split(',').filter_map(last_word).collect(),
        _ => vec![item.name.clone()],
    }
}

/// The names in `pub use self::group::{old as new}`, which makes a grouped module public under another name.
fn renamed_modules(item: &Item) -> Vec<(String, String)> {
    if !item.lines[0].starts_with("pub use self::") {
        return Vec::new();
    }
    let text = item.lines.concat();
    let words: Vec<&str> = text.split(|letter| !is_word(letter)).collect();
    let renamings = words.windows(3).filter(|words| words[1] == "as");
    renamings
        .map(|words| (words[0].to_owned(), words[2].to_owned()))
        .collect()
}

fn paths() -> Vec<String> {
    let mut modules: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    let mut renamed = Vec::new();
    for item in all_items() {
        let is_its_crate =
            |(name, path): &&(&str, &str)| item.module.split("::").next() == Some(name) && !path.is_empty();
        if let Some((name, path)) = CRATES.iter().find(is_its_crate) {
            let module = item.module.replacen(name, path, 1);
            renamed.extend(renamed_modules(item).into_iter().map(|names| (module.clone(), names)));
            modules.entry(module).or_default().extend(exports(item));
        }
    }
    for (parent, (old, new)) in renamed {
        if let Some(names) = modules.remove(&format!("{parent}::{old}")) {
            modules.insert(format!("{parent}::{new}"), names);
            modules.entry(parent).or_default().remove(&old);
        }
    }
    modules.insert("typed".to_owned(), modules["client::typed"].clone());
    modules.retain(|_, names| !names.is_empty());
    let import = |(module, names)| {
        format!(
            "const _: () = {{ use isx::{module}::{{{}}}; }};",
            Vec::<String>::from_iter(names).join(", ")
        )
    };
    let head = "#![allow(unused_imports, deprecated)]".to_owned();
    [head].into_iter().chain(modules.into_iter().map(import)).collect()
}

/// A declaration without its body or value, and without the names of parameters.
fn signature(item: &Item) -> String {
    let text = item.text();
    let head = text
        .split(if item.kind == "const" { " = " } else { " {" })
        .next()
        .unwrap_or_default();
    match head.split_once('(').filter(|_| item.kind == "fn") {
        Some((name, rest)) => {
            let rest = format!("({rest}").replace("(mut ", "(").replace(", mut ", ", ");
            name.replace("const fn", "fn") + &without_words_before(&rest, ": ")
        }
        None => head.to_owned(),
    }
}

fn signatures(item: &Item) -> Vec<String> {
    let (head, members) = (signature(item), item.members());
    let each = |only_public: bool, show: fn(&Item) -> String| -> Vec<String> {
        let shown = members.iter().filter(|member| member.is_public || !only_public);
        shown.map(|member| format!("{head}: {}", show(member))).collect()
    };
    // Callers can build such a struct with a literal, which a new field breaks.
    let is_exhaustive = members.iter().all(|field| field.is_public) && !item.attributes.contains("non_exhaustive");
    match &*item.kind {
        "impl" if head.contains(" for ") => Vec::new(),
        "impl" => each(true, signature),
        _ if !item.is_public => Vec::new(),
        "fn" | "const" | "type" => vec![head],
        "trait" => each(false, signature),
        "enum" => each(false, Item::text),
        "struct" if head.contains('(') && !item.lines[0].contains("(pub ") => Vec::new(),
        "struct" if is_exhaustive => vec![item.text()],
        "struct" => each(true, Item::text),
        _ => Vec::new(),
    }
}

#[test]
fn released_signatures_remain() {
    let facts: Vec<String> = all_items().iter().flat_map(signatures).collect();
    for release in Release::all() {
        release.check("signatures.txt", &facts);
    }
    Release::first().check("signatures.txt", &[facts, input("be0e491-differences.txt")].concat());
}

#[test]
fn the_paths_of_each_release_are_compiled() {
    for release in Release::all() {
        let line = format!("#[path = \"releases/{}/paths.rs\"]", release.name());
        assert!(
            read("tests/compat/mod.rs").contains(&line),
            "mod.rs needs a module with {line}"
        );
    }
}

#[test]
fn grouped_modules_are_recorded_at_their_public_path() {
    let paths = paths().concat();
    assert!(paths.contains("isx::protocol::key::{") && paths.contains("isx::daemon::store::log::{"));
    assert!(!paths.contains("isx::protocol::entity::"));
}

#[test]
fn a_signature_depends_on_types_and_not_on_layout() {
    let facts = |code: &str| signatures(&items(code.lines())[0]);
    let released = facts("pub fn get(key: &Key) {}");
    assert_eq!(
        released,
        facts("pub fn get(\n    name: &moved::Key,\n) {\n    work();\n}")
    );
    assert_ne!(released, facts("pub fn get(key: &mut Key) {}"));
    assert_ne!(released, facts("pub(crate) fn get(key: &Key) {}"));
    assert_ne!(
        facts("pub struct A {\n    pub x: u8,\n}"),
        facts("pub struct A {\n    pub x: u8,\n    y: u8,\n}")
    );
}

#[test]
#[ignore = "records a new release"]
fn record() {
    let is_for_applications = |item: &&Item| FOR_APPLICATIONS.iter().any(|name| item.module.starts_with(name));
    let items = all_items().iter().filter(is_for_applications);
    let shown = items
        .clone()
        .filter(|item| !item.module.starts_with("isx_client_machine"));
    let exported: BTreeSet<String> = shown.flat_map(exports).collect();
    let is_exported = |item: &&Item| match &*item.kind {
        "impl" => item.lines[0]
            .split(' ')
            .any(|word| exported.contains(word.split('<').next().unwrap_or(word))),
        _ => exported.contains(&item.name),
    };
    let release = Release::to_record();
    release.record(
        "signatures.txt",
        &items.filter(is_exported).flat_map(signatures).collect::<Vec<_>>(),
    );
    release.record("paths.rs", &paths());
}
