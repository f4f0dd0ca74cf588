//! The names of an object's versions.

use bincode::{Decode, Encode};
use std::fmt;
use std::num::NonZeroU64;
use std::str::FromStr;

/// Names one version or delete marker of a key: `null`, or 16 hex digits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct VersionId(Option<NonZeroU64>);

/// A version's place in its key's history. It is a stored format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Encode, Decode)]
pub(crate) struct VersionPosition {
    /// Above that of every older version of the key, and never 0.
    pub(crate) sequence: u64,
    pub(crate) is_null: bool,
}

impl VersionId {
    /// The version that was written before versioning was enabled, or while it was suspended.
    pub const NULL: Self = Self(None);

    pub(crate) fn from_sequence(sequence: u64) -> Self {
        Self(NonZeroU64::new(sequence))
    }

    pub(crate) fn sequence(self) -> Option<u64> {
        self.0.map(NonZeroU64::get)
    }
}

impl VersionPosition {
    pub(crate) fn id(self) -> VersionId {
        if self.is_null { VersionId::NULL } else { VersionId::from_sequence(self.sequence) }
    }
}

impl fmt::Display for VersionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(sequence) => write!(f, "{sequence:016x}"),
            None => f.write_str("null"),
        }
    }
}

impl FromStr for VersionId {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let id = u64::from_str_radix(text, 16).map_or(Self::NULL, Self::from_sequence);
        if id.to_string() == text { Ok(id) } else { Err("a version id is null or 16 lowercase hex digits") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each id has one spelling, so no typing error names the null version.
    #[test]
    fn ids_have_one_spelling() {
        for text in ["null", "00000000000000ab", "ffffffffffffffff"] {
            assert_eq!(text.parse::<VersionId>().unwrap().to_string(), text);
        }
        for text in ["", "ab", "NULL", "0000000000000000", "+0000000000000ab", "00000000000000AB"] {
            assert!(text.parse::<VersionId>().is_err(), "{text}");
        }
    }
}
