//! Every form that a type can have, found by asking the type itself.
//!
//! A test that must hold for all fields of all types on the wire can't be a list kept by hand: the next field would
//! be missing. A type that can be read tells its reader what it wants next, so `Walker` reads values that do not exist
//! yet: it takes each variant of each enum in turn, puts one item into each list and something into each option, and
//! writes down what it was asked for. Out come a type's texts, its deepest value, and whether it can lie in itself.
use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};

use crate::decode::DecodeError;

/// What there is to know of a type.
#[derive(Debug, Default)]
pub struct Walked {
    /// Values of it, as bytes. Together they have all variants of all enums in it.
    pub samples: Vec<Sample>,
    /// The deepest one.
    pub deepest: Vec<u8>,
    /// How deep that is, as [`crate::decode`] counts.
    pub depth: u32,
    /// Types that can lie in themselves, each as the way from itself to itself.
    pub cycles: BTreeSet<String>,
    /// Places of texts: the type and the field.
    pub texts: BTreeSet<(String, String)>,
    /// Places of byte strings.
    pub byte_strings: BTreeSet<(String, String)>,
    /// Places of lists and maps.
    pub lists: BTreeSet<(String, String)>,
    /// Types of items of lists.
    pub items: BTreeMap<&'static str, Item>,
}

/// How large an item of a list is.
#[derive(Debug, Clone, Copy)]
pub struct Item {
    /// In memory, without what it points to. Unit: bytes.
    pub memory: usize,
    /// The shortest one that was made. Unit: bytes.
    pub wire: usize,
}

/// A value.
#[derive(Debug, Default, Clone)]
pub struct Sample {
    /// As it is on the wire.
    pub bytes: Vec<u8>,
    /// Where in it the lengths of lists, texts and byte strings are; each is one byte long.
    pub lengths: Vec<usize>,
    /// Those of texts, behind each of which one byte follows, and the texts' places.
    pub texts: Vec<(usize, (String, String))>,
    /// Those of byte strings.
    pub byte_strings: Vec<(usize, (String, String))>,
}

/// Walks a type.
///
/// # Panics
/// Where a type asks for what the format can't say, or can't be read from any of the forms tried.
pub fn walk<T: DeserializeOwned>() -> Walked {
    let mut known = Known::default();
    let mut walked = Walked::default();
    // Which variants are the deepest is known only when all have been seen: then once more, until it stays.
    let mut depths = None;
    while depths.as_ref() != Some(&known.depth) {
        depths = Some(known.depth.clone());
        known.done.clear();
        walked.samples.clear();
        loop {
            let open = known.done.len();
            let (sample, depth) = visit::<T>(&mut known);
            walked.samples.push(sample);
            if depth > walked.depth {
                walked.depth = depth;
            }
            if !known.cycles.is_empty() || known.done.len() == open {
                break;
            }
        }
        if !known.cycles.is_empty() {
            break;
        }
    }
    let (deepest, depth) = visit::<T>(&mut known);
    walked.deepest = deepest.bytes;
    walked.depth = walked.depth.max(depth);
    walked.cycles = known.cycles;
    walked.texts = known.texts;
    walked.byte_strings = known.byte_strings;
    walked.lists = known.lists;
    walked.items = known.items;
    walked
}

fn visit<T: DeserializeOwned>(known: &mut Known) -> (Sample, u32) {
    let mut walker = Walker {
        known,
        out: Sample::default(),
        stack: Vec::new(),
        place: Vec::new(),
        deepest: 0,
        open: 0,
    };
    let nones = walker.known.nones.len();
    match T::deserialize(&mut walker) {
        Ok(_) => (walker.out, walker.deepest),
        // Once more, without what can't be.
        Err(_) if walker.known.nones.len() > nones => visit::<T>(known),
        Err(error) if walker.known.cycles.is_empty() => panic!("{}: {error}", type_name::<T>()),
        Err(_) => (walker.out, walker.deepest),
    }
}

