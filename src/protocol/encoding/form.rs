//! Encodes and decodes today's types as an earlier release laid them out: with its numbers for variants, and without later fields.
use std::fmt::Display;
use std::marker::PhantomData;

use postcard::ser_flavors::Flavor;
use serde::de::value::{EnumAccessDeserializer, StrDeserializer};
use serde::de::{DeserializeSeed, EnumAccess, VariantAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, ser};

use crate::codec::CodecError;

/// How an earlier layout differs from the current one.
#[derive(Debug)]
pub struct Form {
    /// Each enum that has gained or lost a variant, with its earlier variants in their order.
    pub variants: &'static [(&'static str, &'static [&'static str])],
    /// The fields that the earlier layout lacks.
    pub added: &'static [Added],
}

/// The last fields of a struct or of a variant. Each needs `#[serde(default)]`.
#[derive(Debug)]
pub struct Added {
    of: (&'static str, &'static str),
    fields: &'static [&'static str],
    may_drop: bool,
}

impl Added {
    /// Fields whose values the reader can do without, as those of a report. `variant` is empty for a struct.
    pub const fn optional(name: &'static str, variant: &'static str, fields: &'static [&'static str]) -> Self {
        Self {
            of: (name, variant),
            fields,
            may_drop: true,
        }
    }

    /// Fields that change what a request means. Encoding fails unless they are zero, false, `None` or empty.
    pub const fn essential(name: &'static str, variant: &'static str, fields: &'static [&'static str]) -> Self {
        Self {
            of: (name, variant),
            fields,
            may_drop: false,
        }
    }
}

impl Form {
    pub(crate) fn variants_of(&self, name: &str) -> Option<&'static [&'static str]> {
        self.variants.iter().find(|(of, _)| *of == name).map(|(_, all)| *all)
    }

    fn added_to(&self, of: (&str, &str)) -> Option<&'static Added> {
        self.added.iter().find(|added| added.of == of)
    }

    /// How many of these fields the form has.
    pub(crate) fn count_fields(&self, of: (&str, &str), fields: &[&str]) -> usize {
        let added = self.added_to(of).map_or(&[][..], |added| added.fields);
        fields.iter().take_while(|field| !added.contains(field)).count()
    }
}

/// Writes postcard in a form.
pub(crate) struct Writer<F: Flavor> {
    pub(crate) form: &'static Form,
    pub(crate) inner: postcard::Serializer<F>,
}

type Written = Result<(), CodecError>;

impl ser::Error for CodecError {
    fn custom<T: Display>(_: T) -> Self {
        Self::Unwritable(postcard::Error::SerdeSerCustom)
    }
}

impl<F: Flavor> Writer<F> {
    fn plain(&mut self, value: impl Serialize) -> Written {
        value.serialize(&mut self.inner).map_err(CodecError::Unwritable)
    }

    fn variant(&mut self, name: &'static str, index: u32, variant: &'static str) -> Written {
        match self
            .form
            .variants_of(name)
            .map(|all| all.iter().position(|known| *known == variant))
        {
            None => self.plain(index),
            Some(Some(index)) => self.plain(index),
            Some(None) => Err(CodecError::TooNew(variant)),
        }
    }

    fn parts(&mut self, of: (&str, &str)) -> Result<Parts<'_, F>, CodecError> {
        let added = self.form.added_to(of);
        Ok(Parts { writer: self, added })
    }

    fn items(&mut self, count: Option<usize>) -> Result<Parts<'_, F>, CodecError> {
        self.plain(count.ok_or(CodecError::Unwritable(postcard::Error::SerializeSeqLengthUnknown))?)?;
        Ok(Parts {
            writer: self,
            added: None,
        })
    }
}

macro_rules! plain {
    ($($method:ident: $type:ty,)*) => {$(
        fn $method(self, value: $type) -> Written {
            ser::Serializer::$method(&mut self.inner, value).map_err(CodecError::Unwritable)
        }
    )*};
}

