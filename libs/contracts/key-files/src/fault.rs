//! Errors in the lines of an import file.

/// Why a line was not read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ImportReadError {
    /// Only this line fails.
    Line(String),
    /// The file may have been misdetected, so the import stops.
    File(String),
}
