//! Schemas as types of Python and TypeScript. Texts of a schema appear only as string literals, so a schema can't inject code.
use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use isx_protocol::schema::{FieldType, Schema};

/// By name. A service without a schema takes any object.
pub(super) type Services = BTreeMap<String, Option<Schema>>;

/// A language that clients are generated in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Language {
    /// Python 3.11 or later
    Python,
    /// TypeScript for Node.js 18 or later
    Typescript,
}

/// One field of a generated type.
struct Member<'a> {
    name: &'a str,
    kind: String,
    is_required: bool,
}

/// Python's keywords, and what a client object has already or would be mistaken for.
const RESERVED: &str = "and as assert async await break class close constructor continue def del elif else except finally for from global \
    if import in is lambda nonlocal not or pass property raise return then try while with yield";

/// Identifiers in use.
struct Names(BTreeSet<String>);

impl Names {
    /// Appends `_` until the identifier is free.
    fn take(&mut self, mut name: String) -> String {
        while !self.0.insert(name.clone()) {
            name.push('_');
        }
        name
    }

    fn of_type(&mut self, parts: &[&str]) -> String {
        let words = parts
            .iter()
            .flat_map(|part| words(part))
            .filter(|word| !word.is_empty());
        self.take(words.map(|word| word[..1].to_uppercase() + &word[1..]).collect())
    }
}

fn words(name: &str) -> impl Iterator<Item = &str> {
    name.split(|letter: char| !letter.is_ascii_alphanumeric())
}

/// A JSON string is a literal in both languages.
fn literal(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

impl Language {
    /// The whole file.
    pub(super) fn source(self, services: &Services) -> String {
        let mut names = Names(RESERVED.split_whitespace().map(str::to_owned).collect());
        let mut types = self
            .pick(include_str!("runtime.py"), include_str!("runtime.ts"))
            .to_owned();
        let mut client = String::new();
        for (service, schema) in services {
            let (document, patch) = match schema {
                Some(schema) => self.declare(schema, services, &mut names, &mut types),
                None => (self.object(), self.object()),
            };
            let (name, service) = (
                names.take(words(service).collect::<Vec<_>>().join("_")),
                literal(service),
            );
            client += &self.pick(
                format!("\n    @property\n    def {name}(self) -> Service[{document}, {patch}]:\n        return Service(self, {service})\n"),
                format!("  readonly {name} = new Service<{document}, {patch}>(this, {service});\n"),
            );
        }
        self.pick(
            format!("{types}\n\nclass Client(Transport):\n    \"\"\"The cluster's services.\"\"\"\n{client}"),
            format!("{types}\n/** The cluster's services. */\nexport class Client extends Transport {{\n{client}}}\n"),
        )
    }

    /// Appends the types of one service. Returns the names for its documents and its patches.
    fn declare(self, schema: &Schema, services: &Services, names: &mut Names, types: &mut String) -> (String, String) {
        let mut members = self.members(schema, false);
        for relation in &schema.children {
            let mut child = self.object();
            if let Some(Some(of)) = services.get(&relation.service) {
                let mut members = self.members(of, false);
                members.retain(|member| member.name != relation.key);
                members.insert(
                    0,
                    Member {
                        name: &relation.key,
                        kind: self.text().to_owned(),
                        is_required: true,
                    },
                );
                child = names.of_type(&[&schema.service, &relation.field, "child"]);
                *types += &self.record(&child, &members);
            }
            members.push(Member {
                name: &relation.field,
                kind: self.list(&child),
                is_required: false,
            });
        }
        let [document, patch] = ["document", "patch"].map(|what| names.of_type(&[&schema.service, what]));
        *types += &self.record(&document, &members);
        *types += &self.record(&patch, &self.members(schema, true));
        (document, patch)
    }

    /// Fields and parents. In a patch each may be absent, and null removes one that is not required.
    fn members(self, schema: &Schema, is_patch: bool) -> Vec<Member<'_>> {
        let fields = schema.document_fields().map(|field| Member {
            name: &field.name,
            kind: self.kind(&field.kind, is_patch) + self.or_null(is_patch && !field.required),
            is_required: field.required && field.default.is_none() && !is_patch,
        });
        let parents = schema
            .parents
            .iter()
            .filter(|parent| schema.fields.iter().all(|field| field.name != parent.field));
        let parents = parents.map(|parent| Member {
            name: &parent.field,
            kind: [self.text(), self.or_null(true)].concat(),
            is_required: false,
        });
        fields.chain(parents).collect()
    }

    fn record(self, name: &str, members: &[Member<'_>]) -> String {
        let line = |member: &Member<'_>| {
            let (name, kind) = (literal(member.name), &member.kind);
            match member.is_required {
                true => self.pick(
                    format!("    {name}: Required[{kind}],\n"),
                    format!("  {name}: {kind};\n"),
                ),
                false => self.pick(format!("    {name}: {kind},\n"), format!("  {name}?: {kind};\n")),
            }
        };
        let lines: String = members.iter().map(line).collect();
        self.pick(
            format!("\n\n{name} = TypedDict(\"{name}\", {{\n{lines}}}, total=False)\n"),
            format!("\nexport interface {name} {{\n{lines}}}\n"),
        )
    }

    fn kind(self, kind: &FieldType, is_patch: bool) -> String {
        match kind {
            FieldType::String { .. } | FieldType::Timestamp => self.text().to_owned(),
            FieldType::Integer { .. } => self.pick("int", "number").to_owned(),
            FieldType::Number { .. } => self.pick("float", "number").to_owned(),
            FieldType::Boolean => self.pick("bool", "boolean").to_owned(),
            FieldType::Object(_) => self.object(),
            FieldType::Json | FieldType::Index(_) => self.pick("Any", "unknown").to_owned(),
            FieldType::Enum(values) => {
                let values: Vec<String> = values.iter().map(|value| literal(value)).collect();
                self.pick(format!("Literal[{}]", values.join(", ")), values.join(" | "))
            }
            // A patch replaces a list, and merges into a map.
            FieldType::List { items, .. } => self.list(&self.kind(items, false)),
            FieldType::Map { items, .. } => {
                let value = self.kind(items, is_patch) + self.or_null(is_patch);
                self.pick(format!("dict[str, {value}]"), format!("Record<string, {value}>"))
            }
        }
    }

    fn list(self, item: &str) -> String {
        self.pick(format!("list[{item}]"), format!("Array<{item}>"))
    }

    fn text(self) -> &'static str {
        self.pick("str", "string")
    }

    fn object(self) -> String {
        self.pick("AnyObject", "Record<string, unknown>").to_owned()
    }

    fn or_null(self, may: bool) -> &'static str {
        if may { self.pick(" | None", " | null") } else { "" }
    }

    fn pick<T>(self, python: T, typescript: T) -> T {
        match self {
            Self::Python => python,
            Self::Typescript => typescript,
        }
    }
}