impl<'a, F: Flavor> ser::Serializer for &'a mut Writer<F> {
    type Ok = ();
    type Error = CodecError;
    type SerializeSeq = Parts<'a, F>;
    type SerializeTuple = Parts<'a, F>;
    type SerializeTupleStruct = Parts<'a, F>;
    type SerializeTupleVariant = Parts<'a, F>;
    type SerializeMap = Parts<'a, F>;
    type SerializeStruct = Parts<'a, F>;
    type SerializeStructVariant = Parts<'a, F>;

    plain! {
        serialize_bool: bool, serialize_char: char, serialize_str: &str, serialize_bytes: &[u8], serialize_f32: f32, serialize_f64: f64,
        serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64, serialize_u128: u128,
        serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64, serialize_i128: i128,
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_none(self) -> Written {
        self.plain(false)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Written {
        self.plain(true)?;
        value.serialize(self)
    }

    fn serialize_unit(self) -> Written {
        Ok(())
    }

    fn serialize_unit_struct(self, _: &'static str) -> Written {
        Ok(())
    }

    fn serialize_unit_variant(self, name: &'static str, index: u32, variant: &'static str) -> Written {
        self.variant(name, index, variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Written {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        value: &T,
    ) -> Written {
        self.variant(name, index, variant)?;
        value.serialize(self)
    }

    fn serialize_seq(self, count: Option<usize>) -> Result<Parts<'a, F>, CodecError> {
        self.items(count)
    }

    fn serialize_map(self, count: Option<usize>) -> Result<Parts<'a, F>, CodecError> {
        self.items(count)
    }

    fn serialize_tuple(self, _: usize) -> Result<Parts<'a, F>, CodecError> {
        Ok(Parts {
            writer: self,
            added: None,
        })
    }

    fn serialize_tuple_struct(self, _: &'static str, count: usize) -> Result<Parts<'a, F>, CodecError> {
        self.serialize_tuple(count)
    }

    fn serialize_tuple_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        count: usize,
    ) -> Result<Parts<'a, F>, CodecError> {
        self.variant(name, index, variant)?;
        self.serialize_tuple(count)
    }

    fn serialize_struct(self, name: &'static str, _: usize) -> Result<Parts<'a, F>, CodecError> {
        self.parts((name, ""))
    }

    fn serialize_struct_variant(
        self,
        name: &'static str,
        index: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Parts<'a, F>, CodecError> {
        self.variant(name, index, variant)?;
        self.parts((name, variant))
    }
}

/// The items or fields of one value.
pub(crate) struct Parts<'a, F: Flavor> {
    writer: &'a mut Writer<F>,
    added: Option<&'static Added>,
}

impl<F: Flavor> Parts<'_, F> {
    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Written {
        let is_empty =
            || postcard::to_slice(value, &mut [0; 32]).is_ok_and(|bytes| bytes.iter().all(|&byte| byte == 0));
        match self.added.filter(|added| added.fields.contains(&name)) {
            None => value.serialize(&mut *self.writer),
            Some(added) if added.may_drop || is_empty() => Ok(()),
            Some(_) => Err(CodecError::TooNew(name)),
        }
    }
}

macro_rules! parts {
    ($($trait:ident: $($method:ident($($name:ident)?))+;)*) => {$(
        impl<F: Flavor> ser::$trait for Parts<'_, F> {
            type Ok = ();
            type Error = CodecError;

            $(fn $method<T: Serialize + ?Sized>(&mut self, $($name: &'static str,)? value: &T) -> Written {
                self.field([$($name,)? ""][0], value)
            })+

            fn end(self) -> Written {
                Ok(())
            }
        }
    )*};
}

