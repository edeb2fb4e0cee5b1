//! Schemas as types of Python and TypeScript. Texts of a schema appear only as string literals, so a schema can't inject code.
use std::collections::{BTreeMap, BTreeSet};

use clap::ValueEnum;
use isx_protocol::schema::{ChildRelation, Field, FieldType, Raw, Schema};

/// By name. A service without a schema takes any object.
pub(super) type Services = BTreeMap<String, Option<Schema>>;

/// A language that clients are generated in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Language {
    /// Python 3.11 or later
    Python,
    /// TypeScript for Node.js 20 or later
    Typescript,
}

/// One field of a generated type.
#[derive(Clone)]
struct Member {
    name: String,
    kind: String,
    is_required: bool,
}

impl Member {
    fn optional(name: &str, kind: String) -> Self {
        Self {
            name: name.to_owned(),
            kind,
            is_required: false,
        }
    }
}

/// Python's keywords, and what a client object has already or would be mistaken for.
const RESERVED: &str = "and as assert async await break class close constructor continue def del elif else except finally for from global \
    if import in is lambda nonlocal not or pass property raise return then try while with yield \
    batch cluster get_many isx metrics openapi resolve service";

const PYTHON_HEAD: &str = r#""""Written by `isxctl client generate --package`. Generate it again when a schema changes."""
# ruff: noqa
from typing import Any, Literal, Required, TypedDict

import isx

AnyObject = dict[str, Any]
"#;

const TYPESCRIPT_HEAD: &str = r#"// Written by `isxctl client generate --package`. Generate it again when a schema changes.
import * as isx from "isx-client";
"#;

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

    fn of_member(&mut self, name: &str) -> String {
        self.take(words(name).collect::<Vec<_>>().join("_"))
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

/// Where a value appears.
#[derive(Clone, Copy, PartialEq)]
enum Form {
    /// In an answer, where defaults are filled in.
    Stored,
    Input,
    /// Like `Input`, for a value that the program also reads.
    Shared,
    Patch,
    /// In a message, where the field's bounds do not apply.
    Parameter,
}

struct Generator<'a> {
    language: Language,

    /// Numbers that the program reads have the types that can hold any of them.
    has_exact_numbers: bool,
    services: &'a Services,
    names: Names,
    /// The names of nested objects, by place and members, so that equal forms share a declaration.
    objects: BTreeMap<String, String>,
    types: String,
}

/// The whole file.
pub(super) fn generate(language: Language, services: &Services, has_exact_numbers: bool) -> String {
    let generator = Generator {
        language,
        has_exact_numbers,
        services,
        names: Names(RESERVED.split_whitespace().map(str::to_owned).collect()),
        objects: BTreeMap::new(),
        types: String::new(),
    };
    generator.file()
}

