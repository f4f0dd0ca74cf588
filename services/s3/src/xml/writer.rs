//! Writes a response's XML document, and escapes all text in it.

use axum::body::Body;
use axum::http::HeaderValue;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};

/// The first line of every document.
pub(crate) const DECLARATION: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n";

const NAMESPACE: &str = "xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"";

/// A document whose root element is still open.
pub(crate) struct XmlWriter {
    root: &'static str,
    document: String,
}

/// A 200 response with an XML body.
pub(crate) fn xml_response(body: impl Into<Body>) -> Response {
    ([(CONTENT_TYPE, HeaderValue::from_static("application/xml"))], body.into()).into_response()
}

impl XmlWriter {
    /// Starts a document in S3's namespace.
    pub(crate) fn new(root: &'static str) -> Self {
        Self { root, document: format!("{DECLARATION}<{root} {NAMESPACE}>") }
    }

    /// Starts one of the documents that S3 sends without its namespace. Clients would not recognize an error with one.
    pub(crate) fn without_namespace(root: &'static str) -> Self {
        Self { root, document: format!("{DECLARATION}<{root}>") }
    }

    /// Adds an element that holds text.
    pub(crate) fn text(&mut self, name: &str, text: &str) -> &mut Self {
        self.element(name, |xml| xml.push_escaped(text))
    }

    /// Adds an element that holds a number, a boolean or a timestamp.
    pub(crate) fn value(&mut self, name: &str, value: impl ToString) -> &mut Self {
        self.text(name, &value.to_string())
    }

    /// Adds an element if there is text for it.
    pub(crate) fn optional(&mut self, name: &str, text: Option<impl AsRef<str>>) -> &mut Self {
        match text {
            Some(text) => self.text(name, text.as_ref()),
            None => self,
        }
    }

    /// Adds an element whose content `fill` writes.
    pub(crate) fn element<'a>(
        &'a mut self,
        name: &str,
        fill: impl FnOnce(&mut Self) -> &mut Self,
    ) -> &'a mut Self {
        self.document.extend(["<", name, ">"]);
        fill(self).document.extend(["</", name, ">"]);
        self
    }

    /// Adds one element for each item.
    pub(crate) fn list<T>(
        &mut self,
        name: &str,
        items: impl IntoIterator<Item = T>,
        mut fill: impl FnMut(&mut Self, T) -> &mut Self,
    ) -> &mut Self {
        for item in items {
            self.element(name, |xml| fill(xml, item));
        }
        self
    }

    /// Adds fixed markup.
    pub(crate) fn markup(&mut self, markup: &'static str) -> &mut Self {
        self.document.push_str(markup);
        self
    }

    /// Adds text to the current element.
    fn push_escaped(&mut self, text: &str) -> &mut Self {
        for character in text.chars() {
            match character {
                '<' => self.document.push_str("&lt;"),
                '>' => self.document.push_str("&gt;"),
                '&' => self.document.push_str("&amp;"),
                '"' => self.document.push_str("&quot;"),
                // A parser would turn a literal carriage return into a line feed. XML 1.0 forbids most of the others in
                // any form; S3 writes references too, and clients avoid them with `encoding-type=url`.
                '\0'..='\x1f' => self.document.push_str(&format!("&#x{:x};", u32::from(character))),
                _ => self.document.push(character),
            }
        }
        self
    }

    pub(crate) fn finish(mut self) -> String {
        self.document.extend(["</", self.root, ">"]);
        self.document
    }
}

impl IntoResponse for XmlWriter {
    fn into_response(self) -> Response {
        xml_response(self.finish())
    }
}
