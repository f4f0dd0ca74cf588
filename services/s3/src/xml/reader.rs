//! Parses a request's XML document into a small tree.
//!
//! S3's documents are shallow and carry their data as text, so attributes and namespaces are skipped. A document type
//! declaration is refused: without one, no entity can expand or name a file.

use crate::error::{ErrorCode, S3Error};
use quick_xml::Reader;
use quick_xml::events::{BytesRef, Event};
use std::fmt::Display;
use std::str::FromStr;

/// The deepest document of the API, an access control policy, has five levels.
const DEPTH_MAX: usize = 8;

/// Enough for 10,000 parts, each with a number, an ETag and a checksum.
const ELEMENTS_MAX: usize = 50_000;

/// An element with its text and child elements.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Element {
    name: String,
    text: String,
    children: Vec<Element>,
}

pub(crate) fn malformed_xml(reason: impl Display) -> S3Error {
    S3Error::new(ErrorCode::MalformedXML, format!("the XML document is not valid: {reason}"))
}

impl Element {
    /// Parses a document whose root element must be called `root`.
    pub(crate) fn parse(document: &[u8], root: &str) -> Result<Self, S3Error> {
        // No reference can stand for it, so a document that is stored and sent back could not be read again.
        if document.contains(&0) {
            return Err(malformed_xml("it contains a NUL"));
        }
        let mut reader = Reader::from_str(str::from_utf8(document).map_err(malformed_xml)?);
        reader.config_mut().expand_empty_elements = true;
        let mut tree = TreeBuilder::default();
        loop {
            match reader.read_event().map_err(malformed_xml)? {
                Event::Start(tag) | Event::Empty(tag) => tree.open(tag.local_name().into_inner())?,
                Event::End(_) => tree.close(),
                Event::Text(text) => tree.innermost().text.push_str(&text.xml10_content()),
                Event::CData(text) => tree.innermost().text.push_str(&text.xml10_content()),
                Event::GeneralRef(reference) => tree.innermost().text.push(resolve(&reference)?),
                Event::DocType(_) => return Err(malformed_xml("a DOCTYPE is not allowed")),
                Event::Comment(_) | Event::Decl(_) | Event::PI(_) => {}
                Event::Eof => return tree.into_root(root),
            }
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Fails if a child has none of these names, so that no option is dropped silently.
    pub(crate) fn allow_only(&self, names: &[&str]) -> Result<&Self, S3Error> {
        match self.children.iter().find(|child| !names.contains(&child.name())) {
            Some(child) => Err(malformed_xml(format_args!("{} cannot contain {}", self.name, child.name))),
            None => Ok(self),
        }
    }

    pub(crate) fn all_children(&self) -> &[Element] {
        &self.children
    }

    pub(crate) fn children<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Element> {
        self.children.iter().filter(move |child| child.name == name)
    }

    /// The child called `name`, which may occur once at most.
    pub(crate) fn optional(&self, name: &str) -> Result<Option<&Element>, S3Error> {
        let mut matches = self.children.iter().filter(|child| child.name == name);
        match (matches.next(), matches.next()) {
            (child, None) => Ok(child),
            _ => Err(malformed_xml(format_args!("{} contains {name} twice", self.name))),
        }
    }

    /// The child called `name`, which must occur once.
    pub(crate) fn required(&self, name: &str) -> Result<&Element, S3Error> {
        self.optional(name)?.ok_or_else(|| malformed_xml(format_args!("{} lacks {name}", self.name)))
    }

    /// The text as a number, a boolean or a timestamp.
    pub(crate) fn value<T: FromStr>(&self) -> Result<T, S3Error> {
        let invalid = |_| malformed_xml(format_args!("{} has an invalid value", self.name));
        self.text.trim().parse().map_err(invalid)
    }
}

#[derive(Default)]
struct TreeBuilder {
    /// Holds the root element, and any text around it.
    document: Element,
    /// The elements whose end tag is still to come, outermost first.
    open: Vec<Element>,
    element_count: usize,
}

impl TreeBuilder {
    fn innermost(&mut self) -> &mut Element {
        self.open.last_mut().unwrap_or(&mut self.document)
    }

    fn open(&mut self, name: &str) -> Result<(), S3Error> {
        if self.open.len() == DEPTH_MAX {
            return Err(malformed_xml(format_args!("elements nest deeper than {DEPTH_MAX} levels")));
        }
        if self.element_count == ELEMENTS_MAX {
            return Err(malformed_xml(format_args!("it has more than {ELEMENTS_MAX} elements")));
        }
        self.element_count += 1;
        self.open.push(Element { name: name.to_owned(), ..Element::default() });
        Ok(())
    }

    fn close(&mut self) {
        if let Some(element) = self.open.pop() {
            self.innermost().children.push(element);
        }
    }

    fn into_root(self, name: &str) -> Result<Element, S3Error> {
        let is_complete = self.open.is_empty() && self.document.text.trim().is_empty();
        match <[Element; 1]>::try_from(self.document.children) {
            Ok([root]) if is_complete && root.name == name => Ok(root),
            _ => Err(malformed_xml(format_args!("it must consist of one {name} element"))),
        }
    }
}

/// The character that a numeric reference or one of XML's five predefined entities stands for.
fn resolve(reference: &BytesRef<'_>) -> Result<char, S3Error> {
    match &**reference {
        "lt" => Ok('<'),
        "gt" => Ok('>'),
        "amp" => Ok('&'),
        "quot" => Ok('"'),
        "apos" => Ok('\''),
        _ => {
            let character = reference.resolve_char_ref().map_err(malformed_xml)?;
            character.ok_or_else(|| malformed_xml("it refers to an undefined entity"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::xml::XmlWriter;
    use proptest::prelude::*;

    #[test]
    fn text_keeps_its_spaces_and_resolves_references() {
        let document = "\u{feff}<?xml version=\"1.0\"?>\n<s3:A xmlns:s3=\"x\"><!-- c --><B> a&amp;&#xA;<![CDATA[<]]> </B><C/></s3:A>\n";
        let root = Element::parse(document.as_bytes(), "A").unwrap();
        assert_eq!(root.required("B").unwrap().text(), " a&\n< ");
        assert_eq!(root.required("C").unwrap().text(), "");
        assert!(root.allow_only(&["B", "C"]).is_ok() && root.allow_only(&["B"]).is_err());
    }

    #[test]
    fn unsafe_and_broken_documents_are_refused() {
        let deep = format!("<A>{}{}</A>", "<B>".repeat(DEPTH_MAX), "</B>".repeat(DEPTH_MAX));
        let wide = format!("<A>{}</A>", "<B/>".repeat(ELEMENTS_MAX));
        let entity = "<!DOCTYPE A [<!ENTITY e \"x\">]><A>&e;</A>";
        for document in [
            "",
            "<A>",
            "<A></B>",
            "<B/>",
            "<A/><A/>",
            "<A/>x",
            "<A>&e;</A>",
            "<A>\0</A>",
            entity,
            &deep,
            &wide,
        ] {
            let error = Element::parse(document.as_bytes(), "A").unwrap_err();
            assert_eq!(error.code, ErrorCode::MalformedXML, "{document}");
        }
    }

    proptest! {
        #[test]
        fn any_markup_is_parsed_or_refused(document in "(<A>|</A>|<B/>|&|#x?|;|<!|\\[CDATA\\[|\\]\\]>|<\\?|--|[0-9a>\"é]){0,24}") {
            drop(Element::parse(document.as_bytes(), "A"));
        }

        #[test]
        fn written_text_reads_back(text in "[\\x01-\\x7fé\u{2028}]{0,40}") {
            let mut writer = XmlWriter::new("A");
            writer.text("B", &text);
            let root = Element::parse(writer.finish().as_bytes(), "A").unwrap();
            prop_assert_eq!(root.required("B").unwrap().text(), text);
        }
    }
}
