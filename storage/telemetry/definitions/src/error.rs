//! The error of a definition.

use std::fmt;

/// Why a definition is invalid or cannot be applied, in words for its author. A retry fails the same way.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DefinitionError(String);

impl From<String> for DefinitionError {
    fn from(message: String) -> Self {
        Self(message)
    }
}

impl From<&str> for DefinitionError {
    fn from(message: &str) -> Self {
        Self(message.to_owned())
    }
}

impl From<DefinitionError> for String {
    fn from(error: DefinitionError) -> Self {
        error.0
    }
}

impl fmt::Display for DefinitionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for DefinitionError {}
