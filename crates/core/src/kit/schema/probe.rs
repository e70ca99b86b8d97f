//! A decoder that follows one path into a type, and reports what the type wants there.

use super::filler::{Filler, TEXTS};
use serde::de::value::{Error, U32Deserializer};
use serde::de::{
    self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IntoDeserializer, Visitor,
};
use std::any::type_name;
use std::cell::Cell;

/// One node of a layout. Its parts are numbered from 0.
#[derive(Clone, Copy)]
pub enum Shape {
    Plain(&'static str),
    Wrapper(&'static str),
    Map,
    Tuple(usize),
    Fields(&'static [&'static str]),
    Variants(&'static [&'static str]),
}

/// A shape. That of a struct or enum comes with serde's name of the type, and with Rust's.
pub type Found = (Shape, Option<(&'static str, &'static str)>);

/// Returns the shape at a path, or `None` if the type decodes nothing there.
pub fn shape_at<T: DeserializeOwned>(path: &[usize]) -> Option<Found> {
    for text in TEXTS {
        let (found, is_refused) = (Cell::new(None), Cell::new(false));
        drop(T::deserialize(Probe { path, found: &found, filler: Filler(text), is_refused: &is_refused }));
        if !is_refused.get() {
            return found.get();
        }
    }
    panic!("{} accepts no filler on the way to {path:?}: add a text for it", type_name::<T>());
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    path: &'a [usize],
    found: &'a Cell<Option<Found>>,
    /// Makes the elements of a tuple that come before the wanted one.
    filler: Filler,
    is_refused: &'a Cell<bool>,
}

impl<'a> Probe<'a> {
    /// Returns the part to enter. At the end of the path it reports the shape, and stops the type with an error.
    fn step(self, found: Found) -> Result<Part<'a>, Error> {
        let Some((&at, path)) = self.path.split_first() else {
            self.found.set(Some(found));
            return Err(Error::custom("found"));
        };
        Ok(Part { at, shape: found.0, probe: Probe { path, ..self } })
    }

    fn plain<T>(self, name: &'static str) -> Result<T, Error> {
        self.step((Shape::Plain(name), None))?;
        unreachable!("{name} has no parts")
    }
}

/// The part of a node that the path leads to.
#[derive(Clone, Copy)]
struct Part<'a> {
    at: usize,
    shape: Shape,
    probe: Probe<'a>,
}

macro_rules! plain {
    ($($method:ident $name:literal)*) => {
        $(fn $method<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
            self.plain($name)
        })*
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    plain! {
        deserialize_any "any" deserialize_ignored_any "any" deserialize_identifier "text" deserialize_unit "()"
        deserialize_bool "bool" deserialize_char "char" deserialize_f32 "f32" deserialize_f64 "f64"
        deserialize_i8 "i8" deserialize_i16 "i16" deserialize_i32 "i32" deserialize_i64 "i64" deserialize_i128 "i128"
        deserialize_u8 "u8" deserialize_u16 "u16" deserialize_u32 "u32" deserialize_u64 "u64" deserialize_u128 "u128"
        deserialize_str "text" deserialize_string "text" deserialize_bytes "bytes" deserialize_byte_buf "bytes"
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, _: V) -> Result<V::Value, Error> {
        self.plain("()")
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        to: V,
    ) -> Result<V::Value, Error> {
        to.visit_newtype_struct(self.step((Shape::Tuple(1), Some((name, type_name::<V::Value>()))))?.probe)
    }

    fn deserialize_option<V: Visitor<'de>>(self, to: V) -> Result<V::Value, Error> {
        to.visit_some(self.step((Shape::Wrapper("option"), None))?.probe)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, to: V) -> Result<V::Value, Error> {
        to.visit_seq(self.step((Shape::Wrapper("list"), None))?)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, to: V) -> Result<V::Value, Error> {
        to.visit_seq(self.step((Shape::Tuple(len), None))?)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        len: usize,
        to: V,
    ) -> Result<V::Value, Error> {
        to.visit_seq(self.step((Shape::Tuple(len), Some((name, type_name::<V::Value>()))))?)
    }

    fn deserialize_map<V: Visitor<'de>>(self, to: V) -> Result<V::Value, Error> {
        to.visit_map(self.step((Shape::Map, None))?)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        to: V,
    ) -> Result<V::Value, Error> {
        to.visit_map(self.step((Shape::Fields(fields), Some((name, type_name::<V::Value>()))))?)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        to: V,
    ) -> Result<V::Value, Error> {
        to.visit_enum(self.step((Shape::Variants(variants), Some((name, type_name::<V::Value>()))))?)
    }
}

/// Stops a type that has decoded the wanted part without asking for anything.
fn absent<T, U>(decoded: Result<T, Error>) -> Result<U, Error> {
    decoded.and(Err(Error::custom("absent")))
}

impl<'de> de::SeqAccess<'de> for Part<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(left) = self.at.checked_sub(1) else { return absent(seed.deserialize(self.probe)) };
        self.at = left;
        seed.deserialize(self.probe.filler).map(Some).inspect_err(|_| self.probe.is_refused.set(true))
    }
}

impl<'de> de::MapAccess<'de> for Part<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        let Shape::Fields(names) = self.shape else { unreachable!("maps are read by whole entries") };
        seed.deserialize(names[self.at].into_deserializer()).map(Some)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        absent(seed.deserialize(self.probe))
    }

    fn next_entry_seed<K: DeserializeSeed<'de>, V: DeserializeSeed<'de>>(
        &mut self,
        key: K,
        value: V,
    ) -> Result<Option<(K::Value, V::Value)>, Error> {
        match self.at {
            0 => absent(key.deserialize(self.probe)),
            _ => absent(value.deserialize(self.probe)),
        }
    }
}

impl<'de, 'a> de::EnumAccess<'de> for Part<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Probe<'a>), Error> {
        Ok((seed.deserialize(U32Deserializer::new(self.at as u32))?, self.probe))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.plain("()")
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        absent(seed.deserialize(self))
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, to: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, to)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        to: V,
    ) -> Result<V::Value, Error> {
        to.visit_map(self.step((Shape::Fields(fields), None))?)
    }
}
