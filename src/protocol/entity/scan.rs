//! Reads JSON as text: where each value begins and ends, and not what a library makes of it.
//!
//! The grammar is that of RFC 8259. No name and no number means anything here, so that what is not changed can be copied.
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

/// Most arrays and objects that one value has open at once: one bit for each fits into a word.
const OPEN_MAX: u32 = u128::BITS;

/// A place in a text.
#[derive(Debug, Clone)]
pub(crate) struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

/// What comes next in an object.
pub(crate) enum Next<'a> {
    /// A member; the scanner is at its value.
    Member(Member<'a>),
    /// The end, with the white space before the brace; the scanner is behind it.
    End(&'a str),
}

/// A member up to its value. Its parts follow each other in the text.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Member<'a> {
    /// The comma before it, with the white space before that; empty for an object's first.
    pub(crate) comma: &'a str,
    /// White space, the name, the colon, white space.
    pub(crate) lead: &'a str,
    /// The name as it is written, quotes included.
    pub(crate) name: &'a str,
    /// Where the name ends in the text. Unit: bytes.
    pub(crate) name_end: usize,
}

impl<'a> Scanner<'a> {
    /// At the beginning.
    pub(crate) fn new(text: &'a [u8]) -> Result<Self, String> {
        match std::str::from_utf8(text) {
            Ok(text) => Ok(Self { text, at: 0 }),
            Err(error) => Err(format!("no UTF-8 behind byte {}", error.valid_up_to())),
        }
    }

    /// How much of the text was read. Unit: bytes.
    pub(crate) fn at(&self) -> usize {
        self.at
    }

    /// Checks that nothing but white space follows.
    pub(crate) fn end(&mut self) -> Result<(), String> {
        self.skip_space();
        match self.next() {
            None => Ok(()),
            Some(_) => Err(self.unexpected("trailing characters")),
        }
    }

    /// Goes into an object, if the next value is one.
    pub(crate) fn opens_object(&mut self) -> bool {
        self.skip_space();
        self.takes(b'{')
    }

    /// Goes into an array, if the next value is one.
    pub(crate) fn opens_array(&mut self) -> bool {
        self.skip_space();
        self.takes(b'[')
    }

