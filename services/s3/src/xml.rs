//! The XML documents of requests and responses.

pub(crate) mod reader;
mod writer;

pub(crate) use writer::{DECLARATION, XmlWriter, xml_response};
/// A time in an XML document. Like S3's it has whole seconds, so that it equals `Last-Modified`.
pub(crate) fn iso_time(unix_ms: u64) -> String {
    let time = jiff::Timestamp::from_second((unix_ms / 1_000).cast_signed()).unwrap_or(jiff::Timestamp::MAX);
    format!("{time:.3}")
}
