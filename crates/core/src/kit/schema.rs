//! The binary layout of serde types, as text: every field and every variant, where a sample shows only one.
//!
//! A type is asked to decode itself again and again, each time along another path, and is stopped as soon as it says
//! what it wants there. So no valid value is needed. The crate serde-reflection needs one of each type that validates,
//! and cannot tell types of the same name apart.

mod filler;
mod listing;
mod probe;

use super::golden::{golden, is_recording};
use cairn_types::Level;
use probe::{Shape, shape_at};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The layout of some types, and of all that they contain.
#[derive(Debug, Default)]
pub struct Schema {
    roots: Vec<String>,
    /// By Rust's name of the type.
    definitions: BTreeMap<&'static str, String>,
    /// Rust's names of the types that are described already.
    seen: BTreeSet<&'static str>,
}

impl Schema {
    /// Compares the layouts of all levels with the file `NAME.layout.txt` in a folder.
    ///
    /// `CAIRN_GOLDEN=write` rewrites the file, but only if all released levels stay as they are recorded.
    ///
    /// # Panics
    ///
    /// If a layout differs, or is not recorded.
    #[track_caller]
    pub fn compare(folder: &Path, name: &str, add: impl Fn(&mut Schema)) {
        let path = folder.join(format!("{name}.layout.txt"));
        let layouts = Schema::of_all_levels(add);
        if let Ok(recorded) = std::fs::read_to_string(&path) {
            for (level, schema) in layouts.iter().filter(|(level, _)| *level <= Level::RELEASED) {
                let (recorded, now) = (listing::at_level(&recorded, *level), schema.items());
                let only = |one: &BTreeSet<String>, other| {
                    one.difference(other).cloned().collect::<Vec<_>>().join("\n")
                };
                assert!(
                    recorded == now,
                    "{}: level {level} is released, and must not change.\nrecorded:\n{}\nnow:\n{}\nMark what is new \
                     with `Since::<{}>`",
                    path.display(),
                    only(&recorded, &now),
                    only(&now, &recorded),
                    Level::NEWEST
                );
            }
            if is_recording() {
                std::fs::remove_file(&path).expect("the listing can be replaced");
            }
        }
        golden(&path, &listing::merge(&layouts));
    }

    fn of_all_levels(add: impl Fn(&mut Schema)) -> Vec<(Level, Schema)> {
        let at = |level: Level| {
            let mut schema = Schema::default();
            level.scope(|| add(&mut schema));
            (level, schema)
        };
        Level::all().map(at).collect()
    }

    fn items(&self) -> BTreeSet<String> {
        self.roots.iter().chain(self.definitions.values()).cloned().collect()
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
        let Some((name, id)) = named else { return Some(layout) };
        self.definitions.insert(id, format!("{name} {layout}"));
        Some(name.to_owned())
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
            #[serde(with = "Since::<3>")]
            later: u8,
        },
        #[serde(with = "VariantSince::<2>")]
        Added(Late),
    }

    #[derive(Deserialize)]
    struct Late {
        first: bool,
        #[serde(with = "Since::<3>")]
        second: bool,
    }

    const LISTING: &str = "\
root: Outer
Inner {
    0 Unit: ()
    1 Fields: { again: Outer }  // until 2
    1 Fields: { again: Outer, later: u8 }  // since 3
    2 Added: Late  // since 2
}
Late {  // since 2
    first: bool
    second: bool  // since 3
}
Outer {
    pairs: list((text, option(Inner)))
    added: u16  // since 2
    key: [u8; 4]
}
";

    #[test]
    fn a_listing_names_the_levels_of_fields_and_variants() {
        let layouts = Schema::of_all_levels(|schema| schema.add::<Outer>("root"));
        assert_eq!(listing::merge(&layouts), LISTING);
        for (level, schema) in &layouts {
            assert_eq!(listing::at_level(LISTING, *level), schema.items(), "level {level}");
        }
    }
}
