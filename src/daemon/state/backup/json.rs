//! JSON as backups write it: one value per line, with byte strings as text.
use std::io::{self, Write};

use serde::Serialize;
use serde_json::ser::{CompactFormatter, Formatter, Serializer};

struct BytesAsText;

impl Formatter for BytesAsText {
    /// `Bytes` reads both forms.
    fn write_byte_array<W: ?Sized + Write>(&mut self, writer: &mut W, bytes: &[u8]) -> io::Result<()> {
        match str::from_utf8(bytes) {
            Ok(text) => Ok(serde_json::to_writer(writer, text)?),
            Err(_) => CompactFormatter.write_byte_array(writer, bytes),
        }
    }
}

pub fn append_line(value: &impl Serialize, out: &mut Vec<u8>) {
    let mut serializer = Serializer::with_formatter(&mut *out, BytesAsText);
    value
        .serialize(&mut serializer)
        .expect("all maps in a backup have text keys");
    out.push(b'\n');
}

pub fn line(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    append_line(value, &mut out);
    out
}

/// The lines of a text, each with its line feed.
pub fn lines(mut text: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        // `skip_until` searches many bytes at a time.
        let whole = text;
        let length = io::BufRead::skip_until(&mut text, b'\n').ok()?;
        (length > 0).then(|| &whole[..length])
    })
}