type Variant = (&'static str, usize);

#[derive(Debug, Default)]
struct Known {
    /// Variants in which everything has been seen.
    done: BTreeSet<Variant>,
    /// The most levels ever seen below a variant.
    depth: BTreeMap<Variant, u32>,
    /// Options in which nothing can be: of types without values.
    nones: BTreeSet<&'static str>,
    cycles: BTreeSet<String>,
    texts: BTreeSet<(String, String)>,
    byte_strings: BTreeSet<(String, String)>,
    lists: BTreeSet<(String, String)>,
    items: BTreeMap<&'static str, Item>,
}

struct Walker<'k> {
    known: &'k mut Known,
    out: Sample,
    /// Types that the current one lies in.
    stack: Vec<&'static str>,
    /// The same for people: type, and field.
    place: Vec<(String, String)>,
    /// Most levels at once so far.
    deepest: u32,
    /// Enums met that still have variants in which not everything has been seen.
    open: usize,
}

type Result<T> = std::result::Result<T, DecodeError>;

impl Walker<'_> {
    fn deeper<T, R>(&mut self, read: impl FnOnce(&mut Self) -> Result<R>) -> Result<R> {
        let name = type_name::<T>();
        if let Some(at) = self.stack.iter().position(|&outer| outer == name) {
            let way: Vec<&str> = self.stack[at..].to_vec();
            self.known.cycles.insert(format!("{} > {name}", way.join(" > ")));
            return Err(DecodeError::Depth);
        }
        self.stack.push(name);
        self.deepest = self.deepest.max(self.stack.len() as u32);
        let value = read(self)?;
        self.stack.pop();
        Ok(value)
    }

    /// One item of a list, or all of something of a fixed length.
    fn number(&mut self, mut number: u64) {
        while number >= 0x80 {
            self.out.bytes.push((number & 0x7f) as u8 | 0x80);
            number >>= 7;
        }
        self.out.bytes.push(number as u8);
    }

    fn length(&mut self, length: u8) {
        self.out.lengths.push(self.out.bytes.len());
        self.out.bytes.push(length);
    }

    fn here(&self) -> (String, String) {
        self.place.last().cloned().unwrap_or_default()
    }

    fn fields<'de, V: Visitor<'de>>(
        &mut self,
        name: &str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        visitor.visit_seq(Items {
            names: Some((name.to_owned(), fields)),
            is_list: false,
            left: fields.len(),
            all: fields.len(),
            walker: self,
        })
    }

    fn items<'de, V: Visitor<'de>>(&mut self, count: usize, is_list: bool, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Items {
            names: None,
            is_list,
            left: count,
            all: count,
            walker: self,
        })
    }
}

struct Items<'a, 'k> {
    walker: &'a mut Walker<'k>,
    names: Option<(String, &'static [&'static str])>,
    is_list: bool,
    left: usize,
    all: usize,
}

impl<'de> de::SeqAccess<'de> for Items<'_, '_> {
    type Error = DecodeError;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        if self.left == 0 {
            return Ok(None);
        }
        let at = self.all - self.left;
        self.left -= 1;
        if let Some((name, fields)) = &self.names {
            let place = (name.clone(), fields.get(at).copied().unwrap_or("?").to_owned());
            self.walker.place.push(place);
        }
        let before = self.walker.out.bytes.len();
        let value = seed.deserialize(&mut *self.walker)?;
        if self.names.is_some() {
            self.walker.place.pop();
        }
        if self.is_list {
            let wire = self.walker.out.bytes.len() - before;
            let memory = size_of::<S::Value>();
            let items = &mut self.walker.known.items;
            let item = items.entry(type_name::<S::Value>()).or_insert(Item { memory, wire });
            item.wire = item.wire.min(wire);
        }
        Ok(Some(value))
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, '_> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.walker)
    }
}

