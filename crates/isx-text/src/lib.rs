//! Turns the files that `isxctl` and `isxd` take into text. A byte order mark names the encoding, and UTF-8 is the default.
//!
//! Unusable content is [`ErrorKind::InvalidData`], and too much of it [`ErrorKind::FileTooLarge`].
use std::fs::File;
use std::io::{self, Cursor, ErrorKind, Read};
use std::path::Path;

pub use encoding_rs::{Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// A file, standard input, or a conversion of one.
pub type Stream = Box<dyn Read + Send>;

/// The byte order mark.
pub const BOM: &str = "\u{feff}";

/// The input of an import after unpacking and decoding.
#[non_exhaustive]
pub struct Decoded {
    /// UTF-8. An input in UTF-8 is unchanged, even where it is malformed. In any other, U+FFFD replaces what is malformed.
    pub stream: Stream,
    /// The original encoding. `None` for a ZIP archive, whose bytes are unchanged.
    pub encoding: Option<&'static Encoding>,
    /// Whether it was compressed.
    pub is_gzip: bool,
}

/// Opens a file, or standard input for `-`.
pub fn open(path: &Path) -> io::Result<Stream> {
    match path {
        _ if path == Path::new("-") => Ok(Box::new(io::stdin())),
        _ if path.is_dir() => Err(ErrorKind::IsADirectory.into()),
        _ => Ok(Box::new(File::open(path)?)),
    }
}

/// Unpacks and decodes a stream. A byte order mark overrides `encoding`.
pub fn decode(stream: Stream, encoding: Option<&'static Encoding>) -> io::Result<Decoded> {
    let (mut start, mut stream) = peek(stream)?;
    let is_gzip = start.starts_with(b"\x1f\x8b");
    if is_gzip {
        (start, stream) = peek(Box::new(Gzip(flate2::read::MultiGzDecoder::new(stream))))?;
    }
    let marked = Encoding::for_bom(&start).map(|(marked, _)| marked);
    let encoding = (!start.starts_with(b"PK\x03\x04")).then(|| marked.or(encoding).unwrap_or(UTF_8));
    if encoding.is_some_and(|encoding| encoding != UTF_8) {
        stream = Box::new(DecodeReaderBytesBuilder::new().encoding(encoding).build(stream));
    }
    Ok(Decoded {
        stream,
        encoding,
        is_gzip,
    })
}

/// Reads a whole text of at most `limit` bytes, not counting a byte order mark.
pub fn read(path: &Path, limit: usize) -> io::Result<String> {
    read_all(open(path)?, limit)
}

/// The same for a stream.
pub fn read_all(input: impl Read, limit: usize) -> io::Result<String> {
    let mut bytes = Vec::new();
    // UTF-16 takes at most twice the bytes.
    let mut input = input.take(2 * (limit + BOM.len()) as u64);
    input.read_to_end(&mut bytes)?;
    let (text, encoding, is_malformed) = UTF_8.decode(&bytes);
    if input.limit() == 0 || !is_malformed && text.len() > limit {
        let (count, unit) = if limit >= 1 << 20 {
            (limit >> 20, "MiB")
        } else {
            (limit >> 10, "KiB")
        };
        let why = format!("it is larger than the limit of {count} {unit}");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    if text.contains('\0') {
        return Err(invalid(
            "it contains NUL bytes, so it is not a text file; unpack it, or save it as UTF-8",
        ));
    }
    if is_malformed {
        let line = text
            .split(char::REPLACEMENT_CHARACTER)
            .next()
            .unwrap_or_default()
            .split('\n')
            .count();
        return Err(invalid(format!(
            "line {line} is not valid {}; save the file as UTF-8",
            encoding.name()
        )));
    }
    Ok(text.into_owned())
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.into())
}

fn peek(mut stream: Stream) -> io::Result<(Vec<u8>, Stream)> {
    let mut start = Vec::new();
    (&mut stream).take(5).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(Cursor::new(start).chain(stream))))
}

struct Gzip(flate2::read::MultiGzDecoder<Stream>);

impl Read for Gzip {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0.read(out).map_err(|error| match error.raw_os_error() {
            Some(_) => error,
            None => invalid(format!("its gzip data is truncated or damaged ({error})")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut packed = Vec::new();
        flate2::read::GzEncoder::new(bytes, flate2::Compression::fast())
            .read_to_end(&mut packed)
            .unwrap();
        packed
    }

    fn import(bytes: Vec<u8>) -> io::Result<String> {
        io::read_to_string(decode(Box::new(Cursor::new(bytes)), None)?.stream)
    }

    #[test]
    fn every_marked_encoding_gives_the_same_text() {
        let text = "Zoë 漢 😀\n".repeat(3_000);
        let marked = format!("{BOM}{text}");
        let [little, big] =
            [u16::to_le_bytes, u16::to_be_bytes].map(|order| Vec::from_iter(marked.encode_utf16().flat_map(order)));
        for bytes in [little, big, marked.into_bytes(), text.clone().into_bytes()] {
            assert_eq!(read_all(&bytes[..], 64 << 10).unwrap(), text);
            let packed = [gzip(&bytes[..7]), gzip(&bytes[7..])].concat();
            assert_eq!(import(packed).unwrap().trim_start_matches(BOM), text);
        }
    }

    #[test]
    fn a_refusal_names_its_cause() {
        assert!(read_all(&[BOM.as_bytes(), &[b'a'; 64 << 10]].concat()[..], 64 << 10).is_ok());
        let whole = gzip(b"some text");
        let cases: [(&[u8], &str); 7] = [
            (&[b'a'; (64 << 10) + 1], "limit of 64 KiB"),
            (&[0xff; 1 << 20], "limit of 64 KiB"),
            (&whole, "unpack it"),
            (b"a\ncaf\xe9", "line 2 is not valid UTF-8"),
            (b"a\0b\0", "save it as UTF-8"),
            (b"\xff\xfea\0\0\xd8a\0", "not valid UTF-16LE"),
            (b"\xff\xfea\0a", "not valid UTF-16LE"),
        ];
        for (bytes, cause) in cases {
            let error = read_all(bytes, 64 << 10).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
        assert!(
            import(whole[..whole.len() - 1].to_vec())
                .unwrap_err()
                .to_string()
                .contains("truncated")
        );
    }
}