    /// The next member of the object that the scanner is in.
    pub(crate) fn member(&mut self, is_first: bool) -> Result<Next<'a>, String> {
        let before = self.at;
        self.skip_space();
        let space = &self.text[before..self.at];
        if self.takes(b'}') {
            return Ok(Next::End(space));
        }
        if is_first {
            self.at = before;
        } else if !self.takes(b',') {
            return Err(self.unexpected("expected `,` or `}`"));
        }
        let start = self.at;
        let name = self.name()?;
        Ok(Next::Member(Member {
            comma: &self.text[before..start],
            lead: &self.text[start..self.at],
            name: &self.text[name.clone()],
            name_end: name.end,
        }))
    }

    /// Reads a member's name and the colon; where the name is, quotes included.
    fn name(&mut self) -> Result<Range<usize>, String> {
        self.skip_space();
        let start = self.at;
        if self.next() != Some(b'"') {
            return Err(self.unexpected("key must be a string"));
        }
        self.skip_string()?;
        let name = start..self.at;
        self.skip_space();
        if !self.takes(b':') {
            return Err(self.unexpected("expected `:`"));
        }
        self.skip_space();
        Ok(name)
    }

    /// Whether the array that the scanner is in goes on; at its end the scanner is behind it.
    pub(crate) fn item(&mut self, is_first: bool) -> Result<bool, String> {
        self.skip_space();
        if self.takes(b']') {
            return Ok(false);
        }
        match is_first || self.takes(b',') {
            true => Ok(true),
            false => Err(self.unexpected("expected `,` or `]`")),
        }
    }

    /// The next value as it is written; the scanner is behind it then.
    pub(crate) fn value(&mut self) -> Result<&'a str, String> {
        self.skip_space();
        let start = self.at;
        // How many arrays and objects are open, and which of them are objects: the innermost is the lowest bit.
        let (mut open, mut objects) = (0, 0_u128);
        loop {
            let is_object = self.opens_object();
            let mut has_ended = true;
            if is_object || self.opens_array() {
                if open == OPEN_MAX {
                    return Err(self.failed(format_args!("nested more than {OPEN_MAX} deep"), self.at));
                }
                open += 1;
                objects = objects << 1 | u128::from(is_object);
                self.skip_space();
                has_ended = self.next() == Some(if is_object { b'}' } else { b']' });
                if !has_ended && is_object {
                    self.name()?;
                }
            } else {
                self.skip_leaf()?;
            }
            while has_ended {
                if open == 0 {
                    return Ok(&self.text[start..self.at]);
                }
                self.skip_space();
                let is_object = objects & 1 == 1;
                if self.takes(if is_object { b'}' } else { b']' }) {
                    open -= 1;
                    objects >>= 1;
                } else if self.takes(b',') {
                    has_ended = false;
                    if is_object {
                        self.name()?;
                    }
                } else {
                    let close = if is_object { '}' } else { ']' };
                    return Err(self.unexpected(format_args!("expected `,` or `{close}`")));
                }
            }
        }
    }

    /// A value that is neither array nor object.
    fn skip_leaf(&mut self) -> Result<(), String> {
        match self.next() {
            Some(b'"') => self.skip_string(),
            Some(b'-' | b'0'..=b'9') => self.skip_number(),
            Some(b't') => self.skip_word("true"),
            Some(b'f') => self.skip_word("false"),
            Some(b'n') => self.skip_word("null"),
            _ => Err(self.unexpected("expected value")),
        }
    }

    fn skip_word(&mut self, word: &str) -> Result<(), String> {
        for byte in word.bytes() {
            if !self.takes(byte) {
                return Err(self.unexpected("expected ident"));
            }
        }
        Ok(())
    }

    fn skip_number(&mut self) -> Result<(), String> {
        self.takes(b'-');
        if !self.takes(b'0') {
            self.skip_digits()?;
        }
        if self.takes(b'.') {
            self.skip_digits()?;
        }
        if self.takes(b'e') || self.takes(b'E') {
            let _ = self.takes(b'+') || self.takes(b'-');
            self.skip_digits()?;
        }
        match self.next() {
            Some(b'0'..=b'9') => Err(self.unexpected("invalid number")),
            _ => Ok(()),
        }
    }

    fn skip_digits(&mut self) -> Result<(), String> {
        let start = self.at;
        while matches!(self.next(), Some(b'0'..=b'9')) {
            self.at += 1;
        }
        match self.at > start {
            true => Ok(()),
            false => Err(self.unexpected("invalid number")),
        }
    }

    fn skip_string(&mut self) -> Result<(), String> {
        self.at += 1;
        loop {
            let is_special = |&byte: &u8| (byte == b'"') | (byte == b'\\') | (byte < 0x20);
            // Without an early exit, the compiler tests a whole chunk at once.
            let is_plain = |chunk: &&[u8; 16]| !chunk.iter().fold(false, |found, byte| found | is_special(byte));
            let (chunks, _) = self.text.as_bytes()[self.at..].as_chunks();
            self.at += 16 * chunks.iter().take_while(is_plain).count();
            let rest = &self.text.as_bytes()[self.at..];
            let plain = rest.iter().position(is_special);
            self.at += plain.unwrap_or(rest.len());
            match self.next() {
                Some(b'"') => {
                    self.at += 1;
                    return Ok(());
                }
                Some(b'\\') => self.skip_escape()?,
                _ => return Err(self.unexpected("control character (\\u0000-\\u001F) found while parsing a string")),
            }
        }
    }

    fn skip_escape(&mut self) -> Result<(), String> {
        self.at += 1;
        match self.next() {
            Some(b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't') => self.at += 1,
            Some(b'u') => {
                // One character may be written as two halves; a half alone is none.
                let is_whole = match self.unit()? {
                    0xd800..0xdc00 => self.takes(b'\\') && matches!(self.unit()?, 0xdc00..0xe000),
                    0xdc00..0xe000 => false,
                    _ => true,
                };
                if !is_whole {
                    return Err(self.failed("half a character in an escape", self.at));
                }
            }
            _ => return Err(self.unexpected("invalid escape")),
        }
        Ok(())
    }

    /// `u` and four digits.
    fn unit(&mut self) -> Result<u32, String> {
        let digits = self.text.as_bytes().get(self.at..self.at + 5);
        let digits = digits.and_then(|digits| digits.strip_prefix(b"u"));
        let unit = digits.and_then(|digits| {
            let digits = digits.iter().map(|&digit| char::from(digit).to_digit(16));
            digits.reduce(|unit, digit| Some(unit? << 4 | digit?)).flatten()
        });
        self.at += if unit.is_some() { 5 } else { 0 };
        unit.ok_or_else(|| self.unexpected("invalid escape"))
    }

    fn takes(&mut self, wanted: u8) -> bool {
        let is_there = self.next() == Some(wanted);
        self.at += usize::from(is_there);
        is_there
    }

    fn next(&self) -> Option<u8> {
        self.text.as_bytes().get(self.at).copied()
    }

    fn skip_space(&mut self) {
        while matches!(self.next(), Some(b' ' | b'\t' | b'\n' | b'\r')) {
            self.at += 1;
        }
    }

    /// What is wrong with the next byte, or that there is none.
    fn unexpected(&self, what: impl std::fmt::Display) -> String {
        match self.next() {
            Some(_) => self.failed(what, self.at + 1),
            None => self.failed("unexpected end of the text", self.at),
        }
    }

    /// A problem with the text before `end`.
    pub(crate) fn failed(&self, what: impl std::fmt::Display, end: usize) -> String {
        let before = &self.text.as_bytes()[..end.min(self.text.len())];
        let line = before.iter().filter(|&&byte| byte == b'\n').count() + 1;
        let column = before.iter().rev().take_while(|&&byte| byte != b'\n').count();
        format!("{what} at line {line} column {column}")
    }
}

