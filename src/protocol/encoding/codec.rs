//! Values to bytes and back.
//!
//! A frame is `length: u32 LE | format: u8 | postcard value`; the length counts what follows it. Whatever arrives is
//! checked against the caller's bound before a byte of it is stored, memory grows as bytes arrive, and what is read is read
//! by [`crate::decode`], which bounds depth and memory; so a lying length costs nothing.
use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};

use crate::decode::{DecodeError, Decoder};
use crate::form::{Form, Writer};

/// Largest frame, without its length field. Unit: bytes. Holds the largest document (1 MiB), a full append, or a
/// full listing with room to spare.
pub const FRAME_BYTES_MAX: usize = 8 << 20;
/// Largest document. Unit: bytes.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 20;
/// Format byte of this build's frames.
pub const FRAME_FORMAT: u8 = 1;

/// Why bytes are not a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// Too long.
    #[error("a frame of {length} bytes is over the limit of {limit}")]
    TooLong {
        /// Of what arrived, or would have been sent. Unit: bytes.
        length: usize,
        /// What is allowed. Unit: bytes.
        limit: usize,
    },
    /// Zero length.
    #[error("an empty frame")]
    Empty,
    /// Another format byte.
    #[error("frame format {0}; this build reads {FRAME_FORMAT}")]
    Format(u8),
    /// Not a value of the expected type.
    #[error("not a valid value: {0}")]
    Malformed(#[from] DecodeError),
    /// A value that can't be written.
    #[error("a value that can't be written: {0}")]
    Unwritable(postcard::Error),
    /// A variant or a field that the other end's release lacks.
    #[error("`{0}` needs a newer release at the other end: upgrade all nodes")]
    TooNew(&'static str),
    /// A request that only programs of older releases than the previous one send.
    #[error("the request is one of release 0.2.0 or earlier: upgrade the program")]
    TooOld,
    /// A value that does not end where its frame does.
    #[error("{0} bytes behind the value")]
    Trailing(usize),
}

/// Appends `value` as a frame. Fails where it would be over [`FRAME_BYTES_MAX`]; `out` is unchanged then.
pub fn encode_frame<T: Serialize>(value: &T, out: &mut BytesMut) -> Result<(), CodecError> {
    framed(out, |out| {
        postcard::serialize_with_flavor(value, out).map_err(CodecError::Unwritable)
    })
}

/// The same in the form of an earlier release.
pub fn encode_frame_in<T: Serialize>(form: &'static Form, value: &T, out: &mut BytesMut) -> Result<(), CodecError> {
    framed(out, |output| {
        value.serialize(&mut Writer {
            form,
            inner: postcard::Serializer { output },
        })
    })
}

fn framed(out: &mut BytesMut, write: impl FnOnce(Appender<'_>) -> Result<(), CodecError>) -> Result<(), CodecError> {
    let start = out.len();
    out.put_u32_le(0);
    out.put_u8(FRAME_FORMAT);
    if let Err(error) = write(Appender(out)) {
        out.truncate(start);
        return Err(error);
    }
    let length = out.len() - start - 4;
    if length > FRAME_BYTES_MAX {
        out.truncate(start);
        let limit = FRAME_BYTES_MAX;
        return Err(CodecError::TooLong { length, limit });
    }
    out[start..start + 4].copy_from_slice(&(length as u32).to_le_bytes());
    Ok(())
}

/// Takes the next whole frame's content (without length and format) off the front of `buffer`; `None` until it has all
/// arrived. A frame that is longer than [`FRAME_BYTES_MAX`] is refused by its first four bytes.
pub fn take_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, CodecError> {
    take_frame_within(buffer, FRAME_BYTES_MAX)
}

/// The same with another bound. Unit: bytes.
pub fn take_frame_within(buffer: &mut BytesMut, limit: usize) -> Result<Option<Bytes>, CodecError> {
    if buffer.len() < 4 {
        return Ok(None);
    }
    let length = u32::from_le_bytes([buffer[0], buffer[1], buffer[2], buffer[3]]) as usize;
    if length > limit {
        return Err(CodecError::TooLong { length, limit });
    }
    if length == 0 {
        return Err(CodecError::Empty);
    }
    if buffer.len() < 4 + length {
        // Nothing is reserved: that so much will come is only a claim.
        return Ok(None);
    }
    if buffer[4] != FRAME_FORMAT {
        return Err(CodecError::Format(buffer[4]));
    }
    buffer.advance(5);
    Ok(Some(buffer.split_to(length - 1).freeze()))
}

/// A frame's content as a value.
pub fn decode<T: DeserializeOwned>(content: &[u8]) -> Result<T, CodecError> {
    read(Decoder::new(content))
}

/// The same for values whose lists have at most so many items, all together.
pub fn decode_within<T: DeserializeOwned>(content: &[u8], items: usize) -> Result<T, CodecError> {
    read(Decoder::within(content, items))
}

/// The same for a value in the form of an earlier release.
pub fn decode_in<T: DeserializeOwned>(form: &'static Form, content: &[u8], items: usize) -> Result<T, CodecError> {
    read(Decoder::within(content, items).in_form(form))
}

/// A value, and a second one if bytes follow it.
#[doc(hidden)]
pub fn decode_with_suffix<T: DeserializeOwned, S: DeserializeOwned>(
    content: &[u8],
) -> Result<(T, Option<S>), CodecError> {
    let mut decoder = Decoder::new(content);
    let value = T::deserialize(&mut decoder)?;
    let suffix = (!decoder.rest().is_empty()).then(|| read(decoder));
    Ok((value, suffix.transpose()?))
}

fn read<T: DeserializeOwned>(mut decoder: Decoder<'_>) -> Result<T, CodecError> {
    let value = T::deserialize(&mut decoder)?;
    match decoder.rest() {
        [] => Ok(value),
        rest => Err(CodecError::Trailing(rest.len())),
    }
}

/// For the last fields of a row that older builds wrote without them: what is missing at the end has its default.
pub fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(input: D) -> Result<T, D::Error> {
    Ok(T::deserialize(input).unwrap_or_default())
}

/// A value without a frame around it: log entries, rows.
///
/// # Panics
/// Never for isx's own types: writing to memory does not fail and all sequences know their length.
pub fn encode<T: Serialize>(value: &T) -> Bytes {
    // Exactly as long as needed: rows and entries stay in memory, with all the capacity that they were made with.
    let mut bytes = vec![0; length(value)];
    postcard::to_slice(value, &mut bytes).expect("plain data with known lengths");
    bytes.into()
}

/// The same in one pass, for a value of about so many bytes that is not kept in memory.
///
/// # Panics
/// Never, like `encode`.
pub fn encode_about<T: Serialize>(value: &T, bytes: usize) -> Bytes {
    let mut room = vec![0; bytes];
    let Ok(length) = postcard::to_slice(value, &mut room).map(|written| written.len()) else {
        return encode(value);
    };
    room.truncate(length);
    room.into()
}

/// How long [`encode`] would make it. Unit: bytes.
///
/// # Panics
/// Never, like `encode`.
pub fn length<T: Serialize>(value: &T) -> usize {
    postcard::serialize_with_flavor(value, postcard::ser_flavors::Size::default())
        .expect("plain data with known lengths")
}

/// Lets postcard write to the end of a buffer that holds other frames already.
struct Appender<'a>(&'a mut BytesMut);

impl postcard::ser_flavors::Flavor for Appender<'_> {
    type Output = ();

    fn try_push(&mut self, data: u8) -> postcard::Result<()> {
        self.0.put_u8(data);
        Ok(())
    }

    fn try_extend(&mut self, data: &[u8]) -> postcard::Result<()> {
        self.0.extend_from_slice(data);
        Ok(())
    }

    fn finalize(self) -> postcard::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_out_whole_however_they_arrive() {
        let values = ["", "a", "longer than the others"].map(String::from);
        let mut wire = BytesMut::new();
        for value in &values {
            encode_frame(value, &mut wire).expect("small");
        }
        for step in [1, 2, 3, 7, wire.len()] {
            let (mut buffer, mut seen) = (BytesMut::new(), Vec::new());
            for chunk in wire.chunks(step) {
                buffer.extend_from_slice(chunk);
                while let Some(frame) = take_frame(&mut buffer).expect("well-formed") {
                    seen.push(decode::<String>(&frame).expect("a string"));
                }
            }
            assert_eq!(seen, values);
        }
    }

    #[test]
    fn lies_are_refused_before_memory_is_spent() {
        let mut huge = BytesMut::from(&[0xff, 0xff, 0xff, 0x7f, 1, 2][..]);
        assert!(matches!(take_frame(&mut huge), Err(CodecError::TooLong { .. })));
        assert!(matches!(
            take_frame(&mut BytesMut::from(&[0, 0, 0, 0][..])),
            Err(CodecError::Empty)
        ));
        assert!(matches!(
            take_frame(&mut BytesMut::from(&[1, 0, 0, 0, 9][..])),
            Err(CodecError::Format(9))
        ));
        // A byte string that claims to be 4 GiB long inside a short frame.
        assert!(decode::<Vec<u8>>(&[0xff, 0xff, 0xff, 0xff, 0x0f, 1, 2]).is_err());
        assert!(matches!(decode::<u8>(&[1, 2]), Err(CodecError::Trailing(1))));
    }
}
