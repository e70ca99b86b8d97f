//! The layouts of all levels as one text. A line that not all levels have ends with `// since 2`, `// until 1` or
//! both. A member has the levels of its type, unless it names its own.

use super::Schema;
use cairn_types::Level;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::ops::RangeInclusive;

const ALL: RangeInclusive<Level> = Level::FIRST..=Level::NEWEST;
const NOTE: &str = "  //";

struct Line<'a> {
    text: &'a str,
    levels: RangeInclusive<Level>,
}

/// Merges the layouts of all levels, which come oldest first.
pub(super) fn merge(layouts: &[(Level, Schema)]) -> String {
    let mut roots = Vec::new();
    let mut definitions: BTreeMap<&str, Vec<Line<'_>>> = BTreeMap::new();
    for (level, schema) in layouts.iter().rev() {
        add_older(&mut roots, schema.roots.iter().map(String::as_str), *level);
        for (id, text) in &schema.definitions {
            add_older(definitions.entry(id).or_default(), text.lines(), *level);
        }
    }
    let mut listing = String::new();
    for root in &roots {
        print(&mut listing, root, &ALL);
    }
    let print_definition = |lines: &Vec<Line<'_>>| {
        let (mut text, mut outer) = (String::new(), &ALL);
        for line in lines {
            if !is_member(line.text) {
                outer = &ALL;
            }
            print(&mut text, line, outer);
            if !is_member(line.text) {
                outer = &line.levels;
            }
        }
        text
    };
    // Sorted by their text, so that moving a type to another module changes nothing.
    listing.extend(definitions.values().map(print_definition).collect::<BTreeSet<_>>());
    listing
}

/// Adds the lines of the level below all that `merged` has.
fn add_older<'a>(merged: &mut Vec<Line<'a>>, lines: impl Iterator<Item = &'a str>, level: Level) {
    let mut next = 0;
    for text in lines {
        let continues = |line: &Line<'_>| line.text == text && line.levels.start().0 == level.0 + 1;
        if let Some(skipped) = merged[next..].iter().position(continues) {
            next += skipped;
            merged[next].levels = level..=*merged[next].levels.end();
        } else {
            merged.insert(next, Line { text, levels: level..=level });
        }
        next += 1;
    }
}

fn is_member(text: &str) -> bool {
    text.starts_with([' ', '}'])
}

fn print(out: &mut String, line: &Line<'_>, outer: &RangeInclusive<Level>) {
    out.push_str(line.text);
    if line.levels != *outer {
        out.push_str(NOTE);
    }
    if line.levels.start() != outer.start() {
        _ = write!(out, " since {}", line.levels.start());
    }
    if line.levels.end() != outer.end() {
        _ = write!(out, " until {}", line.levels.end());
    }
    out.push('\n');
}

/// The roots and definitions that a listing has at one level.
pub(super) fn at_level(listing: &str, level: Level) -> BTreeSet<String> {
    let mut items: Vec<String> = Vec::new();
    let mut outer = ALL;
    for line in listing.lines() {
        let (text, note) = line.split_once(NOTE).unwrap_or((line, ""));
        let inherited = if is_member(text) { outer.clone() } else { ALL };
        let bound = |word| {
            let number = note.split_whitespace().skip_while(|found| *found != word).nth(1)?;
            Some(Level(number.parse().expect("a level is a number")))
        };
        let levels =
            bound("since").unwrap_or(*inherited.start())..=bound("until").unwrap_or(*inherited.end());
        if !is_member(text) {
            outer = levels.clone();
        }
        if !levels.contains(&level) {
            continue;
        }
        match items.last_mut() {
            Some(item) if is_member(text) => _ = write!(item, "\n{text}"),
            _ => items.push(text.to_owned()),
        }
    }
    items.into_iter().collect()
}
