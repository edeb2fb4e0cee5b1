//! Values of any wire type, made from its own `Deserialize`: what generated tests and fuzzers range over.
//!
//! A type's `Deserialize` names its fields and variants to whatever deserializer it is given. [`Sampler`] is one that
//! has no input: it answers each question with a choice of its own. So each variant of each enum, as deep as it nests,
//! can be made without a line that lists them, and a new variant is covered from the day on which it is written.
use std::fmt;

use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer as _, MapAccess, SeqAccess, Visitor};
use serde::{Deserializer, forward_to_deserialize_any};

/// How values are chosen.
#[derive(Debug, Clone)]
pub struct Sampler {
    rng: fastrand::Rng,
    /// Items of each list and pairs of each map.
    pub items: usize,
    /// Content of each string.
    pub text: String,
    /// Content of each byte string.
    pub bytes: Vec<u8>,
    /// How deep values may nest; below it options are `None`, lists are empty and enums take a variant that ends.
    pub depth_max: usize,
    depth: usize,
    /// Variant of the outermost enum.
    outermost: Option<u32>,
    /// How deep the value went.
    pub deepest: usize,
}

/// A type that no value could be made of.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no sample: {0}")]
pub struct SampleError(String);

impl de::Error for SampleError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

/// A variant of an enum, in a value.
#[derive(Debug, Clone)]
pub struct Sample<T> {
    /// The variant's name.
    pub variant: &'static str,
    /// The value.
    pub value: T,
}

impl Sampler {
    /// Short texts, one item in each list, nesting of at most 64.
    pub fn new(seed: u64) -> Self {
        Self {
            rng: fastrand::Rng::with_seed(seed),
            items: 1,
            text: "campaign".to_owned(),
            bytes: b"{}".to_vec(),
            depth_max: 64,
            depth: 0,
            outermost: None,
            deepest: 0,
        }
    }

    /// A value.
    pub fn value<T: DeserializeOwned>(&mut self) -> Result<T, SampleError> {
        self.depth = 0;
        T::deserialize(&mut *self)
    }

    /// One value of each variant of an enum, in the order of its variants; what lies inside is chosen by the seed.
    ///
    /// # Panics
    /// If `T` is no enum, or a variant can't be made in 100 tries.
    pub fn variants<T: DeserializeOwned>(&mut self) -> Vec<Sample<T>> {
        let mut found = Vec::new();
        for (index, variant) in names_of::<T>().iter().enumerate() {
            self.outermost = Some(index as u32);
            let value = (0..100).find_map(|_| {
                self.outermost = Some(index as u32);
                self.value().ok()
            });
            let value = value.unwrap_or_else(|| panic!("no value of variant {variant} could be made"));
            found.push(Sample { variant, value });
        }
        self.outermost = None;
        found
    }

    fn nested<R>(&mut self, inside: impl FnOnce(&mut Self) -> R) -> R {
        self.depth += 1;
        self.deepest = self.deepest.max(self.depth);
        let result = inside(self);
        self.depth -= 1;
        result
    }

    fn count(&self) -> usize {
        if self.depth < self.depth_max { self.items } else { 0 }
    }
}

