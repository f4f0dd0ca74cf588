//! The XML documents of requests and responses.

mod reader;
mod writer;

pub(crate) use reader::{Element, malformed_xml};
pub(crate) use writer::{DECLARATION, XmlWriter, xml_response};
