//! A decoder that makes the simplest value of any type.

use serde::de::value::{Error, MapDeserializer, SeqDeserializer, U32Deserializer};
use serde::de::{self, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};
use std::iter::{empty, repeat_n};

/// Texts of which each type that validates accepts one.
pub const TEXTS: [&str; 3] = ["a", "client.a", "pc-q35-7.2"];

/// Gives zeros, empty lists, first variants, and this text.
#[derive(Clone, Copy)]
pub struct Filler(pub &'static str);

impl IntoDeserializer<'_, Error> for Filler {
    type Deserializer = Filler;

    fn into_deserializer(self) -> Filler {
        self
    }
}

macro_rules! simple {
    ($($method:ident $visit:ident($($value:expr)?))*) => {
        $(fn $method<V: Visitor<'de>>(self, to: V) -> Result<V::Value, Error> {
            to.$visit($($value)?)
        })*
    };
}

impl<'de> Deserializer<'de> for Filler {
    type Error = Error;

    simple! {
        deserialize_any visit_u8(0)
        deserialize_bool visit_bool(false)
        deserialize_unit visit_unit()
        deserialize_option visit_none()
        deserialize_bytes visit_bytes(&[])
        deserialize_byte_buf visit_bytes(&[])
        deserialize_seq visit_seq(SeqDeserializer::new(empty::<u8>()))
        deserialize_map visit_map(MapDeserializer::new(empty::<(u8, u8)>()))
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char unit_struct identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_str<V: Visitor<'de>>(self, to: V) -> Result<V::Value, Error> {
        to.visit_str(self.0)
    }

    fn deserialize_string<V: Visitor<'de>>(self, to: V) -> Result<V::Value, Error> {
        to.visit_str(self.0)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, to: V) -> Result<V::Value, Error> {
        to.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, to: V) -> Result<V::Value, Error> {
        to.visit_seq(SeqDeserializer::new(repeat_n(self, len)))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        to: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, to)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        to: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), to)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        to: V,
    ) -> Result<V::Value, Error> {
        to.visit_enum(self)
    }
}

impl<'de> de::EnumAccess<'de> for Filler {
    type Error = Error;
    type Variant = Filler;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Filler), Error> {
        Ok((seed.deserialize(U32Deserializer::new(0))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Filler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, len: usize, to: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, to)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        fields: &'static [&'static str],
        to: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), to)
    }
}