/// The names of an enum's variants, in order; empty for other types.
pub fn names_of<T: DeserializeOwned>() -> &'static [&'static str] {
    struct Names(&'static [&'static str]);
    impl<'de> Deserializer<'de> for &mut Names {
        type Error = SampleError;
        fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, SampleError> {
            Err(SampleError("not an enum".to_owned()))
        }
        fn deserialize_enum<V: Visitor<'de>>(
            self,
            _: &'static str,
            variants: &'static [&'static str],
            _: V,
        ) -> Result<V::Value, SampleError> {
            self.0 = variants;
            Err(SampleError("only asked for names".to_owned()))
        }
        fn is_human_readable(&self) -> bool {
            false
        }
        forward_to_deserialize_any! {
            bool i8 i16 i32 i64 u8 u16 u32 u64 i128 u128 f32 f64 char str string bytes byte_buf option unit unit_struct
            newtype_struct seq tuple tuple_struct map struct identifier ignored_any
        }
    }
    let mut names = Names(&[]);
    let _ = T::deserialize(&mut names);
    names.0
}

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty;)*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
            // Small and large values both have their traps.
            let small = self.rng.bool();
            let drawn = self.rng.u64(..);
            visitor.$visit(if small { (drawn % 4) as $type } else { drawn as $type })
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = SampleError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, SampleError> {
        Err(SampleError(
            "a type that describes itself has no place on the wire".to_owned(),
        ))
    }

    numbers! {
        deserialize_i8 visit_i8 i8;
        deserialize_i16 visit_i16 i16;
        deserialize_i32 visit_i32 i32;
        deserialize_i64 visit_i64 i64;
        deserialize_u8 visit_u8 u8;
        deserialize_u16 visit_u16 u16;
        deserialize_u32 visit_u32 u32;
        deserialize_u64 visit_u64 u64;
        deserialize_i128 visit_i128 i128;
        deserialize_u128 visit_u128 u128;
        deserialize_f32 visit_f32 f32;
        deserialize_f64 visit_f64 f64;
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        let drawn = self.rng.bool();
        visitor.visit_bool(drawn)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_char('x')
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_string(self.text.clone())
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_string(self.text.clone())
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_byte_buf(self.bytes.clone())
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_byte_buf(self.bytes.clone())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        match self.depth < self.depth_max && self.items > 0 {
            true => self.nested(|inside| visitor.visit_some(inside)),
            false => visitor.visit_none(),
        }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, SampleError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        let left = self.count();
        self.nested(|sampler| visitor.visit_seq(Items { sampler, left }))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value, SampleError> {
        self.nested(|sampler| visitor.visit_seq(Items { sampler, left }))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        left: usize,
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.deserialize_tuple(left, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        let left = self.count();
        self.nested(|sampler| visitor.visit_map(Items { sampler, left }))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        if variants.is_empty() {
            return Err(SampleError("a type without values".to_owned()));
        }
        let drawn = self.rng.u32(..variants.len() as u32);
        let variant = match self.outermost.take() {
            Some(wanted) => wanted,
            None if self.depth > 2 * self.depth_max => return Err(SampleError("nests without an end".to_owned())),
            None => drawn,
        };
        self.nested(|sampler| visitor.visit_enum(Variant { sampler, variant }))
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        self.deserialize_any(visitor)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, SampleError> {
        self.deserialize_any(visitor)
    }
}

struct Items<'a> {
    sampler: &'a mut Sampler,
    left: usize,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = SampleError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, SampleError> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.sampler).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = SampleError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, SampleError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, SampleError> {
        seed.deserialize(&mut *self.sampler)
    }
}

struct Variant<'a> {
    sampler: &'a mut Sampler,
    variant: u32,
}

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = SampleError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), SampleError> {
        let name = seed.deserialize(self.variant.into_deserializer())?;
        Ok((name, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = SampleError;

    fn unit_variant(self) -> Result<(), SampleError> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, SampleError> {
        seed.deserialize(self.sampler)
    }

    fn tuple_variant<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value, SampleError> {
        self.sampler.deserialize_tuple(left, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, SampleError> {
        self.sampler.deserialize_tuple(fields.len(), visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;
    use crate::message::Message;
    use crate::request::{Request, Response};

    #[test]
    fn the_table_of_calls_names_every_request_in_order() {
        let samples = Sampler::new(1).variants::<Request>();
        assert_eq!(samples.len(), Request::CALLS.len());
        for (sample, call) in samples.iter().zip(Request::CALLS) {
            assert_eq!(sample.variant, call.name);
            assert!(sample.value.call() == *call || sample.value.is_dry_run() && sample.value.call().name == call.name);
        }
    }

    #[test]
    fn samples_of_each_variant_survive_the_codec() {
        fn check<T: DeserializeOwned + serde::Serialize + PartialEq + fmt::Debug>(seed: u64) {
            for Sample { variant, value } in Sampler::new(seed).variants::<T>() {
                let bytes = codec::encode(&value);
                let back: T = codec::decode(&bytes).unwrap_or_else(|error| panic!("{variant}: {error}"));
                assert_eq!(back, value, "{variant}");
            }
        }
        for seed in 0..32 {
            check::<Request>(seed);
            check::<Response>(seed);
            check::<Message>(seed);
        }
    }
}
