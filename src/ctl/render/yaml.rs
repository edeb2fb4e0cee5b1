//! YAML from JSON text. Strings and numbers stay spelt as they were, which no round trip through values would do.

/// The same document in block style. The input must be valid JSON.
pub(crate) fn from_json(json: &str) -> String {
    let (mut out, mut rest) = (String::from("---"), json);
    // For each open bracket: whether it is a list.
    let mut open: Vec<bool> = Vec::new();
    // An item of a list shares its line with its first key.
    let (mut begins_entry, mut is_behind_dash) = (false, false);
    while let Some(token) = next_token(&mut rest) {
        if begins_entry {
            match is_behind_dash {
                true => out.push(' '),
                false => out.extend(std::iter::once("\n").chain(std::iter::repeat_n("  ", open.len() - 1))),
            }
            (begins_entry, is_behind_dash) = (false, open.last() == Some(&true));
            if !is_behind_dash {
                out += &key(token);
                continue;
            }
            out.push('-');
        }
        match token {
            "{" | "[" if rest.trim_start().starts_with(['}', ']']) => {
                out += &format!(" {token}{}", next_token(&mut rest).unwrap_or_default());
                is_behind_dash = false;
            }
            "{" | "[" => {
                open.push(token == "[");
                begins_entry = true;
            }
            "}" | "]" => _ = open.pop(),
            "," => begins_entry = true,
            ":" => out.push(':'),
            scalar => {
                out += &format!(" {}", spelt(scalar));
                is_behind_dash = false;
            }
        }
    }
    out + "\n"
}

fn next_token<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let text = rest.trim_start();
    let end = match text.chars().next()? {
        '"' => {
            let mut is_escaped = true;
            let is_end = |c: char| {
                let is_end = c == '"' && !is_escaped;
                is_escaped = !is_escaped && c == '\\';
                is_end
            };
            text.find(is_end)? + 1
        }
        '{' | '}' | '[' | ']' | ',' | ':' => 1,
        _ => text
            .find(|c: char| c.is_whitespace() || ",]}".contains(c))
            .unwrap_or(text.len()),
    };
    *rest = &text[end..];
    Some(&text[..end])
}

/// Without quotes where no version of YAML reads it as anything but a string.
fn key(quoted: &str) -> String {
    const OTHER: [&str; 9] = ["y", "n", "yes", "no", "on", "off", "true", "false", "null"];
    let name = &quoted[1..quoted.len() - 1];
    let is_word =
        name.starts_with(|c: char| c.is_ascii_alphabetic()) && name.chars().all(|c| c.is_ascii_alphanumeric());
    match is_word && !OTHER.iter().any(|word| word.eq_ignore_ascii_case(name)) {
        true => name.to_owned(),
        false => spelt(quoted),
    }
}

/// YAML forbids some characters that JSON allows, reads others as line breaks, and knows no pairs of surrogates.
fn spelt(scalar: &str) -> String {
    let decoded = serde_json::from_str::<String>(scalar)
        .ok()
        .filter(|_| scalar.contains("\\u"));
    let text = decoded.map_or_else(|| scalar.to_owned(), |text| serde_json::Value::from(text).to_string());
    let spell = |c: char| match c.is_control() || "\u{2028}\u{2029}\u{feff}\u{fffe}\u{ffff}".contains(c) {
        true => format!("\\u{:04x}", u32::from(c)),
        false => c.to_string(),
    };
    text.chars().map(spell).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_keeps_its_shape_and_its_spelling() {
        let json = r#"{"a": 1.50, "no": "x: \"y\\", "l": [{"k": null, "m": [1, [2, 3], []]}, {}], "o": {"p q": "\ud83d\ude00\u0085"}}"#;
        let lines = [
            "---",
            "a: 1.50",
            r#""no": "x: \"y\\""#,
            "l:",
            "  - k: null",
            "    m:",
            "      - 1",
            "      - - 2",
            "        - 3",
            "      - []",
            "  - {}",
            "o:",
            "  \"p q\": \"\u{1f600}\\u0085\"\n",
        ];
        assert_eq!(from_json(json), lines.join("\n"));
        assert_eq!(from_json("[]"), "--- []\n");
    }
}
