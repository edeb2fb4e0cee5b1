//! Finds the records of a JSON stream by their brackets: on lines, over several lines, in an array, or in an array inside an object.
use crate::table::export::KEY;
use crate::window::{Window, is_line_end, text_of};
use crate::{Place, Problem, RECORD_BYTES_MAX, Result};
use isx_protocol::json::VALUES_MAX;
use isx_protocol::schema::document;
use isx_text::Stream;

const SPACE: &[u8] = b" \t\r\n";

pub(crate) fn looks_like_json(window: &mut Window) -> Result<bool> {
    Ok(match window.after(0, SPACE)? {
        (_, None | Some(b'{')) => true,
        (at, Some(b'['))
            if window
                .after(at + 1, SPACE)?
                .1
                .is_none_or(|byte| b"{[]\"".contains(&byte)) =>
        {
            true
        }
        _ if window.ahead(KEY.len())? == KEY.as_bytes() => false,
        // The first line may be damaged.
        (at, _) => {
            let mut lines = window.ahead(at + 4096)?[at..].split(|&byte| byte == b'\n');
            let first = lines.next().unwrap_or_default();
            let second = lines.next().unwrap_or_default();
            let is_remark = ["```", "//", "/*", "#"]
                .iter()
                .any(|start| first.starts_with(start.as_bytes()));
            if is_remark && (second.starts_with(b"[{") || matches!(second.trim_ascii(), b"[" | b"{")) {
                return Err("its JSON follows a comment or a Markdown fence; remove all text around the JSON".into());
            }
            first.windows(3).any(|part| part == b"\":{" || part == b"\":\"") || second.starts_with(b"{\"")
        }
    })
}

/// Tracks strings and nesting.
#[derive(Default)]
struct Brackets {
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    commas: usize,
}

impl Brackets {
    fn pass(&mut self, byte: u8) {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => self.is_escaped = byte == b'\\',
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            b',' => self.commas += 1,
            _ => {}
        }
    }

    fn is_closed(&self) -> bool {
        self.depth == 0 && !self.in_string
    }

    /// A record with too many values is refused here, because parsing it would take many times its size.
    fn text(&self, bytes: Vec<u8>) -> Result<String> {
        let text = text_of(bytes)?;
        (self.commas < 2 * VALUES_MAX)
            .then_some(text)
            .ok_or_else(|| format!("more than {VALUES_MAX} values in all").into())
    }
}

/// The texts of the records in a JSON stream. Their syntax is not checked.
pub struct JsonRecords {
    pub(super) window: Window,
    /// The members that lead to the records.
    pub(super) path: Vec<String>,
    has_found_path: bool,
    /// The closing brackets of the containers around the next record.
    open: Vec<u8>,
    is_array: bool,
    /// The latest page of a DynamoDB scan says that another follows.
    pub(super) has_next_page: bool,
}

impl JsonRecords {
    /// Unpacks and decodes the input.
    pub fn open(input: Stream) -> Result<Self> {
        let decoded = isx_text::decode(input, None)?;
        decoded
            .encoding
            .ok_or("it is a workbook or another ZIP archive, not JSON")?;
        Self::new(Window::new(decoded.stream)?)
    }

    pub(super) fn new(mut window: Window) -> Result<Self> {
        let is_array = window.after(0, SPACE)?.1 == Some(b'[');
        Ok(Self {
            window,
            path: Vec::new(),
            has_found_path: false,
            open: Vec::new(),
            is_array,
            has_next_page: false,
        })
    }

    /// Whether the input starts with an array.
    pub fn is_array(&self) -> bool {
        self.is_array
    }

    /// The inner error concerns one record. After the outer one, no further record can be found.
    pub fn next_record(&mut self) -> Result<Option<(Place, Result<String>)>> {
        loop {
            self.window.skip_bom()?;
            let before = self.window.place();
            let next = self.window.skip(b" \t,")?;
            let start = self.window.place();
            let text = match (next, self.open.last()) {
                (None, Some(&end)) => {
                    return Err(format!("it ends before the closing `{}`, so it is truncated", end as char).into());
                }
                (None, None) if self.path.is_empty() || self.has_found_path => return Ok(None),
                (None, None) => return Err(format!("it has no array `{}`", self.path.join(".")).into()),
                (Some(b'\r' | b'\n'), _) => self.window.skip(b"\r\n").map(|_| None)?,
                (Some(byte), Some(&end)) if byte == end => {
                    self.open.pop();
                    self.window.consume(1);
                    None
                }
                (_, Some(b']')) => Some(self.nested_value()?),
                (_, Some(_)) => self.follow_path().map(|()| None)?,
                (Some(byte), None)
                    if (byte == b'[' && self.is_array && self.path.is_empty())
                        || (byte == b'{' && !self.path.is_empty()) =>
                {
                    self.has_next_page = false;
                    self.enter(byte);
                    None
                }
                (Some(byte), None) => Some(self.top_level_value(byte, (start.offset - before.offset) as usize)?),
            };
            if let Some(text) = text {
                return Ok(Some((self.window.since(start), text)));
            }
        }
    }

