//! A write's position among the changes of its shard, as returned to the writer: `7-41`.

use crate::{Revision, ShardId};
use std::fmt;
use std::str::FromStr;

/// Returned with each write. A replica that has reached this revision of the shard has applied the write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WriteToken {
    /// The key's shard.
    pub shard: ShardId,
    /// The write's place among the shard's changes.
    pub revision: Revision,
}

/// The text is not a valid [`WriteToken`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ParseWriteTokenError;

impl fmt::Display for WriteToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.shard.0, self.revision)
    }
}

impl FromStr for WriteToken {
    type Err = ParseWriteTokenError;

    fn from_str(text: &str) -> Result<Self, ParseWriteTokenError> {
        let (shard, revision) = text.split_once('-').ok_or(ParseWriteTokenError)?;
        let shard = ShardId(shard.parse().map_err(|_| ParseWriteTokenError)?);
        let revision = Revision(revision.parse().map_err(|_| ParseWriteTokenError)?);
        Ok(Self { shard, revision })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_written_is_read() {
        let token = WriteToken { shard: ShardId(7), revision: Revision(41) };
        assert_eq!((token.to_string().as_str(), "7-41".parse()), ("7-41", Ok(token)));
        for bad in ["", "7", "7-", "-7", "a-1", "7-1-2", "7:1", " 7-1", "7-18446744073709551616"] {
            assert_eq!(bad.parse::<WriteToken>(), Err(ParseWriteTokenError), "{bad}");
        }
    }
}
