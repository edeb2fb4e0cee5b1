//! Bytes to values, for untrusted input.
//!
//! The format is postcard's, and what [`postcard`] writes this reads. Its own reader trusts its input in two ways that
//! bytes from outside must not be trusted: it recurses as deep as the bytes say, and it believes how many items a
//! sequence has. This one counts how deep it is and gives up behind [`DEPTH_MAX`]; and it refuses a sequence that claims
//! more items than bytes are left, so that what a value takes is bounded by what came in.
use std::fmt;

use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};

use crate::form::Form;

/// How deep values lie in one another at most: each struct, tuple, list, map, option and enum counts one. The deepest that
/// any type of isx can be is tested to be well below, and this many take a small part of a thread's stack. Unit: levels.
pub const DEPTH_MAX: u32 = 56;
/// Room made at once for the items of a list; more is made as they come. Unit: items.
const ITEMS_AT_ONCE: usize = 64;
/// What the items of all lists may take in memory for each byte that came in, beside [`LISTS_FREE`]. An item can be one
/// byte long and hundreds in memory: without a bound, a frame of 8 MiB could take gigabytes. No item that comes in numbers
/// is so much smaller on the wire (tested). Unit: bytes per byte.
pub const LISTS_PER_BYTE: usize = 64;
/// What they may always take. Unit: bytes.
pub const LISTS_FREE: usize = 64 << 10;
/// Longest text of an error that a type makes by itself: it may quote what came in. Unit: bytes.
const TEXT_BYTES_MAX: usize = 200;

/// Why bytes are not a value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes end first.
    #[error("it ends too early")]
    End,
    /// Too deep.
    #[error("more than {DEPTH_MAX} values lie in one another")]
    Depth,
    /// A length that can't be true.
    #[error("a length of {0}, and fewer bytes follow")]
    Length(u64),
    /// More items in lists than the reader takes.
    #[error("its lists have more items than are taken")]
    Items,
    /// Items that are far larger in memory than on the wire, and many of them.
    #[error("its lists would take far more memory than it has bytes")]
    Memory,
    /// A number that does not fit its type.
    #[error("a number is too large for its field")]
    Number,
    /// Text that is none.
    #[error("a text is not UTF-8")]
    Utf8,
    /// Neither 0 nor 1 where only these can be.
    #[error("the byte {0} where 0 or 1 must be")]
    Flag(u8),
    /// Not one character.
    #[error("not a character")]
    Char,
    /// What this format has no way to say.
    #[error("a type that has no fixed form")]
    Formless,
    /// What the type itself says.
    #[error("{0}")]
    Value(String),
}

impl de::Error for DecodeError {
    fn custom<T: fmt::Display>(text: T) -> Self {
        let mut text = text.to_string();
        if text.len() > TEXT_BYTES_MAX {
            let cut = (0..=TEXT_BYTES_MAX).rev().find(|&at| text.is_char_boundary(at));
            text.truncate(cut.unwrap_or(0));
        }
        Self::Value(text)
    }
}

type Result<T> = std::result::Result<T, DecodeError>;

/// Reads values off the front of some bytes.
#[derive(Debug)]
pub struct Decoder<'de> {
    rest: &'de [u8],
    depth: u32,
    /// Items that lists and maps may still have, all together.
    items: usize,
    /// What their items may still take in memory. Unit: bytes.
    memory: usize,
    /// The earlier layout that the bytes have, if any.
    form: Option<&'static Form>,
}

impl<'de> Decoder<'de> {
    /// Begins at the first byte.
    pub fn new(bytes: &'de [u8]) -> Self {
        Self::within(bytes, usize::MAX)
    }

    /// The same for values whose lists and maps have at most so many items, all together. An item may be one byte long and
    /// take fifty in memory.
    pub fn within(bytes: &'de [u8], items: usize) -> Self {
        Self {
            rest: bytes,
            depth: 0,
            items,
            memory: LISTS_FREE.saturating_add(bytes.len().saturating_mul(LISTS_PER_BYTE)),
            form: None,
        }
    }

    pub(crate) fn in_form(self, form: &'static Form) -> Self {
        Self {
            form: Some(form),
            ..self
        }
    }