macro_rules! numbers {
    ($($method:ident: $visit:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            self.number(0);
            visitor.$visit(0)
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Walker<'_> {
    type Error = DecodeError;

    numbers! {
        deserialize_u8: visit_u8;
        deserialize_u16: visit_u16;
        deserialize_u32: visit_u32;
        deserialize_u64: visit_u64;
        deserialize_u128: visit_u128;
        deserialize_i8: visit_i8;
        deserialize_i16: visit_i16;
        deserialize_i32: visit_i32;
        deserialize_i64: visit_i64;
        deserialize_i128: visit_i128;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Formless)
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.number(0);
        visitor.visit_bool(false)
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.out.bytes.extend([0; 4]);
        visitor.visit_f32(0.0)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.out.bytes.extend([0; 8]);
        visitor.visit_f64(0.0)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.out.bytes.extend([1, b'a']);
        visitor.visit_char('a')
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_string(visitor)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let here = self.here();
        self.out.texts.push((self.out.bytes.len(), here.clone()));
        self.known.texts.insert(here);
        self.length(1);
        self.out.bytes.push(b'a');
        visitor.visit_str("a")
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_byte_buf(visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let here = self.here();
        self.out.byte_strings.push((self.out.bytes.len(), here.clone()));
        self.known.byte_strings.insert(here);
        self.length(1);
        self.out.bytes.push(b'a');
        visitor.visit_bytes(b"a")
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.known.nones.contains(type_name::<V::Value>()) {
            self.number(0);
            return visitor.visit_none();
        }
        self.number(1);
        self.deeper::<V::Value, _>(|walker| visitor.visit_some(walker))
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, name: &'static str, visitor: V) -> Result<V::Value> {
        self.place.push((name.to_owned(), "0".to_owned()));
        let value = self.deeper::<V::Value, _>(|walker| visitor.visit_newtype_struct(walker))?;
        self.place.pop();
        Ok(value)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let here = self.here();
        self.known.lists.insert(here);
        self.length(1);
        self.deeper::<V::Value, _>(|walker| walker.items(1, true, visitor))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        self.deeper::<V::Value, _>(|walker| walker.items(count, false, visitor))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &'static str, count: usize, visitor: V) -> Result<V::Value> {
        self.deeper::<V::Value, _>(|walker| walker.items(count, false, visitor))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let here = self.here();
        self.known.lists.insert(here);
        self.length(1);
        self.deeper::<V::Value, _>(|walker| {
            visitor.visit_map(Items {
                names: None,
                is_list: true,
                left: 1,
                all: 1,
                walker,
            })
        })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        self.deeper::<V::Value, _>(|walker| walker.fields(name, fields, visitor))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value> {
        let full = type_name::<V::Value>();
        let variant = |at| (full, at);
        let undone = (0..variants.len()).find(|&at| !self.known.done.contains(&variant(at)));
        let deepest = (0..variants.len()).max_by_key(|&at| self.known.depth.get(&variant(at)).copied().unwrap_or(0));
        let Some(at) = undone.or(deepest) else {
            let option = self
                .stack
                .iter()
                .rfind(|outer| outer.starts_with("core::option::Option<"));
            self.known.nones.extend(option);
            return Err(DecodeError::Formless);
        };
        let (open, level, before) = (self.open, self.stack.len() as u32, self.deepest);
        self.deepest = level;
        self.number(at as u64);
        let label = format!("{name}::{}", variants[at]);
        let value = self.deeper::<V::Value, _>(|walker| visitor.visit_enum(Choice { walker, at, label }))?;
        let below = self.deepest - level;
        self.deepest = self.deepest.max(before);
        let best = self.known.depth.entry(variant(at)).or_default();
        *best = (*best).max(below);
        if self.open == open {
            self.known.done.insert(variant(at));
        }
        if (0..variants.len()).any(|at| !self.known.done.contains(&variant(at))) {
            self.open += 1;
        }
        Ok(value)
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Formless)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(DecodeError::Formless)
    }
}

struct Choice<'a, 'k> {
    walker: &'a mut Walker<'k>,
    at: usize,
    label: String,
}

impl<'de> de::EnumAccess<'de> for Choice<'_, '_> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        let at = IntoDeserializer::<DecodeError>::into_deserializer(self.at as u32);
        Ok((seed.deserialize(at)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Choice<'_, '_> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.walker.place.push((self.label, "0".to_owned()));
        let value = seed.deserialize(&mut *self.walker)?;
        self.walker.place.pop();
        Ok(value)
    }

    fn tuple_variant<V: Visitor<'de>>(self, count: usize, visitor: V) -> Result<V::Value> {
        const PLACES: &[&str] = &["0", "1", "2", "3", "4", "5", "6", "7"];
        self.struct_variant(&PLACES[..count], visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value> {
        // One level more, as the decoder counts.
        self.walker.stack.push("fields of a variant");
        self.walker.deepest = self.walker.deepest.max(self.walker.stack.len() as u32);
        let value = self.walker.fields(&self.label, fields, visitor)?;
        self.walker.stack.pop();
        Ok(value)
    }
}

/// Whether what is written of `value` is what a walk of its type can tell: for tests of the walk.
pub fn agrees<T: Serialize + DeserializeOwned>(sample: &Sample) -> bool {
    let value: std::result::Result<T, _> = crate::codec::decode(&sample.bytes);
    value.is_ok_and(|value| crate::codec::encode(&value) == sample.bytes[..])
}
