//! Look-ups in XML. They ignore namespaces, which exporters use inconsistently.

use anyhow::{Context, ensure};
use roxmltree::{Document, Node, ParsingOptions};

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

    pub fn text(self) -> Option<&'a str> {
        self.0?
            .children()
            .filter(Node::is_text)
            .filter_map(|node| node.text())
            .map(str::trim)
            .find(|text| !text.is_empty())
    }
}