/// What kind of value this is, for a person.
pub fn kind_of(raw: &str) -> &'static str {
    match raw.as_bytes().first() {
        Some(b'"') => "a string",
        Some(b'{') => "an object",
        Some(b'[') => "an array",
        Some(b't' | b'f') => "a boolean",
        Some(b'n') => "null",
        _ => "a number",
    }
}

/// What a name says that is written like this, quotes included.
pub(crate) fn name(written: &str) -> Result<Cow<'_, str>, String> {
    let plain = written.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    match plain.filter(|plain| !plain.contains('\\')) {
        Some(plain) => Ok(Cow::Borrowed(plain)),
        None => serde_json::from_str(written)
            .map(Cow::Owned)
            .map_err(|error| error.to_string()),
    }
}

/// A value as a tree whose leaves are as they are written.
pub(crate) enum Tree<'a> {
    /// Neither array nor object.
    Leaf(&'a str),
    Array(Vec<Tree<'a>>),
    Object(BTreeMap<Cow<'a, str>, Tree<'a>>),
}

impl<'a> Tree<'a> {
    /// Reads a value that is nested at most `depth` deep.
    pub(crate) fn read(input: &mut Scanner<'a>, depth: usize) -> Result<Self, String> {
        if depth == 0 {
            return Err("nested too deep".to_owned());
        }
        let mut is_first = true;
        if input.opens_object() {
            let mut members = BTreeMap::new();
            while let Next::Member(member) = input.member(is_first)? {
                is_first = false;
                members.insert(name(member.name)?, Tree::read(input, depth - 1)?);
            }
            return Ok(Tree::Object(members));
        }
        if input.opens_array() {
            let mut items = Vec::new();
            while input.item(is_first)? {
                is_first = false;
                items.push(Tree::read(input, depth - 1)?);
            }
            return Ok(Tree::Array(items));
        }
        input.value().map(Tree::Leaf)
    }
}

/// Writes an object member by member.
pub(crate) struct ObjectWriter<'o> {
    out: &'o mut Vec<u8>,
    is_empty: bool,
}

