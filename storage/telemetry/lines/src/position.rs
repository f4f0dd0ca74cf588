//! The place of a line in the order that all nodes share. Sealing, merging and deduplication never change it.

use bincode::{Decode, Encode};
use proto::{Code, Error};
use std::fmt;
use std::str::FromStr;

/// A line's place in the log, or a place between two lines. As text it is an opaque cursor that sorts like the position.
///
/// A search continues after a cursor in its direction, so it never returns the line at the cursor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Encode, Decode)]
pub struct LinePosition {
    /// The journal entry that brought the line.
    pub(crate) sequence: u64,
    /// The line's number in that entry, hidden lines included.
    pub(crate) index: u32,
}

impl LinePosition {
    /// The position of an entry's first line.
    pub(crate) fn start_of(sequence: u64) -> Self {
        Self { sequence, index: 0 }
    }

    /// The place after an entry's last line.
    pub(crate) fn end_of(sequence: u64) -> Self {
        Self { sequence, index: u32::MAX }
    }

    /// A place within a millisecond that differs for the lines of an entry, and for consecutive entries.
    pub(crate) fn offset_ns(self) -> i64 {
        const ENTRY_NS: u32 = 62_500;
        i64::from((self.sequence % 16) as u32 * ENTRY_NS + self.index.min(ENTRY_NS - 1))
    }

    /// As [`offset_ns`](Self::offset_ns), for the lines of a whole second. They come in many more entries, whose order this
    /// mostly keeps.
    pub(crate) fn coarse_offset_ns(self) -> i64 {
        i64::from((self.sequence % 900) as u32 * 1_000 + self.index.min(99_999))
    }

    /// Reads a position of a sorted page: the line's place and time, and the end of its search, which by default is the line.
    pub(crate) fn parse_sorted(text: &str) -> Option<(Self, i64, Self)> {
        let (at, _) = text.match_indices('-').nth(1)?;
        let (position, rest) = (Self::parse_plain(&text[..at])?, &text[at + 1..]);
        let (time, end) = match rest.split_once('-') {
            Some((time, end)) => (time, Self::parse_plain(end)?),
            None => (rest, position),
        };
        let time_ns = i64::from_str_radix(time, 16).ok()?;
        (position.to_sorted_text(time_ns, end) == text).then_some((position, time_ns, end))
    }

    fn parse_plain(text: &str) -> Option<Self> {
        let (sequence, index) = text.split_once('-')?;
        let position = Self {
            sequence: u64::from_str_radix(sequence, 16).ok()?,
            index: u32::from_str_radix(index, 16).ok()?,
        };
        // A cursor that was cut short would otherwise mean another place.
        (position.to_string() == text).then_some(position)
    }

    /// The text of a line's position in a sorted page. It still sorts like the position.
    pub(crate) fn to_sorted_text(self, time_ns: i64, end: Self) -> String {
        if end == self { format!("{self}-{time_ns:016x}") } else { format!("{self}-{time_ns:016x}-{end}") }
    }
}

impl fmt::Display for LinePosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{:08x}", self.sequence, self.index)
    }
}

impl FromStr for LinePosition {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        let position = Self::parse_plain(text).or_else(|| Some(Self::parse_sorted(text)?.0));
        position.ok_or_else(|| Error::new(Code::BadRequest, "the cursor is not one that a search returned"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_whole_cursor_is_read() {
        let position = LinePosition { sequence: 1_800_000_000_000_000_000, index: 17 };
        assert_eq!(position.to_string(), "18fae27693b40000-00000011");
        assert_eq!(position.to_string().parse(), Ok(position));
        for text in ["", "-", "1-1", "18fae27693b40000-0000001", "18fae27693b40000", "é-é"] {
            assert!(text.parse::<LinePosition>().is_err(), "{text}");
        }
    }
}
