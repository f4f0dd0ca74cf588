//! The storage errors that every start on the same directory meets again.
//!
//! A fatal error keeps only the text of its cause. Messages take their phrase from here, and only this module searches for it.

use std::fmt;

/// What is wrong with a data directory. It displays as its phrase.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PermanentFault {
    ForeignDirectory,
    NewerFormat,
    Damaged,
    LostRecords,
    MissingTable,
}

impl PermanentFault {
    pub(crate) fn decode(message: &str) -> Option<Self> {
        [Self::ForeignDirectory, Self::NewerFormat, Self::Damaged, Self::LostRecords, Self::MissingTable]
            .into_iter()
            .find(|fault| match fault {
                // The space excludes "this damaged".
                Self::Damaged => message.contains(&format!(" {fault}")),
                _ => message.contains(fault.phrase()),
            })
    }

    fn phrase(self) -> &'static str {
        match self {
            Self::ForeignDirectory => "data directory belongs to",
            Self::NewerFormat => "has format version",
            Self::Damaged => "is damaged",
            Self::LostRecords => "records are lost",
            Self::MissingTable => "table is missing",
        }
    }
}

impl fmt::Display for PermanentFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.phrase())
    }
}
