//! Prints a value with the names that postcard leaves out: fields, variants, and the types of numbers and ids.
//!
//! The text has no other type names, so a type can move, or give way to an adapter with the same fields. `Debug` would not
//! allow that, and JSON cannot express all map keys.
use std::any::type_name;
use std::collections::BTreeSet;
use std::fmt::Error;

use serde::{Serialize, Serializer, ser};

#[derive(Default)]
pub struct Description {
    pub text: String,
    /// The variants in the value, outermost first, with the names of their enums.
    pub variants: Vec<(Name, Name)>,
    /// The Rust types in the value. An enum is listed with each variant, an option with `None` or `Some`.
    pub forms: BTreeSet<(Name, Name)>,
    current_type: Name,
}

type Name = &'static str;
type Done = Result<(), Error>;

/// Longer strings are cut. Unit: bytes.
const SHOWN_MAX: usize = 64;

pub fn describe(value: &impl Serialize) -> Description {
    let mut description = Description::default();
    description.item("", value).expect("plain data");
    description
}

impl Description {
    fn item<T: Serialize + ?Sized>(&mut self, field: Name, value: &T) -> Done {
        self.begin_item(field, type_name::<T>());
        value.serialize(self)
    }

    fn begin_item(&mut self, field: Name, rust_type: Name) {
        self.current_type = rust_type.trim_start_matches('&');
        self.forms.insert((self.current_type, ""));
        if !self.text.is_empty() && !self.text.ends_with('(') {
            self.text.push(' ');
        }
        // Only their types distinguish the ids in a tuple.
        let label = match rust_type.rsplit("::").next() {
            Some(id) if field.is_empty() && (id.ends_with("Id") || id == "Epoch") => id,
            _ => field,
        };
        if !label.is_empty() {
            self.text.extend([label, "="]);
        }
    }

    fn put(&mut self, text: &str) -> Done {
        self.text.push_str(text);
        Ok(())
    }

    fn variant(&mut self, of: Name, variant: Name) -> &mut Self {
        self.variants.push((of, variant));
        self.forms.insert((self.current_type, variant));
        self.text.push_str(variant);
        self
    }

    fn open(&mut self) -> Result<&mut Self, Error> {
        self.text.push('(');
        Ok(self)
    }
}

macro_rules! numbers {
    ($($method:ident $type:ty),*) => {$(
        fn $method(self, value: $type) -> Done {
            self.put(&format!("{value}{}", stringify!($type)))
        }
    )*};
}

impl Serializer for &mut Description {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    numbers!(serialize_u8 u8, serialize_u16 u16, serialize_u32 u32, serialize_u64 u64, serialize_u128 u128);
    numbers!(serialize_i8 i8, serialize_i16 i16, serialize_i32 i32, serialize_i64 i64, serialize_i128 i128);
    numbers!(serialize_f32 f32, serialize_f64 f64, serialize_char char);

    fn is_human_readable(&self) -> bool {
        false
    }
    fn serialize_bool(self, value: bool) -> Done {
        self.put(&value.to_string())
    }
    fn serialize_str(self, value: &str) -> Done {
        self.serialize_bytes(value.as_bytes())
    }
    fn serialize_bytes(self, value: &[u8]) -> Done {
        self.put(&format!("'{}'", value[..value.len().min(SHOWN_MAX)].escape_ascii()))
    }
    fn serialize_none(self) -> Done {
        self.serialize_unit_variant("Option", 0, "None")
    }
    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Done {
        self.serialize_newtype_variant("Option", 1, "Some", value)
    }
    fn serialize_unit(self) -> Done {
        self.put("()")
    }
    fn serialize_unit_struct(self, _: Name) -> Done {
        self.put("()")
    }
    fn serialize_unit_variant(self, of: Name, _: u32, variant: Name) -> Done {
        self.variant(of, variant).put("")
    }
    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: Name, value: &T) -> Done {
        value.serialize(self)
    }
    fn serialize_newtype_variant<T: Serialize + ?Sized>(self, of: Name, _: u32, variant: Name, value: &T) -> Done {
        self.variant(of, variant).open()?.item("", value)?;
        self.put(")")
    }
    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        self.open()
    }
    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        self.open()
    }
    fn serialize_tuple_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        self.open()
    }
    fn serialize_tuple_variant(self, of: Name, _: u32, variant: Name, _: usize) -> Result<Self, Error> {
        self.variant(of, variant).open()
    }
    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        self.open()
    }
    fn serialize_struct(self, _: Name, _: usize) -> Result<Self, Error> {
        self.open()
    }
    fn serialize_struct_variant(self, of: Name, _: u32, variant: Name, _: usize) -> Result<Self, Error> {
        self.variant(of, variant).open()
    }
}

macro_rules! compound {
    ($trait:ident: $($method:ident($($field:ident)?) $label:expr),*) => {
        impl ser::$trait for &mut Description {
            type Ok = ();
            type Error = Error;
            $(fn $method<T: Serialize + ?Sized>(&mut self, $($field: Name,)? value: &T) -> Done {
                self.item($label, value)
            })*
            fn end(self) -> Done {
                self.put(")")
            }
        }
    };
}

compound!(SerializeSeq: serialize_element() "");
compound!(SerializeTuple: serialize_element() "");
compound!(SerializeTupleStruct: serialize_field() "");
compound!(SerializeTupleVariant: serialize_field() "");
compound!(SerializeMap: serialize_key() "", serialize_value() "");
compound!(SerializeStruct: serialize_field(field) field);
compound!(SerializeStructVariant: serialize_field(field) field);
