//! Look-ups in XML. They ignore namespaces, which exporters use inconsistently.

use anyhow::{Context, ensure};
use roxmltree::{Document, Node, ParsingOptions};
use std::collections::{BTreeMap, BTreeSet};

const NODES_MAX: u32 = 50_000;

/// Refuses a DTD, so that no entity can name a file or multiply.
pub fn parse<'a>(text: &'a str, root: &str) -> anyhow::Result<Document<'a>> {
    let options = ParsingOptions { allow_dtd: false, nodes_limit: NODES_MAX, ..Default::default() };
    let document =
        Document::parse_with_options(text.trim(), options).context("its XML is truncated or invalid")?;
    let found = Element::root(&document).name();
    ensure!(found == root, "its XML is a <{found}>: must be a <{root}>");
    Ok(document)
}

/// An element that may be missing. It then has no attributes and no children.
#[derive(Clone, Copy, Default)]
pub struct Element<'a>(Option<Node<'a, 'a>>);

impl<'a> Element<'a> {
    pub fn root(document: &'a Document<'a>) -> Self {
        Element(Some(document.root_element()))
    }

    pub fn exists(self) -> bool {
        self.0.is_some()
    }

    pub fn name(self) -> &'a str {
        self.0.map_or("", |node| node.tag_name().name())
    }

    pub fn children(self) -> impl Iterator<Item = Self> {
        self.0.into_iter().flat_map(|node| node.children()).filter(Node::is_element).map(Some).map(Element)
    }

    pub fn child(self, name: &str) -> Self {
        self.children().find(|child| child.name() == name).unwrap_or_default()
    }

    /// The elements of this name at any depth.
    pub fn all(self, name: &'static str) -> impl Iterator<Item = Self> {
        let all = self.0.into_iter().flat_map(|node| node.descendants()).map(Some).map(Element);
        all.filter(move |element| element.name() == name)
    }

    pub fn first(self, name: &'static str) -> Self {
        self.all(name).next().unwrap_or_default()
    }

    /// The first element of this name whose attribute has this value.
    pub fn find(self, name: &'static str, attribute: &str, value: &str) -> Self {
        self.all(name).find(|element| element.has(attribute, value)).unwrap_or_default()
    }

    /// The value of an attribute, unless it is empty.
    pub fn get(self, attribute: &str) -> Option<&'a str> {
        Some(self.0?.attributes().find(|found| found.name() == attribute)?.value().trim())
            .filter(|value| !value.is_empty())
    }

    pub fn has(self, attribute: &str, value: &str) -> bool {
        self.get(attribute) == Some(value)
    }

    /// Names the elements and attributes below it that `known` lacks. That has paths such as `os/type`. One that ends with
    /// `/*` covers all below it, and one with `@a,b` only these attributes. Elements with a name of `told` are skipped.
    pub fn unknown(self, known: &str, told: &[&str]) -> Vec<String> {
        let known: BTreeMap<_, _> = known
            .split_whitespace()
            .map(|entry| entry.split_once('@').map_or((entry, None), |(path, names)| (path, Some(names))))
            .collect();
        let mut open: Vec<_> = self.children().map(|child| (child.name().to_owned(), child)).collect();
        let mut found = BTreeSet::new();
        while let Some((path, element)) = open.pop() {
            if told.contains(&element.name()) || known.contains_key(format!("{path}/*").as_str()) {
                continue;
            }
            let Some(names) = known.get(path.as_str()) else {
                found.insert(format!("setting <{path}>"));
                continue;
            };
            let attributes = element.0.into_iter().flat_map(|node| node.attributes()).map(|it| it.name());
            let unknown = attributes
                .filter(|name| names.is_some_and(|names| names.split(',').all(|known| known != *name)));
            found.extend(unknown.map(|name| format!("setting <{path} {name}>")));
            open.extend(element.children().map(|child| (format!("{path}/{}", child.name()), child)));
        }
        found.into_iter().collect()
    }

    pub fn text(self) -> Option<&'a str> {
        self.0?
            .children()
            .filter(Node::is_text)
            .filter_map(|node| node.text())
            .map(str::trim)
            .find(|text| !text.is_empty())
    }
}
