//! JSON text: laid out, or on one line.
use serde_json::{Value, json};

use crate::render::shell::{command_in, parts};
use crate::render::visible;

pub(crate) use isx_protocol::export::compact;

/// JSON text with line breaks and indentation; every string and number stays spelt as it was. The input must be valid.
pub fn indent(json: &str) -> String {
    let mut out = String::with_capacity(json.len() * 2);
    let (mut depth, mut in_string, mut escaped) = (0, false, false);
    let mut rest = json.chars().peekable();
    let line = |out: &mut String, depth: usize| {
        out.push('\n');
        out.extend(std::iter::repeat_n("  ", depth));
    };
    while let Some(c) = rest.next() {
        if in_string {
            out.push(c);
            in_string = escaped || c != '"';
            escaped = !escaped && c == '\\';
            continue;
        }
        match c {
            '"' => {
                in_string = true;
                out.push(c);
            }
            '{' | '[' => {
                out.push(c);
                while rest.peek().is_some_and(char::is_ascii_whitespace) {
                    rest.next();
                }
                if rest.peek().is_some_and(|&next| next == '}' || next == ']') {
                    out.extend(rest.next());
                } else {
                    depth += 1;
                    line(&mut out, depth);
                }
            }
            '}' | ']' => {
                depth = depth.saturating_sub(1);
                line(&mut out, depth);
                out.push(c);
            }
            ',' => {
                out.push(c);
                line(&mut out, depth);
            }
            ':' => out.push_str(": "),
            c if c.is_ascii_whitespace() => {}
            c => out.push(c),
        }
    }
    out.push('\n');
    out
}

/// JSON for a person's and a program's eyes, with a newline.
pub fn pretty(value: &Value) -> String {
    let mut text = serde_json::to_string_pretty(value).unwrap_or_default();
    text.push('\n');
    text
}

/// A value of another crate, with the names of its fields as documents write them. It has no names that are data.
pub(crate) fn named(value: &impl serde::Serialize) -> Value {
    renamed(serde_json::to_value(value).unwrap_or_default())
}

/// The name of a field as documents write it: `disk_free_bytes` is `diskFreeBytes`.
pub(crate) fn camel(name: &str) -> String {
    let mut parts = name.split('_');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |name, part| {
        let (initial, rest) = part.split_at(part.chars().next().map_or(0, char::len_utf8));
        name + &initial.to_uppercase() + rest
    })
}

fn renamed(value: Value) -> Value {
    match value {
        Value::Object(fields) => fields
            .into_iter()
            .map(|(name, value)| (camel(&name), renamed(value)))
            .collect(),
        Value::Array(items) => items.into_iter().map(renamed).collect(),
        other => other,
    }
}

/// A document for programs that read lines: each value with its path before it, such as `tolerance.nodes<TAB>1`. The document's schema is
/// for readers of JSON.
pub(crate) fn plain(document: &Value) -> String {
    fn walk(value: &Value, path: &str, text: &mut String) {
        let below = |name: &str| match path {
            "" => visible::plain(name).into_owned(),
            path => format!("{path}.{}", visible::plain(name)),
        };
        let cell = match value {
            Value::Object(fields) if !fields.is_empty() => {
                let shown = fields
                    .iter()
                    .filter(|(name, _)| !(path.is_empty() && *name == "schema"));
                shown.for_each(|(name, value)| walk(value, &below(name), text));
                return;
            }
            Value::Array(items) if !items.is_empty() => {
                let items = items.iter().enumerate();
                items.for_each(|(at, value)| walk(value, &below(&at.to_string()), text));
                return;
            }
            Value::Null | Value::Object(_) | Value::Array(_) => None,
            Value::String(text) => Some(text.clone()),
            Value::Number(_) | Value::Bool(_) => Some(value.to_string()),
        };
        *text += &format!("{path}\t{}\n", visible::plain_cell(cell.as_deref()));
    }
    let mut text = String::new();
    walk(document, "", &mut text);
    text
}

/// A text for people, as a document: lines that name the next commands are apart, and commands that other lines end with are named there, too.
pub(crate) fn message(text: &str) -> Value {
    let (next, told): (Vec<&str>, Vec<&str>) = text.lines().partition(|line| line.starts_with("next "));
    let commands = next
        .iter()
        .chain(&told)
        .flat_map(|line| parts(line))
        .filter_map(|part| {
            let at = command_in(part)?;
            (at == 0 || part[..at].ends_with(": ")).then(|| &part[at..])
        });
    json!({
        "schema": "isx.message/1",
        "message": told.join("\n").trim(),
        "next": commands.collect::<Vec<_>>(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plain_document_is_a_line_for_each_value() {
        let document = json!({"schema": "isx.x/1", "a": {"b": [1, "x\ty"], "c\n": null}, "d": [], "e": "", "f": true});
        let wanted = "a.b.0\t1\na.b.1\tx\\ty\na.c\\n\t-\nd\t-\ne\t\"\"\nf\ttrue\n";
        assert_eq!(plain(&document), wanted);
    }

    /// What is said beside lines of JSON names the command that it speaks of.
    #[test]
    fn a_message_names_its_commands() {
        let told = message("there are more: isxctl campaign list --continue x\nuse isxctl health for more");
        assert_eq!(told["next"], json!(["isxctl campaign list --continue x"]));
        assert_eq!(
            message("done\nnext  isxctl status    isxctl health")["next"],
            json!(["isxctl status", "isxctl health"])
        );
    }

    #[test]
    fn json_keeps_its_spelling_when_it_is_laid_out() {
        let text = r#"{ "a" : [2.50, 1e3,{}],"b":"x, {\"\\" ,"c":[ ]}"#;
        assert_eq!(
            indent(text),
            "{\n  \"a\": [\n    2.50,\n    1e3,\n    {}\n  ],\n  \"b\": \"x, {\\\"\\\\\",\n  \"c\": []\n}\n"
        );
        assert_eq!(
            compact(indent(text).as_bytes()),
            br#"{"a":[2.50,1e3,{}],"b":"x, {\"\\","c":[]}"#
        );
    }
}