    /// The fields of a struct, or of a variant.
    #[inline]
    fn named_fields<V: Visitor<'de>>(&mut self, of: (&str, &str), fields: &[&str], visitor: V) -> Result<V::Value> {
        self.fields(
            self.form.map_or(fields.len(), |form| form.count_fields(of, fields)),
            visitor,
        )
    }

    /// Reads a variant's number, and returns its place among these variants.
    fn variant(&mut self, name: &str, variants: &[&str]) -> Result<u32> {
        let index = self.number(32)? as u32;
        let Some(earlier) = self.form.and_then(|form| form.variants_of(name)) else {
            return Ok(index);
        };
        let place = variants
            .iter()
            .position(|known| earlier.get(index as usize) == Some(known));
        place
            .map(|place| place as u32)
            .ok_or_else(|| de::Error::custom(format_args!("{name} has no variant {index}")))
    }

    /// What has not been read.
    pub fn rest(&self) -> &'de [u8] {
        self.rest
    }

    /// Goes one level down for `read`.
    fn deeper<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T>) -> Result<T> {
        if self.depth == DEPTH_MAX {
            return Err(DecodeError::Depth);
        }
        self.depth += 1;
        let value = read(self);
        self.depth -= 1;
        value
    }

    fn byte(&mut self) -> Result<u8> {
        let (&first, rest) = self.rest.split_first().ok_or(DecodeError::End)?;
        self.rest = rest;
        Ok(first)
    }

    fn take(&mut self, count: usize) -> Result<&'de [u8]> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(DecodeError::End)?;
        self.rest = rest;
        Ok(taken)
    }

    /// A number in groups of seven bits, the lowest first, that has `bits` bits at most.
    #[inline]
    fn number(&mut self, bits: u32) -> Result<u64> {
        match *self.rest {
            [small @ ..0x80, ref rest @ ..] => {
                self.rest = rest;
                Ok(small.into())
            }
            _ => self.long_number(bits),
        }
    }

    fn long_number(&mut self, bits: u32) -> Result<u64> {
        if let Some((number, length)) = groups(self.rest)
            && length * 7 <= bits as usize
            && length > 0
        {
            self.rest = &self.rest[length..];
            return Ok(number);
        }
        let mut number = 0;
        for shift in (0..bits).step_by(7) {
            let byte = self.byte()?;
            let group = u64::from(byte & 0x7f);
            if bits - shift < 7 && group >> (bits - shift) != 0 {
                return Err(DecodeError::Number);
            }
            number |= group << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(DecodeError::Number)
    }

    fn number_128(&mut self) -> Result<u128> {
        let (mut number, mut read) = (0, 0);
        // Ids fill all their bits.
        while read < 112
            && let Some((eight, 0)) = groups(self.rest)
        {
            number |= u128::from(eight) << read;
            (self.rest, read) = (&self.rest[8..], read + 56);
        }
        for shift in (read..128).step_by(7) {
            let byte = self.byte()?;
            let group = u128::from(byte & 0x7f);
            if 128 - shift < 7 && group >> (128 - shift) != 0 {
                return Err(DecodeError::Number);
            }
            number |= group << shift;
            if byte & 0x80 == 0 {
                return Ok(number);
            }
        }
        Err(DecodeError::Number)
    }

    fn signed(&mut self, bits: u32) -> Result<i64> {
        let number = self.number(bits)?;
        Ok((number >> 1) as i64 ^ -((number & 1) as i64))
    }

    /// How many follow: of bytes, or of items, each of which has a byte at least.
    fn length(&mut self) -> Result<usize> {
        let length = self.number(64)?;
        match usize::try_from(length) {
            Ok(fits) if fits <= self.rest.len() => Ok(fits),
            _ => Err(DecodeError::Length(length)),
        }
    }

    /// How many items follow.
    fn count(&mut self) -> Result<usize> {
        let count = self.length()?;
        self.items = self.items.checked_sub(count).ok_or(DecodeError::Items)?;
        Ok(count)
    }

    fn bytes(&mut self) -> Result<&'de [u8]> {
        let length = self.length()?;
        self.take(length)
    }

    fn text(&mut self) -> Result<&'de str> {
        std::str::from_utf8(self.bytes()?).map_err(|_| DecodeError::Utf8)
    }

    fn flag(&mut self) -> Result<bool> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(DecodeError::Flag(other)),
        }
    }

    /// The fields of something that has a fixed number of them.
    fn fields<V: Visitor<'de>>(&mut self, count: usize, visitor: V) -> Result<V::Value> {
        self.deeper(|decoder| visitor.visit_seq(Fields { decoder, left: count }))
    }

    /// Makes room for an item of a list.
    #[inline]
    fn room<T>(&mut self) -> Result<()> {
        self.memory = self.memory.checked_sub(size_of::<T>()).ok_or(DecodeError::Memory)?;
        Ok(())
    }
}

