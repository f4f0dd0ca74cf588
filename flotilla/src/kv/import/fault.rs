//! Errors in the lines of an import file.

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImportReadError {
    /// Only this line fails.
    Line(String),
    /// The file may have been misdetected, so the import stops.
    File(String),
}