impl<'o> ObjectWriter<'o> {
    pub(crate) fn begin(out: &'o mut Vec<u8>) -> Self {
        out.push(b'{');
        Self { out, is_empty: true }
    }

    /// Writes a member's name; the value goes to what comes back.
    pub(crate) fn member(&mut self, name: &str) -> &mut Vec<u8> {
        self.kept("", name).push(b':');
        self.out
    }

    /// Writes what stands before a value as it stood in another object: [`Member::comma`] and [`Member::lead`].
    pub(crate) fn kept(&mut self, comma: &str, lead: &str) -> &mut Vec<u8> {
        if !std::mem::replace(&mut self.is_empty, false) {
            let comma = if comma.is_empty() { "," } else { comma };
            self.out.extend_from_slice(comma.as_bytes());
        }
        self.out.extend_from_slice(lead.as_bytes());
        self.out
    }

    /// Ends the object; `space` is written before the brace.
    pub(crate) fn end(self, space: &str) {
        self.out.extend_from_slice(space.as_bytes());
        self.out.push(b'}');
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_end_where_json_says() {
        for (text, value) in [
            (r#" {"a":[1,"}"]} ,"#, r#"{"a":[1,"}"]}"#),
            (r#""a\"b" x"#, r#""a\"b""#),
            ("-1.5e3}", "-1.5e3"),
            ("null ]", "null"),
            ("[[],{}]]", "[[],{}]"),
            ("[ ] ]", "[ ]"),
            (r#"{ "a" : { } , "b":[ {} ,1] }x"#, r#"{ "a" : { } , "b":[ {} ,1] }"#),
        ] {
            let mut scanner = Scanner::new(text.as_bytes()).expect("text");
            assert_eq!(scanner.value().as_deref(), Ok(value), "{text}");
        }
    }

    /// What is JSON and what is not, against a library that reads it as well.
    #[test]
    fn the_grammar_is_that_of_json() {
        let texts = [
            "",
            "  ",
            "}",
            "[",
            "{\"a\":1",
            "\"a",
            "\"a\\",
            "{\"ü",
            "{1:2}",
            "{\"a\" 1}",
            "{\"a\":1 \"b\":2}",
            "{,}",
            "[,]",
            "[1,]",
            "{\"a\":1,}",
            "[1 2]",
            "[1}",
            "{\"a\":1]",
            "01",
            "-",
            "-01",
            "1.",
            ".5",
            "1e",
            "1e+",
            "+1",
            "1.5E-07",
            "-0",
            "1.0.0",
            "0x1",
            "nul",
            "nulll",
            "true",
            "fals",
            "NaN",
            "\"\\x\"",
            "\"\\u12\"",
            "\"\\u12g4\"",
            "\"\\u00fc\"",
            "\"\\ud83d\\ude00\"",
            "\"\\ud83d\"",
            "\"\\ude00\"",
            "\"\\ud83d\\u0041\"",
            "\"\\ud83dx\"",
            "\"\t\"",
            "\"\u{7f}\"",
            "'a'",
            "[[[]]]",
            "{\"a\":{\"b\":[{}]}}",
            "{} {}",
            "\u{a0}1",
            "1,",
            "{\"a\"}",
            "{\"a\":}",
            "[1]]",
            "\u{feff}{}",
        ];
        for text in texts {
            let read = |text: &str| {
                let mut scanner = Scanner::new(text.as_bytes())?;
                scanner.value()?;
                scanner.end()
            };
            let is_json = serde_json::from_str::<serde_json::Value>(text).is_ok();
            assert_eq!(read(text).is_ok(), is_json, "{text}: {:?}", read(text));
        }
    }

    #[test]
    fn errors_name_the_place() {
        for (text, says) in [
            ("nonsense", "expected ident at line 1 column 2"),
            ("{\n \"a\": 1\n \"b\"}", "expected `,` or `}` at line 3 column 2"),
            ("[1", "unexpected end of the text at line 1 column 2"),
        ] {
            let mut scanner = Scanner::new(text.as_bytes()).expect("text");
            assert_eq!(scanner.value().expect_err(text), says);
        }
    }
}
