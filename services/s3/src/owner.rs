//! Buckets and objects have no owners, but S3 documents must name one.

use crate::xml::XmlWriter;

/// The id and display name of the owner of everything.
pub(crate) const OWNER: &str = "flotilla";

/// Writes the content of an `Owner` or `Initiator` element.
pub(crate) fn write_owner(xml: &mut XmlWriter) -> &mut XmlWriter {
    xml.text("ID", OWNER).text("DisplayName", OWNER)
}