    fn enter(&mut self, bracket: u8) {
        self.window.consume(1);
        self.open.push(if bracket == b'[' { b']' } else { b'}' });
    }

    fn follow_path(&mut self) -> Result<()> {
        let name = self.member_name()?;
        let is_wanted = name == self.path[self.open.len() - 1];
        self.has_next_page |= ["LastEvaluatedKey", "NextToken"].contains(&&*name) && self.window.byte(0)? != Some(b'n');
        let is_last = self.open.len() == self.path.len();
        let bracket = if is_last { b'[' } else { b'{' };
        if !is_wanted || self.window.byte(0)? != Some(bracket) {
            return self.nested_value().map(drop);
        }
        self.has_found_path |= is_last;
        self.enter(bracket);
        Ok(())
    }

    /// Reads up to the member's value.
    fn member_name(&mut self) -> Result<String> {
        let (line, name) = (self.window.place().line, self.nested_value()??);
        self.window.skip(b" \t\r\n:")?;
        Ok(document::text(&name).ok_or_else(|| unbalanced(line))?.into_owned())
    }

    fn nested_value(&mut self) -> Result<Result<String>> {
        let (line, mut brackets, mut bytes) = (self.window.place().line, Brackets::default(), Vec::new());
        self.window.read_until(&mut bytes, RECORD_BYTES_MAX, |byte| {
            let stops =
                (brackets.is_closed() && b" \t\r\n,:]}".contains(&byte)) || (brackets.in_string && is_line_end(byte));
            if !stops {
                brackets.pass(byte);
            }
            stops
        })?;
        if bytes.is_empty() || !brackets.is_closed() {
            return Err(unbalanced(line));
        }
        Ok(brackets.text(bytes))
    }

    /// An unclosed object ends before the next line that is not indented further, so a damaged line takes no other record with it.
    fn top_level_value(&mut self, first: u8, indent: usize) -> Result<Result<String>> {
        let (mut brackets, mut bytes) = (Brackets::default(), Vec::new());
        loop {
            let mut previous = 0;
            let stop = self.window.read_until(&mut bytes, RECORD_BYTES_MAX, |byte| {
                let stops =
                    is_line_end(byte) || (byte == b'{' && first == b'{' && previous == b'}' && brackets.is_closed());
                if !stops && (brackets.depth > 0 || !b" \t,".contains(&byte)) {
                    brackets.pass(byte);
                    previous = byte;
                }
                stops
            })?;
            if stop.is_none() || first != b'{' || brackets.depth == 0 {
                break;
            }
            (brackets.in_string, brackets.is_escaped) = (false, false);
            let (line_start, _) = self.window.after(0, b"\r\n")?;
            let (text_start, next) = self.window.after(line_start, b" \t")?;
            if text_start - line_start <= indent && !matches!(next, Some(b'"' | b'}' | b']')) {
                break;
            }
            self.window
                .read_until(&mut bytes, RECORD_BYTES_MAX, |byte| !is_line_end(byte))?;
        }
        while bytes.len() <= RECORD_BYTES_MAX
            && brackets.is_closed()
            && bytes.pop_if(|byte| b" \t,".contains(byte)).is_some()
        {}
        Ok(brackets.text(bytes))
    }

    /// The only array of objects in the first object, unless that object is itself a record: it has a key, or others follow it.
    pub(super) fn find_wrapped_array(&mut self, is_key: impl Fn(&str) -> bool) -> Result<Option<String>> {
        let (start, Some(b'{')) = self.window.after(0, SPACE)? else {
            return Ok(None);
        };
        let (mut end, mut brackets) = (start, Brackets::default());
        while end < RECORD_BYTES_MAX
            && (end == start || !brackets.is_closed())
            && let Some(byte) = self.window.byte(end)?
        {
            if brackets.in_string && is_line_end(byte) {
                return Ok(None);
            }
            brackets.pass(byte);
            end += 1;
        }
        let (mut probe, mut arrays) = (
            Self::new(Window::of(&self.window.ahead(end)?[start + 1..]))?,
            Vec::new(),
        );
        while probe.window.skip(b" \t\r\n,")? == Some(b'"')
            && let Ok(name) = probe.member_name()
        {
            if is_key(&name) {
                return Ok(None);
            }
            if probe.window.byte(0)? == Some(b'[') && (name == "Items" || probe.window.after(1, SPACE)?.1 == Some(b'{'))
            {
                arrays.push(name);
            }
            let _ = probe.nested_value();
        }
        Ok(match &arrays[..] {
            // The pages of a DynamoDB scan follow each other.
            [name] if name == "Items" || end >= RECORD_BYTES_MAX || self.window.after(end, SPACE)?.1.is_none() => {
                arrays.pop()
            }
            _ => None,
        })
    }
}

fn unbalanced(line: u64) -> Problem {
    format!("the value that starts on line {line} is truncated, or has an unmatched quote or bracket").into()
}