impl Generator<'_> {
    fn file(mut self) -> String {
        let mut properties = Vec::new();
        for (service, schema) in self.services {
            let arguments = match schema {
                Some(schema) => self.declare(schema),
                None => vec![self.language.object(); 3],
            };
            properties.push((self.names.of_member(service), arguments.join(", "), literal(service)));
        }
        let python = |class: &str, kind: &str| {
            let lines = String::from_iter(properties.iter().map(|(name, arguments, service)| {
                format!("\n    @property\n    def {name}(self) -> {kind}[{arguments}]:\n        return {kind}(self, {service})\n")
            }));
            format!("\n\nclass {class}:\n    \"\"\"The cluster's services.\"\"\"\n{lines}")
        };
        let typescript = || {
            let lines = String::from_iter(properties.iter().map(|(name, arguments, service)| {
                format!("  readonly {name} = this.service<{arguments}>({service});\n")
            }));
            format!("\n/** The cluster's services. */\nexport class Client extends isx.Client {{\n{lines}}}\n")
        };
        let (head, client) = match self.language {
            Language::Python => (
                PYTHON_HEAD,
                python("Client(isx.Client)", "isx.Service")
                    + &python("AsyncClient(isx.AsyncClient)", "isx.AsyncService"),
            ),
            Language::Typescript => (TYPESCRIPT_HEAD, typescript()),
        };
        [head, &self.types, &client].concat()
    }

    /// Declares the types of one service, and returns the type arguments of its `Service`.
    fn declare(&mut self, schema: &Schema) -> Vec<String> {
        let children = Vec::from_iter(schema.children.iter().map(|relation| self.children(schema, relation)));
        let mut arguments = Vec::new();
        for (suffix, form) in [
            ("document", Form::Stored),
            ("input", Form::Input),
            ("patch", Form::Patch),
        ] {
            let mut members = self.members(schema, form);
            if form != Form::Stored {
                members.extend_from_slice(&children);
            }
            arguments.push(self.record(&[&schema.service, suffix], &members));
        }
        self.calls(schema);
        self.handlers(schema, &arguments[0]);
        arguments
    }

    fn children(&mut self, parent: &Schema, relation: &ChildRelation) -> Member {
        let mut child = self.language.object();
        if let Some(Some(schema)) = self.services.get(&relation.service) {
            let mut members = self.members(schema, Form::Input);
            members.retain(|member| member.name != relation.key);
            members.insert(0, Member::optional(&relation.key, self.language.text().to_owned()));
            child = self.record(&[&parent.service, &relation.field, "child"], &members);
        }
        Member::optional(&relation.field, self.language.list(&child))
    }

    /// Declares a message constructor for each accepted call. Its parameters may differ by sender.
    fn calls(&mut self, schema: &Schema) {
        let mut calls = BTreeMap::<&str, Vec<String>>::new();
        for accept in &schema.accepts {
            let Some(call) = accept.call_name() else { continue };
            let mut members = Vec::new();
            for (name, kind, is_required) in schema.parameters(accept) {
                let place = format!("{} {call} {name}", schema.service);
                let kind = self.kind(&place, kind.unwrap_or(&FieldType::Json), Form::Parameter);
                members.push(Member {
                    name,
                    kind,
                    is_required,
                });
            }
            let parameters = self.record(&[&schema.service, call, "parameters"], &members);
            calls.entry(call).or_default().push(parameters);
        }
        for (call, parameters) in calls {
            let name = self.names.of_member(&format!("{} {call}", schema.service));
            let (parameters, service, call) = (parameters.join(" | "), literal(&schema.service), literal(call));
            self.types += &self.language.pick(
                format!("\n{name}: \"isx.Call[{parameters}]\" = isx.Call({service}, {call})\n"),
                format!("\nexport const {name} = isx.call<{parameters}>({service}, {call});\n"),
            );
        }
    }

    /// Declares each handler with the types of its document, parameters and reply.
    fn handlers(&mut self, schema: &Schema, document: &str) {
        for handler in schema.handlers().filter(|_| schema.workflow().is_none()) {
            let place = format!("{} {}", schema.service, handler.name);
            let mut declare = |suffix: &str, kind: &Option<FieldType>| {
                let Some(FieldType::Object(fields)) = kind else {
                    return None;
                };
                let members = Vec::from_iter(fields.iter().map(|field| self.member(&place, field, Form::Shared)));
                Some(self.record(&[&place, suffix], &members))
            };
            let (parameters, reply) = (declare("parameters", &handler.params), declare("reply", &handler.reply));
            let parameters = parameters.unwrap_or_else(|| self.language.object());
            let reply = reply.as_deref().unwrap_or(self.language.pick("Any", "unknown"));
            let (name, types) = (self.names.of_member(&place), [document, &parameters, reply].join(", "));
            let (service, action) = (literal(&schema.service), literal(&handler.name));
            self.types += &self.language.pick(
                format!("\n{name}: \"isx.Handler[{types}]\" = isx.Handler({service}, {action})\n"),
                format!("\nexport const {name} = isx.handler<{types}>({service}, {action});\n"),
            );
        }
    }

    /// Fields and parents.
    fn members(&mut self, schema: &Schema, form: Form) -> Vec<Member> {
        let mut members = Vec::from_iter(
            schema
                .document_fields()
                .map(|field| self.member(&schema.service, field, form)),
        );
        let key = [self.language.text(), self.language.or_null(true)].concat();
        let parents = schema
            .parents
            .iter()
            .filter(|parent| schema.field(&parent.field).is_none());
        members.extend(parents.map(|parent| Member::optional(&parent.field, key.clone())));
        members
    }

    /// In a patch each field may be absent, and null removes one that is not required.
    fn member(&mut self, place: &str, field: &Field, form: Form) -> Member {
        let kind = self.kind(&format!("{place} {}", field.name), &field.kind, form);
        Member {
            name: field.name.clone(),
            kind: kind + self.language.or_null(form == Form::Patch && !field.required),
            is_required: match form {
                Form::Stored => field.required || field.default.is_some(),
                Form::Input | Form::Shared | Form::Parameter => field.required && field.default.is_none(),
                Form::Patch => false,
            },
        }
    }

    /// `place` has the words for the name of a nested object.
    fn kind(&mut self, place: &str, kind: &FieldType, form: Form) -> String {
        let (language, is_read) = (self.language, matches!(form, Form::Stored | Form::Shared));
        // TypeScript has no arithmetic on a union of `number` and `bigint`.
        let may_be_wide = self.has_exact_numbers || !is_read;
        match kind {
            FieldType::String { .. } | FieldType::Timestamp => language.text().to_owned(),
            FieldType::Integer { min, max } => {
                let is_small =
                    form != Form::Parameter && is_safe_integer(min.as_ref()) && is_safe_integer(max.as_ref());
                let is_wide = may_be_wide && !is_small;
                language
                    .pick("int", if is_wide { "isx.Integer" } else { "number" })
                    .to_owned()
            }
            FieldType::Number { .. } => language
                .pick("isx.Number", if may_be_wide { "isx.Numeric" } else { "number" })
                .to_owned(),

            FieldType::Boolean => language.pick("bool", "boolean").to_owned(),
            FieldType::Json | FieldType::Index(_) => language.pick("Any", "unknown").to_owned(),
            FieldType::Enum(values) => {
                let values: Vec<String> = values.iter().map(|value| literal(value)).collect();
                language.pick(format!("Literal[{}]", values.join(", ")), values.join(" | "))
            }
            // A patch replaces a list, and merges into a map or an object.
            FieldType::List { items, .. } => {
                language.list(&self.kind(place, items, if is_read { Form::Shared } else { Form::Input }))
            }
            FieldType::Map { items, .. } => {
                let value = self.kind(place, items, form) + language.or_null(form == Form::Patch);
                language.pick(format!("dict[str, {value}]"), format!("Record<string, {value}>"))
            }
            FieldType::Object(fields) => {
                let members = Vec::from_iter(fields.iter().map(|field| self.member(place, field, form)));
                let shape = language.record(place, &members);
                if !self.objects.contains_key(&shape) {
                    let suffix = if form == Form::Patch { "changes" } else { "value" };
                    let name = self.record(&[place, suffix], &members);
                    self.objects.insert(shape.clone(), name);
                }
                self.objects[&shape].clone()
            }
        }
    }

    /// Declares a type, and returns its name.
    fn record(&mut self, words: &[&str], members: &[Member]) -> String {
        let name = self.names.of_type(words);
        self.types += &self.language.record(&name, members);
        name
    }
}

/// Whether a JavaScript number holds every integer up to this bound.
fn is_safe_integer(bound: Option<&Raw>) -> bool {
    bound.is_some_and(|bound| bound.0.parse::<i64>().is_ok_and(|bound| bound.unsigned_abs() < 1 << 53))
}

impl Language {
    fn record(self, name: &str, members: &[Member]) -> String {
        let line = |member: &Member| {
            let (name, kind) = (literal(&member.name), &member.kind);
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