/// Reads up to eight groups of a number at once. Returns their bits and how many they are, or 0 where the number goes on behind them.
fn groups(bytes: &[u8]) -> Option<(u64, usize)> {
    let word = u64::from_le_bytes(*bytes.first_chunk()?);
    let ends = !word & 0x8080_8080_8080_8080;
    let bits = word & 0x7f7f_7f7f_7f7f_7f7f & (ends ^ ends.wrapping_sub(1));
    let bits = bits & 0x007f_007f_007f_007f | (bits & 0x7f00_7f00_7f00_7f00) >> 1;
    let bits = bits & 0x0000_3fff_0000_3fff | (bits & 0x3fff_0000_3fff_0000) >> 2;
    let bits = bits & 0x0fff_ffff | (bits >> 32) << 28;
    Some((bits, (ends.trailing_zeros() as usize + 1) / 8 * usize::from(ends != 0)))
}

/// The fields of a struct, a tuple or a variant: a part of what they lie in.
struct Fields<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl<'de> de::SeqAccess<'de> for Fields<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

/// The items of a list, or the entries of a map.
struct Items<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    left: usize,
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        self.decoder.room::<S::Value>()?;
        seed.deserialize(&mut *self.decoder).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(ITEMS_AT_ONCE))
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = DecodeError;

    #[inline]
    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    #[inline]
    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.decoder.room::<S::Value>()?;
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left.min(ITEMS_AT_ONCE))
    }
}

macro_rules! numbers {
    ($($method:ident: $visit:ident($read:ident($bits:literal)) as $type:ty;)*) => {$(
        #[inline]
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(self.$read($bits)? as $type)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Decoder<'de> {
    type Error = DecodeError;

    numbers! {
        deserialize_u16: visit_u16(number(16)) as u16;
        deserialize_u32: visit_u32(number(32)) as u32;
        deserialize_u64: visit_u64(number(64)) as u64;
        deserialize_i16: visit_i16(signed(16)) as i16;
        deserialize_i32: visit_i32(signed(32)) as i32;
        deserialize_i64: visit_i64(signed(64)) as i64;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Formless)
    }

    #[inline]
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bool(self.flag()?)
    }

    #[inline]
    fn deserialize_u8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u8(self.byte()?)
    }

    fn deserialize_i8<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_i8(self.byte()?.cast_signed())
    }

    #[inline]
    fn deserialize_u128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_u128(self.number_128()?)
    }

    fn deserialize_i128<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let number = self.number_128()?;
        visitor.visit_i128((number >> 1).cast_signed() ^ -((number & 1).cast_signed()))
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let bytes = self.take(4)?.first_chunk().ok_or(DecodeError::End)?;
        visitor.visit_f32(f32::from_le_bytes(*bytes))
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let bytes = self.take(8)?.first_chunk().ok_or(DecodeError::End)?;
        visitor.visit_f64(f64::from_le_bytes(*bytes))
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut characters = self.text()?.chars();
        match (characters.next(), characters.next()) {
            (Some(one), None) => visitor.visit_char(one),
            _ => Err(DecodeError::Char),
        }
    }

    #[inline]
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.text()?)
    }

    #[inline]
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_str(self.text()?)
    }

    #[inline]
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_bytes(self.bytes()?)
    }

    #[inline]
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_bytes(self.bytes()?)
    }

    #[inline]
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        match self.flag()? {
            false => visitor.visit_none(),
            true => self.deeper(|decoder| visitor.visit_some(decoder)),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    #[inline]
    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        self.deeper(|decoder| visitor.visit_newtype_struct(decoder))
    }

    #[inline]
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let left = self.count()?;
        self.deeper(|decoder| visitor.visit_seq(Items { decoder, left }))
    }

    #[inline]
    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.fields(count, visitor)
    }

    #[inline]
    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, count: usize, visitor: V) -> Result<V::Value> {
        self.fields(count, visitor)
    }

    #[inline]
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let left = self.count()?;
        self.deeper(|decoder| visitor.visit_map(Items { decoder, left }))
    }

    #[inline]
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.named_fields((name, ""), fields, visitor)
    }

    #[inline]
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deeper(|decoder| {
            let index = decoder.variant(name, variants)?;
            let of = (name, variants.get(index as usize).copied().unwrap_or_default());
            visitor.visit_enum(Choice { decoder, index, of })
        })
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Formless)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Formless)
    }
}

