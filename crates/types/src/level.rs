//! Levels: the generations of everything that cairn stores and sends. `docs/internals/format/levels.md` has the rules.
//!
//! The binary encoding has no names and no lengths, so writer and reader must agree on the fields. Each stored value
//! and each message therefore states its level, and a field that is marked with [`Since`] exists only from that level
//! on. Serde has no argument for this, so the level applies to the thread while a value is encoded or decoded.

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};
use std::cell::Cell;
use std::fmt;

/// A generation of the formats. A program reads all levels up to its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Level(pub u8);

impl Default for Level {
    fn default() -> Level {
        Level::FIRST
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[derive(Clone, Copy)]
struct Scope {
    level: Level,
    /// The lowest level at which nothing encoded so far would have been left out.
    needed: Level,
}

thread_local! {
    static SCOPE: Cell<Option<Scope>> = const { Cell::new(None) };
}

/// Restores the outer scope, also after a panic.
struct Outer(Option<Scope>);

impl Drop for Outer {
    fn drop(&mut self) {
        SCOPE.set(self.0);
    }
}

impl Level {
    /// The level of data and programs that state none.
    pub const FIRST: Level = Level(1);
    /// The level of the last release. Its layouts, and those of all before it, never change.
    pub const RELEASED: Level = Level(3);
    /// The oldest level at which a cluster runs. What is stored at an older one is still read.
    pub const OLDEST_RUNNING: Level = Level(3);
    /// The newest level that this program has.
    pub const NEWEST: Level = Level(4);

    /// Whether a cluster of this level must be migrated before it runs, and a peer of this level is refused.
    pub fn is_retired(self) -> bool {
        self < Level::OLDEST_RUNNING
    }

    /// All levels that this program has, oldest first.
    pub fn all() -> impl Iterator<Item = Level> {
        (Level::FIRST.0..=Level::NEWEST.0).map(Level)
    }

    /// Encodes or decodes at this level. Newer fields are left out, which only suits a message to an older program.
    #[inline]
    pub fn scope<T>(self, code: impl FnOnce() -> T) -> T {
        self.measure(code).0
    }

    /// Like [`Level::scope`]. Also returns the lowest level at which nothing would have been left out.
    #[inline]
    pub fn measure<T>(self, code: impl FnOnce() -> T) -> (T, Level) {
        let _outer = Outer(SCOPE.replace(Some(Scope { level: self, needed: Level::FIRST })));
        let result = code();
        (result, SCOPE.get().map_or(Level::FIRST, |scope| scope.needed))
    }

    /// Encodes at the lowest level, from this one on, at which nothing is left out. `encode` may be called again.
    #[inline]
    pub fn or_higher<T>(self, mut encode: impl FnMut(Level) -> T) -> T {
        let mut level = self;
        loop {
            match level.measure(|| encode(level)) {
                (encoded, needed) if needed <= level => return encoded,
                (_, needed) => level = needed,
            }
        }
    }

    /// Whether the value that is being encoded or decoded has what this level added.
    #[inline]
    pub fn is_in_scope(self) -> bool {
        self <= SCOPE.get().map_or(Level::FIRST, |scope| scope.level)
    }

    /// Notes that the value that is being encoded needs this level. Outside a scope nobody would learn that
    /// something is left out, so that is an error.
    pub fn need<E: ser::Error>(self) -> Result<(), E> {
        match SCOPE.get() {
            Some(scope) => SCOPE.set(Some(Scope { needed: scope.needed.max(self), ..scope })),
            None if self > Level::FIRST => return Err(E::custom(Needs(self))),
            None => {}
        }
        Ok(())
    }
}

struct Needs(Level);

impl fmt::Display for Needs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "it needs level {}", self.0)
    }
}

/// Marks a field that a level added: `#[serde(default, with = "Since::<2>")]`. Below that level it has no bytes and
/// is read as its type's default, which must mean what the program did before. JSON always has it.
#[derive(Debug)]
pub struct Since<const LEVEL: u8>;

impl<const LEVEL: u8> Since<LEVEL> {
    /// Encodes the field.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        if serializer.is_human_readable() {
            return value.serialize(serializer);
        }
        if *value != T::default() {
            Level(LEVEL).need()?;
        }
        if Level(LEVEL).is_in_scope() { value.serialize(serializer) } else { serializer.serialize_unit() }
    }

    /// Decodes the field.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if deserializer.is_human_readable() || Level(LEVEL).is_in_scope() {
            T::deserialize(deserializer)
        } else {
            Ok(T::default())
        }
    }
}

/// Marks a variant with one value that a level added at the end of an enum: `#[serde(with = "VariantSince::<2>")]`.
/// Below that level it can be neither encoded nor decoded.
#[derive(Debug)]
pub struct VariantSince<const LEVEL: u8>;

impl<const LEVEL: u8> VariantSince<LEVEL> {
    /// Encodes the variant's value.
    pub fn serialize<T: Serialize, S: Serializer>(value: &T, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            Level(LEVEL).need()?;
            if !Level(LEVEL).is_in_scope() {
                return Err(ser::Error::custom(Needs(Level(LEVEL))));
            }
        }
        value.serialize(serializer)
    }

    /// Decodes the variant's value.
    pub fn deserialize<'de, T: Deserialize<'de>, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        if from.is_human_readable() || Level(LEVEL).is_in_scope() {
            T::deserialize(from)
        } else {
            Err(de::Error::custom(Needs(Level(LEVEL))))
        }
    }
}

/// Like [`VariantSince`], for a variant without a value.
#[derive(Debug)]
pub struct UnitSince<const LEVEL: u8>;

impl<const LEVEL: u8> UnitSince<LEVEL> {
    /// Encodes the variant.
    pub fn serialize<S: Serializer>(serializer: S) -> Result<S::Ok, S::Error> {
        VariantSince::<LEVEL>::serialize(&(), serializer)
    }

    /// Decodes the variant.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<(), D::Error> {
        VariantSince::<LEVEL>::deserialize(deserializer)
    }
}
