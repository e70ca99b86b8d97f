//! The binary layout of serde types, as text: every field and every variant, where a sample shows only one.
//!
//! A type is asked to decode itself again and again, each time along another path, and is stopped as soon as it says
//! what it wants there. So no valid value is needed. The crate serde-reflection needs one of each type that validates,
//! and cannot tell types of the same name apart.

mod filler;
mod probe;

use super::golden;
use cairn_types::Level;
use probe::{Shape, shape_at};
use serde::de::DeserializeOwned;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

/// The layout of some types, and of all that they contain.
#[derive(Debug, Default)]
pub struct Schema {
    roots: Vec<String>,
    definitions: BTreeSet<String>,
    /// Rust's names of the types that are described already.
    seen: BTreeSet<&'static str>,
}

impl Schema {
    /// Compares the layout at each level with the file `NAME.level-N.txt` in a folder.
    ///
    /// # Panics
    ///
    /// If one differs, or is not recorded.
    #[track_caller]
    pub fn compare(folder: &Path, name: &str, add: impl Fn(&mut Schema)) {
        for level in Level::all() {
            let mut schema = Schema::default();
            level.scope(|| add(&mut schema));
            golden(&folder.join(format!("{name}.level-{level}.txt")), &schema.to_string());
        }
    }

    /// Adds a type that is stored or sent as a whole.
    pub fn add<T: DeserializeOwned>(&mut self, name: &str) {
        let layout = self.describe::<T>(&[]).expect("a type with an encoding");
        self.roots.push(format!("{name}: {layout}"));
    }

    /// Describes the part of `T` at a path. `None` if it does not exist at the current level.
    fn describe<T: DeserializeOwned>(&mut self, path: &[usize]) -> Option<String> {
        let (shape, named) = shape_at::<T>(path)?;
        if let Some((name, id)) = named
            && !self.seen.insert(id)
        {
            return Some(name.to_owned());
        }
        let mut part = |at: usize| self.describe::<T>(&[path, &[at]].concat());
        let layout = match shape {
            Shape::Plain(name) => name.to_owned(),
            Shape::Wrapper(name) => format!("{name}({})", part(0)?),
            Shape::Map => format!("map({}, {})", part(0)?, part(1)?),
            Shape::Tuple(len) => match (0..len).filter_map(part).collect::<Vec<_>>() {
                parts if len > 2 && parts.iter().all(|part| *part == parts[0]) => {
                    format!("[{}; {len}]", parts[0])
                }
                parts => format!("({})", parts.join(", ")),
            },
            Shape::Fields(names) | Shape::Variants(names) => {
                let is_enum = matches!(shape, Shape::Variants(_));
                let number = |at| if is_enum { format!("{at} ") } else { String::new() };
                let member = |(at, name)| Some(format!("{}{name}: {}", number(at), part(at)?));
                let members: Vec<String> = names.iter().enumerate().filter_map(member).collect();
                match named {
                    Some(_) => format!("{{\n    {}\n}}", members.join("\n    ")),
                    None => format!("{{ {} }}", members.join(", ")),
                }
            }
        };
        let Some((name, _)) = named else { return Some(layout) };
        self.definitions.insert(format!("{name} {layout}"));
        Some(name.to_owned())
    }
}

impl fmt::Display for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.roots.iter().chain(&self.definitions).try_for_each(|text| writeln!(f, "{text}"))
    }
}

#[cfg(test)]
mod tests {
    #![allow(dead_code, reason = "only the layouts are used")]

    use super::*;
    use cairn_types::{HostName, Since, VariantSince};
    use serde::Deserialize;

    #[derive(Deserialize)]
    struct Outer {
        pairs: Vec<(HostName, Option<Inner>)>,
        #[serde(with = "Since::<2>")]
        added: u16,
        key: [u8; 4],
    }

    #[derive(Deserialize)]
    enum Inner {
        Unit,
        Fields {
            again: Box<Outer>,
        },
        #[serde(with = "VariantSince::<2>")]
        Added(bool),
    }

    #[test]
    fn each_level_has_its_own_fields_and_variants() {
        let at = |level| {
            let mut schema = Schema::default();
            Level(level).scope(|| schema.add::<Outer>("root"));
            schema.to_string().split_whitespace().collect::<Vec<_>>().join(" ")
        };
        let (inner, pairs) = ("0 Unit: () 1 Fields: { again: Outer }", "pairs: list((text, option(Inner)))");
        assert_eq!(at(1), format!("root: Outer Inner {{ {inner} }} Outer {{ {pairs} key: [u8; 4] }}"));
        assert_eq!(
            at(2),
            format!(
                "root: Outer Inner {{ {inner} 2 Added: bool }} Outer {{ {pairs} added: u16 key: [u8; 4] }}"
            )
        );
    }
}