/// An enum's value: which variant, and what is in it.
struct Choice<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    index: u32,
    /// The names of the enum and the variant.
    of: (&'static str, &'static str),
}

impl<'de> de::EnumAccess<'de> for Choice<'_, 'de> {
    type Error = DecodeError;
    type Variant = Self;

    #[inline]
    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let variant = seed.deserialize(IntoDeserializer::<DecodeError>::into_deserializer(self.index))?;
        Ok((variant, self))
    }
}

impl<'de> de::VariantAccess<'de> for Choice<'_, 'de> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    #[inline]
    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.decoder)
    }

    #[inline]
    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.decoder.fields(count, visitor)
    }

    #[inline]
    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value> {
        self.decoder.named_fields(self.of, fields, visitor)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::{Deserialize, Serialize};

    use super::*;
    use crate::codec;

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    struct All {
        flags: (bool, Option<bool>, Option<()>),
        small: (u8, i8, char, f32, f64),
        middle: (u16, i16, u32, i32),
        large: (u64, i64, u128, i128),
        texts: Vec<String>,
        map: BTreeMap<String, (u64, Kind)>,
    }

    #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
    enum Kind {
        Unit,
        New(u32),
        Pair(u8, String),
        Named { a: i64, b: [u8; 3] },
    }

    #[test]
    fn what_postcard_writes_is_read() {
        let mut rng = fastrand::Rng::with_seed(7);
        for round in 0..2_000 {
            let (n, m) = (rng.u64(..) >> rng.u32(0..64), rng.u128(..) >> rng.u32(0..128));
            let kind = match rng.u8(0..4) {
                0 => Kind::Unit,
                1 => Kind::New(n as u32),
                2 => Kind::Pair(n as u8, "é".repeat(rng.usize(0..200))),
                _ => Kind::Named {
                    a: n as i64,
                    b: [1, 2, 3],
                },
            };
            let value = All {
                flags: (rng.bool(), Some(rng.bool()), rng.bool().then_some(())),
                small: (n as u8, n as i8, rng.char(..), n as f32, n as f64),
                middle: (n as u16, n as i16, n as u32, n as i32),
                large: (n, n as i64, m, m as i128),
                texts: vec!["x".repeat(rng.usize(0..300)); rng.usize(0..4)],
                map: [(format!("{n}"), (n, kind))].into(),
            };
            let bytes = codec::encode(&value);
            assert_eq!(codec::decode(&bytes), Ok(value), "round {round}");
            let cut = rng.usize(0..bytes.len());
            assert!(codec::decode::<All>(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }

    #[test]
    fn numbers_that_do_not_fit_are_refused() {
        let refused = Err(codec::CodecError::Malformed(DecodeError::Number));
        assert_eq!(codec::decode::<u16>(&[0xff, 0xff, 0x03]), Ok(u16::MAX));
        assert_eq!(codec::decode::<u16>(&[0xff, 0xff, 0x04]), refused.clone().map(|()| 0));
        assert_eq!(
            codec::decode::<u16>(&[0x80, 0x80, 0x80, 0]),
            refused.clone().map(|()| 0)
        );
        assert_eq!(codec::decode::<u64>(&[0xff; 10]), refused.map(|()| 0));
    }
}