parts! {
    SerializeSeq: serialize_element();
    SerializeTuple: serialize_element();
    SerializeTupleStruct: serialize_field();
    SerializeTupleVariant: serialize_field();
    SerializeMap: serialize_key() serialize_value();
    SerializeStruct: serialize_field(name);
    SerializeStructVariant: serialize_field(name);
}

/// An enum of the variants that a form has and that the current enum of the same name lacks, or has with other contents.
pub(crate) trait Retired {
    /// The name of both enums.
    const NAME: &'static str;
    /// The form's variants in their order.
    const ALL: &'static [&'static str];
    /// Those that this enum decodes.
    const OWN: &'static [&'static str];
}

/// A value of an enum in a form.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum Variant<R, C> {
    Retired(R),
    Current(C),
}

impl<'de, R: Retired + Deserialize<'de>, C: Deserialize<'de>> Deserialize<'de> for Variant<R, C> {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        input.deserialize_enum(R::NAME, R::ALL, Chooser(PhantomData))
    }
}

struct Chooser<T>(PhantomData<T>);

impl<'de, R: Retired + Deserialize<'de>, C: Deserialize<'de>> Visitor<'de> for Chooser<Variant<R, C>> {
    type Value = Variant<R, C>;

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(R::NAME)
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<Self::Value, A::Error> {
        let (index, contents): (usize, _) = access.variant()?;
        let name = R::ALL
            .get(index)
            .ok_or_else(|| serde::de::Error::custom("an unknown variant"))?;
        let named = EnumAccessDeserializer::new(Named(name, contents));
        match R::OWN.contains(name) {
            true => R::deserialize(named).map(Variant::Retired),
            false => C::deserialize(named).map(Variant::Current),
        }
    }
}

/// A variant whose number has been read.
struct Named<V>(&'static str, V);

impl<'de, V: VariantAccess<'de>> EnumAccess<'de> for Named<V> {
    type Error = V::Error;
    type Variant = V;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, V), V::Error> {
        Ok((seed.deserialize(StrDeserializer::new(self.0))?, self.1))
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;

    use super::*;
    use crate::codec;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum Before {
        Gone,
        Ask { key: String },
        Report { count: u32 },
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    enum After {
        Report {
            count: u32,
            #[serde(default)]
            note: String,
        },
        Ask {
            key: String,
            #[serde(default)]
            limit: Option<u32>,
        },
        New,
    }

    const FORM: Form = Form {
        variants: &[("After", &["Gone", "Ask", "Report"])],
        added: &[
            Added::optional("After", "Report", &["note"]),
            Added::essential("After", "Ask", &["limit"]),
        ],
    };

    fn sent(value: &After) -> Result<Before, CodecError> {
        let mut frame = BytesMut::new();
        codec::encode_frame_in(&FORM, &[value], &mut frame)?;
        codec::decode(&frame[5..])
    }

    fn received(value: &Before) -> Result<After, CodecError> {
        codec::decode_in(&FORM, &codec::encode(value), usize::MAX)
    }

    #[test]
    fn a_report_loses_its_new_field_and_a_request_is_refused_with_one() {
        let report = |note: &str| After::Report {
            count: 7,
            note: note.to_owned(),
        };
        assert_eq!(sent(&report("new")), Ok(Before::Report { count: 7 }));
        assert_eq!(received(&Before::Report { count: 7 }), Ok(report("")));

        let ask = |limit| After::Ask {
            key: "a".to_owned(),
            limit,
        };
        assert_eq!(sent(&ask(None)), Ok(Before::Ask { key: "a".to_owned() }));
        assert_eq!(received(&Before::Ask { key: "a".to_owned() }), Ok(ask(None)));
        assert_eq!(sent(&ask(Some(0))), Err(CodecError::TooNew("limit")));
    }

    #[test]
    fn a_variant_that_one_side_lacks_is_an_error() {
        assert_eq!(sent(&After::New), Err(CodecError::TooNew("New")));
        assert!(received(&Before::Gone).is_err());
    }
}
